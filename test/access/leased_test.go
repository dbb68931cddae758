package access

import (
	"context"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

func TestRemovalAppliesToTheNextDirectRead(t *testing.T) {
	w := startTeam(t, platformtest.Config{})
	read := func() (*call, codes.Code) {
		c, st := w.grpc(t, w.owner, teamv1.Team_ReadInvoice_FullMethodName, &teamv1.Ref{Id: "acme"})
		return c, st.Code()
	}
	testkit.Until(t, "a member's read takes no transaction", func() bool {
		c, _ := read()
		return c.has(ownerMarker) && len(c.header.Get(edge.TxnIDKey)) == 0
	})
	run(w, teamv1.MemberDelete(teamv1.MemberKey{Org: "acme", User: "alice"}))
	if c, code := read(); code != codes.NotFound {
		t.Errorf("after the removal: %v, %v", code, c.messages)
	}
}

func TestRemovedMemberListsNothingThatIsWrittenAfterwards(t *testing.T) {
	w := startTeam(t, platformtest.Config{})
	list := func() (*call, codes.Code) {
		c, st := w.grpc(t, w.owner, edgev1.ReadService_List_FullMethodName, &edgev1.ListRequest{
			Concern: teamv1.DocConcern, Filter: ofAcme, Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE,
		})
		return c, st.Code()
	}
	if c, code := list(); !c.has(tenantMarker) {
		t.Fatalf("before the removal: %v, %v", code, c.messages)
	}
	run(w, teamv1.MemberDelete(teamv1.MemberKey{Org: "acme", User: "alice"}))
	run(w, teamv1.DocCreate(&teamv1.Doc{Id: "acme/later", Text: tenantMarker}))
	if c, code := list(); code != codes.PermissionDenied {
		t.Errorf("after the removal: %v, %v", code, c.messages)
	}
}

// Transactions commit between the read of an invoice and that of its reader's membership. The result must be one that
// the reader was allowed to see at some moment.
func TestDirectReadPairsInstanceWithMembership(t *testing.T) {
	rules, err := access.NewRules(teamv1.NewMember(nil), teamv1.NewInvoice(nil))
	if err != nil {
		t.Fatal(err)
	}
	// A state has the text and the tenant of the invoice, and the role of alice in acme.
	type state struct {
		text, org string
		role      teamv1.Role
	}
	const admin, viewer, secret = teamv1.Role_ADMIN, teamv1.Role_VIEWER, "secret"
	for name, c := range map[string]struct {
		states []state
		served bool // the reader is entitled to every state
	}{
		"demoted, then written":     {states: []state{{"a", "acme", admin}, {"a", "acme", viewer}, {secret, "acme", viewer}}},
		"erased, then promoted":     {states: []state{{secret, "acme", viewer}, {"b", "acme", viewer}, {"b", "acme", admin}}},
		"moved to another tenant":   {states: []state{{"a", "acme", admin}, {secret, "evil", admin}}},
		"written while briefly out": {states: []state{{"a", "acme", admin}, {secret, "acme", viewer}, {"b", "acme", admin}}},
		"written between all reads": {states: []state{{"a", "acme", admin}, {"b", "acme", admin}, {"c", "acme", admin}}, served: true},
	} {
		t.Run(name, func(t *testing.T) {
			// history has the stored instances of each state, by Concern.
			var history []map[string]*rkcyv1.Instance
			last := map[string]*rkcyv1.Instance{}
			for _, s := range c.states {
				next := map[string]*rkcyv1.Instance{}
				for concern, m := range map[string]proto.Message{
					teamv1.InvoiceConcern: &teamv1.Invoice{Id: "i", Org: s.org, Text: s.text},
					teamv1.MemberConcern:  member("acme", "alice", s.role),
				} {
					value, _ := proto.Marshal(m)
					next[concern] = last[concern]
					if string(value) != string(last[concern].GetValue()) {
						next[concern] = &rkcyv1.Instance{Value: value, Version: last[concern].GetVersion() + 1}
					}
				}
				history, last = append(history, next), next
			}
			// Each base-3 digit of schedule is the number of states that pass before one of the first four reads.
			for schedule := range 81 {
				at, rest := 0, schedule
				reader := reads.NewReader(reads.ReaderConfig{
					Local: func(_ context.Context, r tunnel.Read) ([]tunnel.Answer, error) {
						at = min(at+rest%3, len(history)-1)
						rest /= 3
						if r.Keys[0] == "evil/alice" {
							return []tunnel.Answer{{}}, nil
						}
						return []tunnel.Answer{{Instance: history[at][r.Concern]}}, nil
					},
				})
				types := map[string]string{teamv1.InvoiceConcern: "team.v1.Invoice"}
				service := reads.New(reads.Config{Reader: reader, Types: types, Rules: rules})
				ctx := txn.WithCaller(t.Context(), txn.Caller{ID: "jwt:alice", Name: "alice", EndUser: true})
				result, _, failure := service.ReadDirectly(ctx, txn.Step{Concern: teamv1.InvoiceConcern, Key: "i"})
				ok := failure == nil
				got := &teamv1.Invoice{}
				if err := proto.Unmarshal(result.Value, got); err != nil || got.GetText() == secret || c.served && !ok {
					t.Errorf("schedule %d: got %v, served %v, error %v", schedule, got, ok, err)
				}
			}
		})
	}
}

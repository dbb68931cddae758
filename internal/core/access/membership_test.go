package access_test

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func ledgerFor(roles ...string) rkcyimpl.Concern {
	def := guarded.NewLedger(nil)
	def.Visibility = &rkcyv1.Visibility{Tenant: "realm", Roles: roles}
	return def
}

func rulesOf(t *testing.T, defs ...rkcyimpl.Concern) *access.Rules {
	t.Helper()
	rules, err := access.NewRules(defs...)
	if err != nil {
		t.Fatal(err)
	}
	return rules
}

// A path that forgets to resolve its caller must show nothing.
func TestClaimIsNoMembership(t *testing.T) {
	rules, ledger := rulesOf(t, ledgerFor(), guarded.NewRank(nil)), &guarded.Ledger{Id: "l", Realm: "north"}
	rule, alice := rules.Concern(guarded.LedgerConcern), user("alice", "north")
	if _, tenant := rule.ListScope(alice); rule.Level(alice, ledger) != access.None || tenant != "" {
		t.Error("the claim in a token is enough")
	}
	alice.Role = "novice"
	if rule.Level(alice, ledger) != access.Shared || rule.Level(alice, &guarded.Ledger{Realm: "south"}) != access.None {
		t.Error("a member must see exactly its own tenant")
	}
}

func TestTenantOfTokenCanBeInKey(t *testing.T) {
	def := guarded.NewRank(nil)
	rule, err := access.NewRule(def) // outside an application, it follows no memberships
	if err != nil {
		t.Fatal(err)
	}
	for key, want := range map[string]access.Level{
		"bea/north": access.Shared, "north/south": access.None, "north": access.None, txn.JoinKey("bea", "x/north"): access.None,
	} {
		if got := rule.Level(user("alice", "north"), &guarded.Rank{Id: key}); got != want {
			t.Errorf("%s: level %v, want %v", key, got, want)
		}
	}
}

func TestMembershipsMustFitTheRules(t *testing.T) {
	second := guarded.NewRank(nil)
	second.Name = "office"
	for want, defs := range map[string][]rkcyimpl.Concern{
		"no Concern has the option membership": {ledgerFor("leader")},
		"keep one":                             {guarded.NewRank(nil), second},
	} {
		if _, err := access.NewRules(defs...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestDroppingMembershipsOrRolesIsLooser(t *testing.T) {
	terms := func(defs ...rkcyimpl.Concern) []string {
		return rulesOf(t, defs...).Concern(guarded.LedgerConcern).Terms((&guarded.Ledger{}).ProtoReflect().Descriptor())
	}
	rank := guarded.NewRank(nil)
	stricter := [][]string{terms(ledgerFor()), terms(ledgerFor(), rank), terms(ledgerFor("a", "b"), rank), terms(ledgerFor("a"), rank)}
	for i := 1; i < len(stricter); i++ {
		if access.Looser(stricter[i-1], stricter[i], nil) == nil || access.Looser(stricter[i], stricter[i-1], nil) != nil {
			t.Errorf("%v must be stricter than %v", stricter[i], stricter[i-1])
		}
	}
}

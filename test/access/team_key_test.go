package access

import (
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// By default, the name of a user begins with the URL of its issuer.
const (
	nameWithURL  = "https://id.example.com/|carol"
	unescapedKey = "acme/" + nameWithURL
	// clients/typescript/test/key.test.ts checks that joinKey returns this.
	escapedKey = "acme/https:%2F%2Fid.example.com%2F|carol"
)

func memberKey(org, user string) teamv1.MemberKey { return teamv1.MemberKey{Org: org, User: user} }

func docKey(org, name string) teamv1.DocKey { return teamv1.DocKey{Org: org, Name: name} }

func TestMalformedKeyIsInvalidForEveryCommand(t *testing.T) {
	for _, key := range []string{unescapedKey, "acme", "acme/100%"} {
		m := &teamv1.Member{Id: key}
		read, remove := teamv1.MemberRead(teamv1.MemberKey{}), teamv1.MemberDelete(teamv1.MemberKey{})
		read.Key, remove.Key = key, key // as from a client; a MemberKey cannot be malformed
		for _, step := range []txn.TypedStep[*teamv1.Member]{
			teamv1.MemberCreate(m), teamv1.MemberUpsert(m, "role"), teamv1.MemberUpdate(m, "role"),
			read, remove,
		} {
			r := newTeam(t)
			concerntest.StartAs(t, r, teamUser("alice"), step.AsCaller()).Rejected(errcode.InvalidArgument)
			concerntest.Start(t, r, step).Rejected(errcode.InvalidArgument)
		}
	}
}

func addMemberWithURL(t *testing.T, w *world) {
	setRole := teamv1.Team_SetRole_FullMethodName
	for _, method := range []string{setRole, teamv1.Team_Remove_FullMethodName} {
		if _, st := w.grpc(t, w.owner, method, &teamv1.Member{Id: unescapedKey}); st.Code() != codes.InvalidArgument {
			t.Errorf("%s with an unescaped key: %v", method, st.Err())
		}
	}
	watch := &edgev1.SubscribeRequest{Concern: teamv1.MemberConcern, Key: unescapedKey}
	if _, st := w.grpc(t, w.owner, watchMethod, watch); st.Code() != codes.InvalidArgument {
		t.Errorf("a subscription to an unescaped key: %v", st.Err())
	}
	read := &edgev1.ReadRequest{Concern: teamv1.MemberConcern, Keys: []string{unescapedKey}}
	if c, st := w.grpc(t, w.owner, edgev1.ReadService_Read_FullMethodName, read); !c.has("is not a key") {
		t.Errorf("a read of an unescaped key: %v, %v", c.messages, st.Err())
	}

	run(w, teamv1.MemberCreate(member("acme", nameWithURL, teamv1.Role_VIEWER)))
	if _, st := w.grpc(t, w.owner, setRole, &teamv1.Member{Id: escapedKey, Role: teamv1.Role_EDITOR}); st.Err() != nil {
		t.Fatal(st.Err())
	}
	p := auth.Principal{Name: nameWithURL}
	carol := caller{p, "the new member", w.Token(p), []string{ownerMarker, tenantMarker}}
	if c, st := w.grpc(t, carol, listMethod, listOf(teamv1.DocConcern, ofAcme)); !c.has(ownerMarker) { // editors see drafts
		t.Errorf("the new member's list: %v, %v", c.messages, st.Err())
	}
}

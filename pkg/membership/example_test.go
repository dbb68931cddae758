package membership_test

import (
	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/orgs/v1"
	"github.com/rocketcycle/rocketcycle/pkg/membership"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func ExampleNew() {
	orgs := membership.New[*pb.Member](pb.NewMember(nil), pb.NewInvitation(nil), pb.Role_ADMIN)
	accept := func(tx txn.Tx, in *pb.InvitationCode) (*pb.Member, error) {
		return orgs.Accept(tx, in.GetCode())
	}
	_ = platform.Application{
		Name:      "orgs",
		Concerns:  append(orgs.Concerns(), pb.NewOrg(nil)),
		Functions: []txn.Function{txn.NewFunction("Accept", accept)},
	}
}

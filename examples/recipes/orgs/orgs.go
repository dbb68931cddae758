// Package orgs offers organizations and invitations to end users, as docs/guide/members.md describes.
package orgs

import (
	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/orgs/v1"
	"github.com/rocketcycle/rocketcycle/pkg/membership"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

var orgs = membership.New[*pb.Member](pb.NewMember(nil), pb.NewInvitation(nil), pb.Role_ADMIN)

func Application() platform.Application {
	return platform.Application{
		Name:     "orgs",
		Concerns: append(orgs.Concerns(), pb.NewOrg(nil)),
		Services: []platform.Service{pb.NewOrgService(Service{})},
	}
}

// Service implements pb.OrgServiceHandler.
type Service struct{}

func (Service) Found(tx txn.Tx, in *pb.Org) (*pb.Org, error) {
	id, err := orgs.Found(tx)
	if err != nil {
		return nil, err
	}
	return pb.Orgs(tx).Trusted().Create(&pb.Org{Id: id, Name: in.GetName()}).Get()
}

func (Service) Invite(tx txn.Tx, in *pb.Invitation) (*pb.InvitationCode, error) {
	code, err := orgs.Invite(tx, in.GetOrg(), in.GetRole())
	return &pb.InvitationCode{Code: code}, err
}

func (Service) Accept(tx txn.Tx, in *pb.InvitationCode) (*pb.Member, error) {
	return orgs.Accept(tx, in.GetCode())
}

func (Service) SetRole(tx txn.Tx, in *pb.Member) (*pb.Member, error) {
	return orgs.SetRole(tx, in.GetId(), in.GetRole())
}

func (Service) Remove(tx txn.Tx, in *pb.Member) (*pb.Member, error) {
	return orgs.Remove(tx, in.GetId())
}

func (Service) Leave(tx txn.Tx, in *pb.Org) (*pb.Member, error) {
	return orgs.Leave(tx, in.GetId())
}

func (Service) Dissolve(tx txn.Tx, in *pb.Org) (*pb.Org, error) {
	if err := orgs.Dissolve(tx, in.GetId()); err != nil {
		return nil, err
	}
	return pb.Orgs(tx).Trusted().Delete(in.GetId()).Get()
}

func (Service) Rename(tx txn.Tx, in *pb.Org) (*pb.Org, error) {
	if err := pb.Members(tx).RequireRole(in.GetId(), pb.Role_EDITOR, pb.Role_ADMIN); err != nil {
		return nil, err
	}
	return pb.Orgs(tx).Trusted().Update(in, "name").Get()
}

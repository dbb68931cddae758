package main

import (
	"context"
	"time"

	"google.golang.org/grpc"

	pb "github.com/rocketcycle/rocketcycle/examples/presence/proto/presence/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// presence implements pb.PresenceServiceServer. Each server stores only the users who have checked in with it.
type presence struct {
	pb.UnimplementedPresenceServiceServer
}

func register(r grpc.ServiceRegistrar, _ txn.Runner) { pb.RegisterPresenceServiceServer(r, presence{}) }

// CheckIn marks a user as online for five minutes.
func (p presence) CheckIn(ctx context.Context, in *pb.User) (*pb.Presence, error) {
	if err := edge.ServerFrom(ctx).Store().Put(in.GetName(), nil, 5*time.Minute); err != nil {
		return nil, err
	}
	return p.FindHere(ctx, in)
}

// FindHere looks for a user in this server's store.
func (presence) FindHere(ctx context.Context, in *pb.User) (*pb.Presence, error) {
	server := edge.ServerFrom(ctx)
	_, found, err := server.Store().Get(in.GetName())
	if !found {
		return &pb.Presence{}, err
	}
	return &pb.Presence{Online: true, Server: server.HTTPAddr()}, nil
}

// Find asks each server in turn.
func (presence) Find(ctx context.Context, in *pb.User) (*pb.Presence, error) {
	server := edge.ServerFrom(ctx)
	var failure error
	for _, member := range server.Members() {
		found, err := pb.NewPresenceServiceClient(server.Tunnel(member.ID)).FindHere(ctx, in)
		if err != nil {
			failure = err // it matters only if no other server has the user
		} else if found.GetOnline() {
			return found, nil
		}
	}
	return &pb.Presence{}, failure
}

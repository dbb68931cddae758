package node

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// clusterService implements adminv1.ClusterServiceServer from what gossip tells
// this node.
type clusterService struct {
	adminv1.UnimplementedClusterServiceServer
	node *Node
}

func (s clusterService) service() edge.Service {
	return edge.Service{
		Register: func(r grpc.ServiceRegistrar) { adminv1.RegisterClusterServiceServer(r, s) },
		OpenAPI:  adminv1.ClusterOpenAPI,
	}
}

// gossip returns the node's part in the cluster, once it has one.
func (s clusterService) gossip() (*cluster.Cluster, *topology.Router, error) {
	o := s.node.admin.Load()
	switch {
	case o == nil:
		return nil, nil, errStarting()
	case s.node.gossip.cluster == nil:
		return nil, nil, txn.Errorf(errcode.FailedPrecondition, "this node takes no part in the cluster: it was started without gossip")
	}
	return s.node.gossip.cluster, o.Router, nil
}

// ListNodes implements adminv1.ClusterServiceServer.
func (s clusterService) ListNodes(_ context.Context, in *adminv1.ListNodesRequest) (*adminv1.ListNodesResponse, error) {
	c, _, err := s.gossip()
	if err != nil {
		return nil, err
	}
	list := c.Nodes()
	if in.GetReplicaSet() != "" {
		list = c.ReplicaSet(in.GetReplicaSet())
	}
	out := &adminv1.ListNodesResponse{Self: c.Self().ID}
	for _, n := range list {
		out.Nodes = append(out.Nodes, nodeProto(n))
	}
	return out, nil
}

// ListOwners implements adminv1.ClusterServiceServer.
func (s clusterService) ListOwners(_ context.Context, in *adminv1.ListOwnersRequest) (*adminv1.ListOwnersResponse, error) {
	c, router, err := s.gossip()
	if err != nil {
		return nil, err
	}
	if _, err := topology.ConcernOf(router.Config(), in.GetConcern()); err != nil {
		return nil, err
	}
	out := &adminv1.ListOwnersResponse{Concern: in.GetConcern()}
	topic := router.Names().ProcessTopic(in.GetConcern())
	for p := range router.Partitions(in.GetConcern()) {
		own := &adminv1.PartitionOwner{Partition: p}
		if n, epoch, ok := c.Owner(topic, p); ok {
			own.Owner, own.Epoch = nodeProto(n), epoch
		}
		out.Partitions = append(out.Partitions, own)
	}
	return out, nil
}

// ListCallers implements adminv1.ClusterServiceServer: this edge knows its own, and the others
// tell of theirs.
func (s clusterService) ListCallers(context.Context, *adminv1.ListCallersRequest) (*adminv1.ListCallersResponse, error) {
	if s.node.admin.Load() == nil {
		return nil, errStarting()
	}
	self := s.node.presence.member.ID()
	out := &adminv1.ListCallersResponse{}
	if s.node.server != nil {
		out.Callers = s.node.callers(callersShown)
	}
	if c := s.node.gossip.cluster; c != nil {
		for id, note := range c.Told() {
			told := &adminv1.ListCallersResponse{}
			if id == self || proto.Unmarshal(note, told) != nil {
				continue
			}
			for _, u := range told.GetCallers() {
				u.Edge = id
				out.Callers = append(out.Callers, u)
			}
		}
	}
	for _, u := range out.GetCallers() {
		u.Edge = cmp.Or(u.GetEdge(), self)
	}
	slices.SortStableFunc(out.Callers, func(a, b *adminv1.CallerUse) int {
		return cmp.Or(cmp.Compare(b.GetRequests()+b.GetRejected(), a.GetRequests()+a.GetRejected()), cmp.Compare(a.GetCaller()+a.GetEdge(), b.GetCaller()+b.GetEdge()))
	})
	return out, nil
}

// callersShown are the callers of one edge that are listed, callersTold those that it tells others.
const callersShown, callersTold = 100, 8

func (n *Node) callers(most int) (out []*adminv1.CallerUse) {
	for _, u := range n.server.Callers(most) {
		out = append(out, &adminv1.CallerUse{
			Caller: u.Caller, Limit: u.Limit, InFlight: int32(u.InFlight), Requests: int32(u.Requests), Rejected: int32(u.Refused), //nolint:gosec // of a minute
		})
	}
	return out
}

// callersNote is what other nodes are told of those who use this edge most.
func (n *Node) callersNote() []byte {
	for told := n.callers(callersTold); ; told = told[:len(told)-1] {
		note, err := proto.Marshal(&adminv1.ListCallersResponse{Callers: told})
		if err != nil || len(note) <= cluster.MaxNote {
			return note
		}
	}
}

func nodeProto(n cluster.Node) *adminv1.ClusterNode {
	return &adminv1.ClusterNode{
		Id: n.ID, Roles: strings.Split(n.Role, rolesSeparator), ReplicaSets: n.ReplicaSets,
		Gossip: n.Addr, Tunnel: n.Tunnel, Http: n.HTTP, Grpc: n.GRPC,
	}
}

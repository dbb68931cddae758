package peers

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

const (
	// maxListedCallers is the maximum number of callers that ListCallers returns for the local edge.
	maxListedCallers = 100
	// maxAdvertisedCallers limits the callers that an edge gossips to the other nodes.
	maxAdvertisedCallers = 8
)

// Callers returns the traffic of an edge and its busiest callers, at most limit of them.
type Callers func(limit int) *adminv1.ListCallersResponse

// encode serializes the traffic, with as many of the busiest callers and methods as fit in a gossip message.
func (c Callers) encode() []byte {
	note := c(maxAdvertisedCallers)
	for proto.Size(note) > cluster.MaxNote {
		// Shorten the longer list, so that neither displaces the other. The counters alone always fit.
		if traffic := note.GetEdges()[0]; len(traffic.GetMethods()) > len(note.GetCallers()) {
			traffic.Methods = traffic.Methods[:len(traffic.Methods)-1]
		} else {
			note.Callers = note.Callers[:len(note.Callers)-1]
		}
	}
	data, _ := proto.Marshal(note) // a caller's name that is not UTF-8 only costs this one note
	return data
}

// Service implements adminv1.ClusterServiceServer from the node's view of the cluster.
type Service struct {
	adminv1.UnimplementedClusterServiceServer

	Peers *Peers
	// ID is the local node's member ID.
	ID string
	// CheckStarted returns an error while the node is starting.
	CheckStarted func() error
	// ProcessTopic returns a Concern's process topic and its number of partitions. It is called only
	// after the node has started.
	ProcessTopic func(concern string) (topic string, partitions int32, err error)
	// Callers lists the callers of the local edge. It is nil if the node does not run the edge
	// role.
	Callers Callers
}

func (s *Service) cluster() (*cluster.Cluster, error) {
	if err := s.CheckStarted(); err != nil {
		return nil, err
	}
	if s.Peers.cluster == nil {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"this node is not part of the cluster because it was started without gossip; ask another node")
	}
	return s.Peers.cluster, nil
}

// ListNodes implements adminv1.ClusterServiceServer.
func (s *Service) ListNodes(_ context.Context, in *adminv1.ListNodesRequest) (*adminv1.ListNodesResponse, error) {
	c, err := s.cluster()
	if err != nil {
		return nil, err
	}
	nodes := c.Nodes()
	if in.GetReplicaSet() != "" {
		nodes = c.ReplicaSet(in.GetReplicaSet())
	}
	out := &adminv1.ListNodesResponse{Self: c.Self().ID}
	for _, n := range nodes {
		out.Nodes = append(out.Nodes, nodeProto(n))
	}
	return out, nil
}

// ListOwners implements adminv1.ClusterServiceServer.
func (s *Service) ListOwners(_ context.Context, in *adminv1.ListOwnersRequest) (*adminv1.ListOwnersResponse, error) {
	c, err := s.cluster()
	if err != nil {
		return nil, err
	}
	topic, partitions, err := s.ProcessTopic(in.GetConcern())
	if err != nil {
		return nil, err
	}
	out := &adminv1.ListOwnersResponse{Concern: in.GetConcern()}
	for p := range partitions {
		entry := &adminv1.PartitionOwner{Partition: p}
		if n, epoch, ok := c.Owner(topic, p); ok {
			entry.Owner, entry.Epoch = nodeProto(n), epoch
		}
		out.Partitions = append(out.Partitions, entry)
	}
	return out, nil
}

// ListCallers implements adminv1.ClusterServiceServer. It merges the callers of the local edge with
// those that other edges advertise.
func (s *Service) ListCallers(context.Context, *adminv1.ListCallersRequest) (*adminv1.ListCallersResponse, error) {
	if err := s.CheckStarted(); err != nil {
		return nil, err
	}
	out := &adminv1.ListCallersResponse{}
	add := func(edge string, note *adminv1.ListCallersResponse) {
		for _, c := range note.GetCallers() {
			c.Edge = edge
		}
		for _, traffic := range note.GetEdges() {
			traffic.Edge = edge
		}
		out.Callers = append(out.Callers, note.GetCallers()...)
		out.Edges = append(out.Edges, note.GetEdges()...)
	}
	if s.Callers != nil {
		add(s.ID, s.Callers(maxListedCallers))
	}
	if c := s.Peers.cluster; c != nil {
		for id, data := range c.Told() {
			if remote := (&adminv1.ListCallersResponse{}); id != s.ID && proto.Unmarshal(data, remote) == nil {
				add(id, remote)
			}
		}
	}
	slices.SortStableFunc(out.Callers, func(a, b *adminv1.CallerUse) int {
		return cmp.Or(cmp.Compare(b.GetRejected(), a.GetRejected()), cmp.Compare(b.GetRequests(), a.GetRequests()),
			cmp.Compare(a.GetCaller()+a.GetEdge(), b.GetCaller()+b.GetEdge()))
	})
	return out, nil
}

func nodeProto(n cluster.Node) *adminv1.ClusterNode {
	return &adminv1.ClusterNode{
		Id: n.ID, Roles: strings.Split(n.Role, roleSeparator), ReplicaSets: n.ReplicaSets,
		Gossip: n.Addr, Tunnel: n.Tunnel, Http: n.HTTP, Grpc: n.GRPC,
	}
}

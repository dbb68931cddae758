package cluster

import (
	"context"
	"errors"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

func clusterClient(t *testing.T, n *node.Node) adminv1.ClusterServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return adminv1.NewClusterServiceClient(conn)
}

// becomes waits until missing, which describes what is still wrong, returns "".
func becomes(t *testing.T, missing func(context.Context) string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	testkit.Eventually(t, "the cluster settles", func() error {
		if wrong := missing(ctx); wrong != "" {
			return errors.New(wrong)
		}
		return nil
	})
}

// Nodes find each other through the platform topic alone. Each learns who owns the partitions and
// which nodes have left.
func TestNodesDiscoverPeersAndOwners(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	one, stopOne := w.Start(t, node.AllRoles())
	defer stopOne()
	two, stopTwo := w.Start(t, node.Roles{Edge: true})
	defer stopTwo()
	apart, _ := nodetest.StartNode(t, node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: node.Roles{Edge: true}, Cluster: peers.Config{Off: true},
	})
	for _, n := range []*node.Node{one, two} {
		c := clusterClient(t, n)
		becomes(t, func(ctx context.Context) string {
			out, err := c.ListNodes(ctx, &adminv1.ListNodesRequest{})
			if err != nil || len(out.GetNodes()) != 2 {
				return "there are not two nodes: " + out.String()
			}
			for _, other := range out.GetNodes() {
				known := other.GetGrpc() == one.GRPCAddr() && len(other.GetRoles()) == 3 &&
					slices.Contains(other.GetReplicaSets(), "process/default") ||
					other.GetGrpc() == two.GRPCAddr() && len(other.GetRoles()) == 1 && other.GetRoles()[0] == "edge"
				if !known || other.GetGossip() == "" {
					return "incomplete node entry: " + other.String()
				}
			}
			return ""
		})
		becomes(t, func(ctx context.Context) string {
			out, err := c.ListOwners(ctx, &adminv1.ListOwnersRequest{Concern: "character"})
			if err != nil || len(out.GetPartitions()) != 2 {
				return out.String()
			}
			for p, own := range out.GetPartitions() {
				if own.GetPartition() != int32(p) || own.GetOwner().GetGrpc() != one.GRPCAddr() || own.GetEpoch() == 0 {
					return "a partition has another owner: " + own.String()
				}
			}
			return ""
		})
	}
	c := clusterClient(t, two)
	if out, err := c.ListNodes(t.Context(), &adminv1.ListNodesRequest{ReplicaSet: "process/default"}); err != nil ||
		len(out.GetNodes()) != 1 {
		t.Errorf("%v, %v", out, err)
	}
	if _, err := c.ListOwners(t.Context(), &adminv1.ListOwnersRequest{Concern: "nothing"}); status.Code(err) != codes.Unimplemented {
		t.Errorf("unknown Concern: %v", err)
	}
	if _, err := clusterClient(t, apart).ListNodes(t.Context(), &adminv1.ListNodesRequest{}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("without gossip: %v", err)
	}
	stopOne()
	becomes(t, func(ctx context.Context) string {
		out, err := c.ListOwners(ctx, &adminv1.ListOwnersRequest{Concern: "character"})
		if err != nil || out.GetPartitions()[0].GetOwner() != nil {
			return "a departed node still owns partitions: " + out.String()
		}
		return ""
	})
}

func TestNewRejectsInvalidClusterConfig(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	for _, bad := range []peers.Config{
		{Listen: "192.0.2.1:0"}, {Listen: "0.0.0.0:0", Keys: [][]byte{make([]byte, 32)}}, {Join: []string{"nowhere"}},
		{Keys: [][]byte{{1}}},
	} {
		_, err := node.New(node.Config{Application: rpgtest.Application(), Platform: w.Config, Roles: node.AllRoles(), Cluster: bad})
		if err == nil {
			t.Errorf("%+v was taken", bad)
		}
	}
}

package inprocess

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Every edge applies newly published caller limits without a restart, and also reports the callers
// that the other edges have seen.
func TestCallerLimitsApplyToAllEdges(t *testing.T) {
	t.Parallel()
	w := newScene(t)
	one := w.start(node.AllRoles())
	two := w.start(node.Roles{Edge: true})
	w.cast(one)
	w.cfg = w.cfg.Clone()
	w.cfg.Edge.Callers = []*platformv1.CallerLimit{{Caller: new("address:127.0.0.1"), Rate: new(int32(1)), Burst: new(int32(3))}}
	publish(t, w.stream, w.cfg)
	for _, p := range []*peer{one, two} {
		testkit.Until(t, "a caller is limited", func() bool {
			_, err := p.FundCharacter(t.Context(), fund(1))
			return status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), `"address:127.0.0.1" of edge.callers`)
		})
	}
	conn, err := grpc.NewClient(two.grpc, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	testkit.Until(t, "both edges are listed", func() bool {
		out, err := adminv1.NewClusterServiceClient(conn).ListCallers(t.Context(), &adminv1.ListCallersRequest{})
		edges := map[string]bool{}
		for _, u := range out.GetCallers() {
			if u.GetLimit() == "address:127.0.0.1" && u.GetCaller() == u.GetLimit() && u.GetRejected() > 0 && u.GetRequests() > 0 {
				edges[u.GetEdge()] = true
			}
		}
		for _, traffic := range out.GetEdges() {
			if !edges[traffic.GetEdge()] || traffic.GetCodes()[codes.ResourceExhausted] == 0 {
				return false
			}
		}
		return err == nil && len(edges) == 2 && len(out.GetEdges()) == 2
	})
}

// A flood of writes to one instance leaves capacity for other instances.
func TestHotInstanceLeavesCapacityForOthers(t *testing.T) {
	t.Parallel()
	t.Run("command", func(t *testing.T) { floodInstance(t, false) })
	t.Run("function", func(t *testing.T) { floodInstance(t, true) })
}

func floodInstance(t *testing.T, function bool) {
	t.Parallel()
	w := newScene(t)
	w.cfg.Edge.MaxInFlight = new(int32(64))
	p := w.start(node.AllRoles())
	w.cast(p)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var flood sync.WaitGroup
	defer flood.Wait()
	defer stop()
	write := func() (err error) {
		if function {
			_, err = p.Trade(ctx, trade(1, 1))
		} else {
			_, err = p.FundCharacter(ctx, fund(1))
		}
		return err
	}
	var hot, refused atomic.Int64
	for range 200 {
		flood.Go(func() {
			for ctx.Err() == nil {
				switch err := write(); status.Code(err) {
				case codes.OK:
					hot.Add(1)
				case codes.ResourceExhausted:
					refused.Add(1)
					select { // back off, as a real client would
					case <-ctx.Done():
					case <-time.After(100*time.Millisecond + rand.N(200*time.Millisecond)):
					}
				default:
					if ctx.Err() == nil {
						t.Error(err)
					}
					return
				}
			}
		})
	}
	testkit.Until(t, "the flood is being rejected", func() bool { return refused.Load() > 200 })
	began, before := time.Now(), hot.Load()
	done, shed := 0, 0
	for done+shed < 40 {
		_, err := p.UpdatePlayer(ctx, &rpgv1.UpdatePlayerRequest{
			Player: &rpgv1.Player{Id: "p", Active: done%2 == 0}, UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"active"}},
		})
		switch status.Code(err) {
		case codes.OK:
			done++
		case codes.ResourceExhausted:
			shed++
		default:
			t.Fatal(errors.Join(err, ctx.Err()))
		}
	}
	t.Logf("during %d writes to the hot instance: %d writes to another in %v, %d rejected",
		hot.Load()-before, done, time.Since(began), shed)
	if shed > done/4 {
		t.Errorf("%d writes to another instance were rejected, and %d succeeded", shed, done)
	}
}

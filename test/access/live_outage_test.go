package access

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

func TestStreamsOutlastPauseOfBroker(t *testing.T) {
	w := startTeam(t, platformtest.Config{})
	type events = grpc.ServerStreamingClient[edgev1.InstanceEvent]
	// until skips the heartbeats that do not match.
	until := func(stream events, what string, matches func(*edgev1.InstanceEvent) bool) {
		t.Helper()
		for {
			e, err := stream.Recv()
			if err == nil && matches(e) {
				return
			}
			if e.GetKind() != edgev1.InstanceEvent_HEARTBEAT {
				t.Fatalf("got %v, %v; want %s", e, err, what)
			}
		}
	}
	subscribe := func(who caller, version uint64) events {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		t.Cleanup(cancel)
		stream, err := edgev1.NewPushServiceClient(w.Conn()).Subscribe(
			metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+who.token),
			&edgev1.SubscribeRequest{Concern: teamv1.InvoiceConcern, Key: "acme", HeartbeatMs: 250})
		if err != nil {
			t.Fatal(err)
		}
		until(stream, "the first event", func(e *edgev1.InstanceEvent) bool { return e.GetVersion() == version })
		return stream
	}
	viewer := w.joinAs(teamv1.Role_VIEWER, 1)[0]
	shown, hidden := subscribe(w.owner, 1), subscribe(viewer, 0)

	w.PauseBroker()
	until(shown, "a stale heartbeat", (*edgev1.InstanceEvent).GetStale)
	w.ResumeBroker()
	run(w, teamv1.InvoiceUpdate(&teamv1.Invoice{Id: "acme", Text: "paid"}, "text"))
	until(shown, "the change", func(e *edgev1.InstanceEvent) bool { return e.GetVersion() == 2 })
	until(shown, "a current heartbeat", func(e *edgev1.InstanceEvent) bool { return !e.GetStale() })

	// The stream of a missing instance would not end with a new role, so that of a hidden one must not.
	run(w, teamv1.MemberUpdate(member("acme", viewer.Name, teamv1.Role_ADMIN), "role"))
	until(hidden, "the invoice", func(e *edgev1.InstanceEvent) bool { return e.GetVersion() == 2 })
}

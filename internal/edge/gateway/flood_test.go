package gateway_test

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func TestCallsWithoutCredentialsAreLimitedPerAddress(t *testing.T) {
	s := start(t, edge.Config{MaxSubscriptions: 500}, &fake{})
	for range 10 { // the share of an anonymous user
		w, err := healthv1.NewHealthClient(s.dial()).Watch(t.Context(), &healthv1.HealthCheckRequest{})
		if err == nil {
			_, err = w.Recv()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	// Neither waits for its request. Clients need the time for their writes, so nobody can keep them from getting it.
	for method, want := range map[string]codes.Code{
		healthv1.Health_Check_FullMethodName: codes.ResourceExhausted, edgev1.ClockService_GetTime_FullMethodName: codes.OK,
	} {
		call, err := s.dial().NewStream(t.Context(), &grpc.StreamDesc{}, method)
		if err == nil {
			err = call.RecvMsg(&edgev1.GetTimeResponse{})
		}
		if codeOf(err) != want {
			t.Errorf("%s: %v, want %v", method, err, want)
		}
	}
}

func TestFloodOfRejectedCallsIsPaced(t *testing.T) {
	// 500 rejections cost 100 ms, which is what this caller earns in 11.1 s. It may be 10 s ahead.
	s := startNotes(t, edge.Config{Callers: []*platformv1.CallerLimit{{Caller: new("user:*"), BudgetMs: new(int32(9))}}})
	ws, _, err := s.open(frame.Proto, "Authorization", "Bearer "+s.token(auth.Principal{Name: "mallory"})) //nolint:bodyclose // by Dial
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	ws.send(&edgev1.ClientFrame{Cancels: slices.Repeat([]string{"unknown"}, 500)})
	if _, _, err := ws.Read(t.Context()); err != nil || time.Since(began) < time.Second {
		t.Errorf("the frame was answered after %v: %v", time.Since(began), err)
	}
	_ = ws.CloseNow()
	testkit.Until(t, "the WebSocket has closed", func() bool { return s.Status().WebSockets == 0 })
}

package gateway_test

import (
	"encoding/binary"
	"io"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Health and reflection streams need no credentials, so they are limited in total.
func TestBuiltinStreamsAreLimited(t *testing.T) {
	unlimited := []*platformv1.CallerLimit{{Caller: new("anonymous:*"), Share: new(int32(100))}}
	s := start(t, edge.Config{MaxSubscriptions: 3, Callers: unlimited}, &fake{})
	watch := func(conn *grpc.ClientConn) error {
		w, err := healthv1.NewHealthClient(conn).Watch(t.Context(), &healthv1.HealthCheckRequest{})
		if err != nil {
			return err
		}
		_, err = w.Recv()
		return err
	}
	first, second := s.dial(), s.dial()
	for i, want := range []codes.Code{codes.OK, codes.OK} {
		if err := watch(first); codeOf(err) != want {
			t.Fatalf("watch %d: %v", i, err)
		}
	}
	if err := watch(second); err != nil {
		t.Fatal(err)
	}
	r, err := reflectionv1.NewServerReflectionClient(second).ServerReflectionInfo(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.Recv(); codeOf(err) != codes.ResourceExhausted {
		t.Errorf("reflection: %v", err)
	}
	_ = first.Close()
	testkit.Until(t, "there is a place again", func() bool { return watch(second) == nil })
}

// The server advertises its limit on concurrent streams per connection.
func TestMaxConcurrentStreamsIsAdvertised(t *testing.T) {
	s := start(t, edge.Config{}, &fake{})
	c := open(t, s.GRPCAddr())
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	if _, err := io.WriteString(c, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00"); err != nil {
		t.Fatal(err)
	}
	head := make([]byte, 9)
	if _, err := io.ReadFull(c, head); err != nil || head[3] != 4 {
		t.Fatalf("no SETTINGS: %v %x", err, head)
	}
	settings := make([]byte, head[2])
	if _, err := io.ReadFull(c, settings); err != nil {
		t.Fatal(err)
	}
	const maxConcurrentStreams = 3
	for ; len(settings) >= 6; settings = settings[6:] {
		if binary.BigEndian.Uint16(settings) == maxConcurrentStreams {
			if n := binary.BigEndian.Uint32(settings[2:]); n < 1000 || n > 30_000 {
				t.Errorf("%d streams", n)
			}
			return
		}
	}
	t.Error("no limit on concurrent streams is advertised")
}

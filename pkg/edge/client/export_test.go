package client

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// AwaitStream waits until calls to the current edge share a stream.
func (c *Client) AwaitStream(t testing.TB) {
	t.Helper()
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		conn, _, err := c.current()
		if err != nil {
			t.Fatal(err)
		}
		s := c.sharedOn(conn, nil)
		s.mu.Lock()
		open := s.open
		s.mu.Unlock()
		if open {
			return
		}
	}
	t.Fatal("no stream has opened")
}

// Intercept makes the client pass the context of each plain call and stream through change, as a proxy would pass their
// headers. It must precede the first call.
func (c *Client) Intercept(t testing.TB, change func(context.Context) context.Context) {
	t.Helper()
	unary := func(
		ctx context.Context, method string, in, out any, conn *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		return next(change(ctx), method, in, out, conn, opts...)
	}
	stream := func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer,
		opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		return next(change(ctx), desc, conn, method, opts...)
	}
	for _, addr := range c.cfg.Addrs {
		conn, err := grpc.NewClient(scheme+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithUnaryInterceptor(unary), grpc.WithStreamInterceptor(stream))
		if err != nil {
			t.Fatal(err)
		}
		c.conns[addr] = conn
	}
}

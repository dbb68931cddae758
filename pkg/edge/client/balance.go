package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// sharedOn returns the stream on conn. If there is none, it begins to open one with the given credentials. The caller
// must have entered the client.
func (c *Client) sharedOn(conn *grpc.ClientConn, header []frame.Field) *shared {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[conn]; s != nil {
		return s
	}
	credentials, opener := metadata.MD{}, []frame.Field(nil)
	for _, f := range header {
		if frame.IsCredential(f.Name) {
			credentials.Append(f.Name, f.Value)
			opener = append(opener, f)
		}
	}
	usable, retire := context.WithTimeout(c.life, c.cfg.Rebalance)
	s := &shared{opener: opener, retire: retire, wake: make(chan struct{}, 1)}
	c.streams[conn] = s
	c.calls.Go(func() {
		defer retire()
		c.runShared(usable, conn, s, credentials)
	})
	return s
}

// runShared opens a stream, lets it take calls until usable ends, and waits until it has closed.
func (c *Client) runShared(usable context.Context, conn *grpc.ClientConn, s *shared, credentials metadata.MD) {
	ctx, end := context.WithCancel(metadata.NewOutgoingContext(c.life, credentials))
	defer end()
	var work sync.WaitGroup
	defer work.Wait()

	opened := context.AfterFunc(usable, end) // a proxy that buffers requests never responds
	stream, header := openShared(ctx, conn)
	accepted := opened() && s.start(header, end)
	if accepted {
		work.Go(func() { s.write(ctx, stream) })
		work.Go(func() { s.watch(ctx, c.cfg.MaxSilence) })
		work.Go(func() {
			defer s.retire()
			defer end()
			s.read(stream)
		})
		// The connection leaves this state when the edge sends GOAWAY, which does not end a stream by itself.
		conn.WaitForStateChange(usable, connectivity.Ready)
		s.stop(nil)
	} else {
		end()
		select { // plain calls report the cause, if it concerns them
		case <-time.After(c.cfg.MaxBackoff):
		case <-usable.Done():
		}
	}
	c.mu.Lock()
	delete(c.streams, conn)
	c.mu.Unlock()
	if errors.Is(usable.Err(), context.DeadlineExceeded) {
		c.returnHome()
	}
}

// openShared opens a stream, and waits for its response header. The header is nil if the stream has failed.
func openShared(ctx context.Context, conn *grpc.ClientConn) (grpc.ClientStream, metadata.MD) {
	stream, err := conn.NewStream(ctx, &edgev1.CallService_ServiceDesc.Streams[0], edgev1.CallService_Stream_FullMethodName,
		grpc.ForceCodecV2(frame.GRPCCodec{CodecV2: frame.NewMessageCodec()}))
	if err != nil {
		return nil, nil
	}
	header, _ := stream.Header()
	return stream, header
}

// returnHome undoes a failover if the client's first edge is ready. Otherwise a rolling restart would leave all
// clients on the same edge.
func (c *Client) returnHome() {
	c.mu.Lock()
	away := c.at != c.home
	c.mu.Unlock()
	if !away {
		return
	}
	conn, err := c.connection(c.cfg.Addrs[c.home])
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(c.life, c.cfg.connectTimeout())
	defer cancel()
	health, _ := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{}, grpc.WaitForReady(true))
	if health.GetStatus() == healthv1.HealthCheckResponse_SERVING {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.at = c.home
	}
}

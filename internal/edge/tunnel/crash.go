package tunnel

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// redialTimeout limits the attempt to connect again after a connection has ended. The host of a crashed process refuses
// at once, but a crashed container may take its address with it.
const redialTimeout = 500 * time.Millisecond

// AwaitCrash keeps a connection to a node, and returns nil when that connection has ended and a new one has failed.
// The kernel closes the sockets of a process that dies, so this is the earliest sign of a crash. A node that is only
// slow, or that was never reached, does not count as crashed. If the new connection has only timed out, the node may be
// busy, so it counts only if responds then returns false.
//
// The connection carries no calls, and therefore no pings that a busy node could miss.
func (c *Client) AwaitCrash(ctx context.Context, id string, responds func() bool) error {
	conn, err := c.dial(id)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	for {
		for !connects(ctx, conn) {
			if !conn.WaitForStateChange(ctx, connectivity.TransientFailure) || ctx.Err() != nil { // gRPC keeps trying
				return ctx.Err()
			}
		}
		conn.WaitForStateChange(ctx, connectivity.Ready)
		if ctx.Err() != nil || redialFails(ctx, conn, responds) {
			return ctx.Err()
		}
	}
}

// redialFails reports whether a node whose connection has just ended appears to be gone.
func redialFails(ctx context.Context, conn *grpc.ClientConn, responds func() bool) bool {
	limited, cancel := context.WithTimeout(ctx, redialTimeout)
	defer cancel()
	if connects(limited, conn) {
		return false
	}
	refused := limited.Err() == nil
	return refused || !responds()
}

// connects reports whether conn is established before an attempt fails or ctx ends.
func connects(ctx context.Context, conn *grpc.ClientConn) bool {
	for {
		state := conn.GetState()
		if state == connectivity.Ready {
			return true
		}
		conn.Connect() // has an effect only if conn is idle
		if state == connectivity.TransientFailure || !conn.WaitForStateChange(ctx, state) {
			return false
		}
	}
}

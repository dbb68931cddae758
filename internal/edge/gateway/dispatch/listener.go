package dispatch

import (
	"context"
	"math"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"

	"google.golang.org/grpc/peer"
)

// Connections counts the TCP connections of both listeners. Its limit protects the open files of the process. Sharing
// them among clients is the job of a proxy; see SECURITY.md.
type Connections struct {
	Limit int64
	open  atomic.Int64
	// Refused counts the connections that were closed because of the limit.
	Refused atomic.Uint64
}

// MaxConnections returns three quarters of the limit on open files, so that the rest remain for Kafka and PostgreSQL.
func MaxConnections() int64 {
	files := syscall.Rlimit{Cur: math.MaxInt32}
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) // an unknown limit is not enforced
	return int64(min(files.Cur, math.MaxInt32) / 4 * 3)
}

// LayerListener gives each TCP connection a layer. The layer travels in the connection's local address, which both
// net/http and gRPC put into the context of each call. gRPC's own hook, a stats.Handler, would allocate for every message.
type LayerListener struct {
	net.Listener
	Connections *Connections
	// Track, if not nil, returns the transport's state for a connection; see TrackerOf.
	Track func(lifetime context.Context, conn net.Conn) any
}

// Accept implements net.Listener.
func (l LayerListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		tcp, ok := conn.(*net.TCPConn)
		if !ok {
			return conn, err
		}
		lifetime, cancel := context.WithCancel(context.Background())
		c := &layerConn{TCPConn: tcp, addr: layerAddr{Addr: tcp.LocalAddr(), Layer: Layer{Lifetime: lifetime}}}
		c.end = sync.OnceFunc(func() {
			cancel()
			l.Connections.open.Add(-1)
		})
		// Closing tells the client to try another edge. In the listener's queue, it would wait for its timeout.
		if open := l.Connections.open.Add(1); open > l.Connections.Limit {
			l.Connections.Refused.Add(1)
			_ = c.Close()
			continue
		}
		if l.Track != nil {
			c.addr.tracked = l.Track(lifetime, c)
		}
		return c, nil
	}
}

type layerConn struct {
	*net.TCPConn
	addr layerAddr
	end  func()
}

type layerAddr struct {
	net.Addr
	Layer
	tracked any
}

// LocalAddr implements net.Conn.
func (c *layerConn) LocalAddr() net.Addr { return &c.addr }

// Close implements net.Conn.
func (c *layerConn) Close() error {
	c.end()
	return c.TCPConn.Close()
}

// TrackerOf returns the result of LayerListener.Track for the connection of a call.
func TrackerOf(ctx context.Context) any { return localAddr(ctx).(*layerAddr).tracked }

// localAddr returns the local address of the connection on which a call has arrived, or nil.
func localAddr(ctx context.Context) net.Addr {
	if addr, ok := ctx.Value(http.LocalAddrContextKey).(net.Addr); ok {
		return addr
	}
	if p, ok := peer.FromContext(ctx); ok {
		return p.LocalAddr
	}
	return nil
}

package gateway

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

// connections counts the TCP connections of both listeners. Its limit protects the open files of the process. Sharing
// them among clients is the job of a proxy; see SECURITY.md.
type connections struct {
	limit int64
	open  atomic.Int64
	// refused counts the connections that were closed because of the limit.
	refused atomic.Uint64
}

// maxConnections returns three quarters of the limit on open files, so that the rest remain for Kafka and PostgreSQL.
func maxConnections() int64 {
	files := syscall.Rlimit{Cur: math.MaxInt32}
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) // an unknown limit is not enforced
	return int64(min(files.Cur, math.MaxInt32) / 4 * 3)
}

// layerListener gives each TCP connection a layer. The layer travels in the connection's local address, which both
// net/http and gRPC put into the context of each call. gRPC's own hook, a stats.Handler, would allocate for every message.
type layerListener struct {
	net.Listener
	connections *connections
	// track, if not nil, sets layerAddr.tracked.
	track func(context.Context, net.Conn) *trackedConn
}

// Accept implements net.Listener.
func (l layerListener) Accept() (net.Conn, error) {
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
			l.connections.open.Add(-1)
		})
		// Closing tells the client to try another edge. In the listener's queue, it would wait for its timeout.
		if open := l.connections.open.Add(1); open > l.connections.limit {
			l.connections.refused.Add(1)
			_ = c.Close()
			continue
		}
		if l.track != nil {
			c.addr.tracked = l.track(lifetime, c)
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
	tracked *trackedConn // nil on the HTTP port
}

// LocalAddr implements net.Conn.
func (c *layerConn) LocalAddr() net.Addr { return &c.addr }

// Close implements net.Conn.
func (c *layerConn) Close() error {
	c.end()
	return c.TCPConn.Close()
}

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

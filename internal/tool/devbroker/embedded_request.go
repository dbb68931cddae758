package devbroker

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

const (
	// minRequestSize is the size of a request's API key, version and correlation id.
	minRequestSize = 8
	// maxRequestSize is Apache Kafka's default for socket.request.max.bytes.
	maxRequestSize = 100 << 20
)

// Listen is like net.Listen, but its connections reject data that is not a Kafka request.
// kafkatest.Cluster uses it to give plain kfake clusters the protection of the embedded broker.
func Listen(network, address string) (net.Listener, error) {
	l, err := net.Listen(network, address)
	if err != nil {
		return nil, err
	}
	return wrappingListener{l, func(c net.Conn) net.Conn { return newRequestConn(c, nil) }}, nil
}

// wrappingListener passes each accepted connection through wrap.
type wrappingListener struct {
	net.Listener
	wrap func(net.Conn) net.Conn
}

// Accept implements net.Listener. It hides temporary errors, because kfake stops listening at the first one.
func (l wrappingListener) Accept() (net.Conn, error) {
	c, err := supervise.Accept(l.Listener)
	if err != nil {
		return nil, err
	}
	return l.wrap(c), nil
}

// requestConn is the broker's end of a connection. It validates the header of each request, because
// kfake allocates the declared size, up to 4 GiB, and panics on an unknown API key. Clients of other
// protocols do connect: a browser, or a node that retries the port of a dead gossip peer.
// The check guards against such accidents, not against hostile clients. One goroutine reads.
type requestConn struct {
	net.Conn
	in   *bufio.Reader
	left int // unread bytes of the current request
	// observe, if not nil, is called before the first byte of each request is returned.
	observe func(key kmsg.Key, correlationID uint32)
}

func newRequestConn(c net.Conn, observe func(key kmsg.Key, correlationID uint32)) *requestConn {
	return &requestConn{Conn: c, in: bufio.NewReader(c), observe: observe}
}

// Read implements net.Conn.
func (c *requestConn) Read(p []byte) (int, error) {
	if c.left == 0 {
		if err := c.beginRequest(); err != nil {
			return 0, err
		}
	}
	n, err := c.in.Read(p[:min(len(p), c.left)])
	c.left -= n
	return n, err
}

// beginRequest validates the header of the next request without consuming it. A request starts with
// its size, API key, version and correlation id, of 4, 2, 2 and 4 bytes.
func (c *requestConn) beginRequest() error {
	// Do not wait for the whole header yet: a PostgreSQL client sends 8 bytes and expects a response.
	head, err := c.in.Peek(6)
	if err != nil {
		return err
	}
	size, key := binary.BigEndian.Uint32(head), kmsg.Key(binary.BigEndian.Uint16(head[4:]))
	if size < minRequestSize || size > maxRequestSize || key.Request() == nil {
		return fmt.Errorf("not a Kafka request: size %d, API key %d", size, key)
	}
	if head, err = c.in.Peek(4 + minRequestSize); err != nil {
		return err
	}
	c.left = 4 + int(size)
	if link, ok := c.Conn.(*linkConn); ok {
		link.count(key)
	}
	if c.observe != nil {
		c.observe(key, binary.BigEndian.Uint32(head[8:]))
	}
	return nil
}

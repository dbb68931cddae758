package devbroker

import (
	"bufio"
	"encoding/binary"
	"maps"
	"net"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Links lets a test count and freeze the connections of an embedded broker. While a client's connections are
// frozen ("held"), no requests reach the broker and no responses reach the client. It is safe for
// concurrent use.
type Links struct {
	mu      sync.Mutex
	held    map[string]bool
	changed chan struct{}
	// requests counts the requests of each open connection.
	requests map[*linkConn]map[kmsg.Key]int
}

// NewLinks returns a Links that holds no connections.
func NewLinks() *Links {
	return &Links{held: map[string]bool{}, changed: make(chan struct{}), requests: map[*linkConn]map[kmsg.Key]int{}}
}

// Requests returns the open connections of the clients whose id starts with the given prefix, by remote address. For
// each, it counts the requests so far by kind.
func (l *Links) Requests(client string) map[string]map[kmsg.Key]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := map[string]map[kmsg.Key]int{}
	for c, counts := range l.requests {
		if strings.HasPrefix(c.client, client) {
			out[c.RemoteAddr().String()] = maps.Clone(counts)
		}
	}
	return out
}

// count records a request of c.
func (c *linkConn) count(key kmsg.Key) {
	l := c.links
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.requests[c] == nil {
		l.requests[c] = map[kmsg.Key]int{}
	}
	l.requests[c][key]++
}

// forget removes the counts of c.
func (c *linkConn) forget() {
	c.links.mu.Lock()
	defer c.links.mu.Unlock()
	delete(c.links.requests, c)
}

// Hold freezes all current and future connections of the clients whose id starts with the given
// prefix. An empty prefix matches every client.
func (l *Links) Hold(client string) { l.set(client, true) }

// Release undoes a call of Hold with the same prefix.
func (l *Links) Release(client string) { l.set(client, false) }

func (l *Links) set(client string, held bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if held {
		l.held[client] = true
	} else {
		delete(l.held, client)
	}
	close(l.changed)
	l.changed = make(chan struct{})
}

// state reports whether a client's link is held. The channel is closed when that may have changed.
func (l *Links) state(client string) (bool, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for prefix := range l.held {
		if strings.HasPrefix(client, prefix) {
			return true, l.changed
		}
	}
	return false, l.changed
}

func (l *Links) listener(of net.Listener) net.Listener {
	if l == nil {
		return of
	}
	return wrappingListener{of, func(c net.Conn) net.Conn {
		return &linkConn{Conn: c, links: l, in: bufio.NewReader(c), closed: make(chan struct{}), known: make(chan struct{})}
	}}
}

// linkConn is the broker's end of a connection. One goroutine reads, one writes.
type linkConn struct {
	net.Conn
	links *Links
	in    *bufio.Reader
	once  sync.Once

	closed chan struct{}
	// client is the client id. It is valid once c.known is closed, which happens before the first
	// write.
	client string
	known  chan struct{}
	named  bool
}

// Read implements net.Conn.
func (c *linkConn) Read(p []byte) (int, error) {
	if !c.named {
		client, err := clientOf(c.in)
		if err != nil {
			return 0, err
		}
		c.client, c.named = client, true
		close(c.known)
	}
	n, err := c.in.Read(p)
	if !c.pass() {
		return 0, net.ErrClosed
	}
	return n, err
}

// Write implements net.Conn.
func (c *linkConn) Write(p []byte) (int, error) {
	select {
	case <-c.known:
	case <-c.closed:
	}
	if !c.pass() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(p)
}

// Close implements net.Conn.
func (c *linkConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	c.forget()
	return c.Conn.Close()
}

// pass blocks while the link is held. It returns false if the connection is closed first.
func (c *linkConn) pass() bool {
	for {
		held, changed := c.links.state(c.client)
		if !held {
			return true
		}
		select {
		case <-changed:
		case <-c.closed:
			return false
		}
	}
}

// clientOf peeks at the client id in a connection's first request. The id is a length-prefixed
// string after the size, API key, version and correlation id.
func clientOf(in *bufio.Reader) (string, error) {
	const before = 4 + 2 + 2 + 4
	head, err := in.Peek(before + 2)
	if err != nil {
		return "", err
	}
	n := int(int16(binary.BigEndian.Uint16(head[before:]))) // the length is signed; -1 means null
	if n <= 0 || before+2+n > in.Size() {
		return "", nil
	}
	all, err := in.Peek(before + 2 + n)
	if err != nil {
		return "", err
	}
	return string(all[before+2:]), nil
}

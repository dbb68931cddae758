package edgetest

import (
	"context"
	"io"
	"net"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// relay is a TCP proxy in front of an edge, which lets a test break connections.
type relay struct {
	to       string
	listener net.Listener
	work     sync.WaitGroup

	mu     sync.Mutex
	conns  map[net.Conn]struct{}
	broken bool // new connections are closed immediately
	closed bool
}

func newRelay(ctx context.Context, to string) (*relay, error) {
	var config net.ListenConfig
	l, err := config.Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	r := &relay{to: to, listener: l, conns: map[net.Conn]struct{}{}}
	r.work.Go(r.accept)
	return r, nil
}

func (r *relay) addr() string { return r.listener.Addr().String() }

func (r *relay) accept() {
	for {
		c, err := supervise.Accept(r.listener)
		if err != nil {
			return // the listener is closed
		}
		if r.keep(c) {
			r.work.Go(func() { r.serve(c) })
		}
	}
}

// keep tracks a connection. If the relay is broken or closed, it closes the connection and returns
// false.
func (r *relay) keep(c net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.broken || r.closed {
		_ = c.Close()
		return false
	}
	r.conns[c] = struct{}{}
	return true
}

func (r *relay) drop(c net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.conns, c)
	_ = c.Close()
}

// serve copies data in both directions until either side closes.
func (r *relay) serve(c net.Conn) {
	defer r.drop(c)
	var dialer net.Dialer
	to, err := dialer.DialContext(context.Background(), "tcp", r.to)
	if err != nil || !r.keep(to) {
		return
	}
	defer r.drop(to)
	var back sync.WaitGroup
	back.Go(func() {
		_, _ = io.Copy(c, to)
		_ = c.Close()
	})
	_, _ = io.Copy(to, c)
	_ = to.Close()
	back.Wait()
}

// set breaks or restores the relay. Breaking it closes all open connections.
func (r *relay) set(broken bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.broken = broken
	if broken {
		r.breakAll()
	}
}

func (r *relay) breakAll() {
	for c := range r.conns {
		if tcp, ok := c.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0) // send a reset, as if the peer had crashed
		}
		_ = c.Close()
	}
}

func (r *relay) close() {
	_ = r.listener.Close()
	r.mu.Lock()
	r.closed = true
	r.breakAll()
	r.mu.Unlock()
	r.work.Wait()
}

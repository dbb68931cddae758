package main

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"
)

// proxyConfig configures a proxy that stands for the network between two zones. Unlike netem, it needs neither root nor
// a particular kernel. It runs in a child process, where no caller's goroutine can keep it waiting.
type proxyConfig struct {
	Target string `json:"target"`
	// Delay applies to each direction.
	Delay time.Duration `json:"delay_ns"`
}

// proxyReady is the message that a proxy prints once it is listening.
type proxyReady struct {
	Addr string `json:"addr"`
}

// runProxy runs a proxy in a child process.
func runProxy(ctx context.Context, cfg proxyConfig) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- cfg.serve(ctx, l) }()
	err = serveChild(os.Stdin, os.Stdout, proxyReady{l.Addr().String()}, nil)
	stop()
	return errors.Join(err, <-done)
}

// serve forwards the connections of l to the target until ctx ends.
func (cfg proxyConfig) serve(ctx context.Context, l net.Listener) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	context.AfterFunc(ctx, func() { _ = l.Close() })
	for {
		client, err := l.Accept()
		if err != nil {
			return choose(ctx.Err() != nil, nil, err)
		}
		conns.Go(func() { cfg.connect(ctx, client) })
	}
}

// connect forwards both directions of a connection, until one of them ends.
func (cfg proxyConfig) connect(ctx context.Context, client net.Conn) {
	server, err := new(net.Dialer).DialContext(ctx, "tcp", cfg.Target)
	if err != nil {
		_ = client.Close() // the server is not running, as during its start
		return
	}
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	context.AfterFunc(ctx, func() {
		_ = client.Close()
		_ = server.Close()
	})
	var tasks sync.WaitGroup
	for from, to := range map[net.Conn]net.Conn{client: server, server: client} {
		// Reading goes on while earlier data waits, so the delay does not limit the bandwidth.
		inTransit := make(chan chunk, 1024)
		tasks.Go(func() { receive(ctx, from, inTransit, cfg.Delay) })
		tasks.Go(func() {
			defer hangUp()
			deliver(inTransit, to)
		})
	}
	tasks.Wait()
}

// chunk is data on its way through the proxy.
type chunk struct {
	data []byte
	due  time.Time
}

// receive queues all that arrives on a connection, and then closes the queue.
func receive(ctx context.Context, from net.Conn, queue chan<- chunk, delay time.Duration) {
	defer close(queue)
	buffer := make([]byte, 64<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		select {
		case queue <- chunk{slices.Clone(buffer[:n]), time.Now().Add(delay)}:
		case <-ctx.Done():
			return
		}
	}
}

// deliver writes each chunk when it is due. It gives up at an error, which the peers see as a lost connection.
func deliver(queue <-chan chunk, to net.Conn) {
	t, err := newPreciseTimer()
	if err != nil {
		logf("proxy: %v", err)
		return
	}
	defer t.close()
	for c := range queue {
		if err := t.sleepUntil(c.due); err != nil {
			logf("proxy: %v", err)
			return
		}
		if _, err := to.Write(c.data); err != nil {
			return
		}
	}
}

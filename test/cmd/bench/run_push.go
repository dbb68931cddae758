package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// pushInFlight is the number of callers that change the subscribed instance.
const pushInFlight = 16

// Targets of the push workload.
const (
	socketsTarget  = 200 << 20 // limit on the edge's memory with all idle WebSockets open, in bytes
	slowdownTarget = 10        // limit on how much subscribers may slow down writes, in percent
)

// pushCell is the result of the push workload, which connects many WebSocket clients to an edge in
// its own process.
type pushCell struct {
	Broker string `json:"broker"`
	// Sockets is the number of idle WebSockets. RSS is the edge's resident memory while they are
	// open, and RSSBefore is its resident memory before they were opened.
	Sockets   int    `json:"sockets"`
	RSS       uint64 `json:"rss_bytes"`
	RSSBefore uint64 `json:"rss_before_bytes"`
	// Subscribers is the number of clients that subscribe to the same instance. Subscribed measures
	// writes to that instance while they are subscribed. Alone measures the same writes without
	// subscribers, once before and once after.
	Subscribers int        `json:"subscribers"`
	Alone       []measured `json:"alone"`
	Subscribed  measured   `json:"subscribed"`
	// Slowdown is how much the subscribers reduce the write throughput, in percent.
	Slowdown float64 `json:"slowdown_percent"`
	// Messages is the number of messages per second that the subscribers received.
	Messages float64 `json:"messages_per_second"`
}

func (p pushCell) print(out io.Writer) {
	_, _ = fmt.Fprintf(out, "push, %s: %d idle WebSockets in %d MiB of an edge (%d MiB without them, target below %d MiB: %s); "+
		"%d subscribers to one instance get %.0f messages/s, its changes go from %.0f to %.0f per second, "+
		"%.1f %% slower (target at most %d %%: %s)\n",
		p.Broker, p.Sockets, p.RSS>>20, p.RSSBefore>>20, socketsTarget>>20, choose(p.RSS < socketsTarget, "met", "missed"),
		p.Subscribers, p.Messages, p.alone(), p.Subscribed.Rate, p.Slowdown, slowdownTarget,
		choose(p.Slowdown <= slowdownTarget, "met", "missed"))
}

// alone returns the mean write throughput, per second, of the measurements that were taken without subscribers.
func (p pushCell) alone() (rate float64) {
	for _, m := range p.Alone {
		rate += m.Rate / float64(len(p.Alone))
	}
	return rate
}

// withSeparateEdge is like with, but also starts an edge in its own process, so that its memory and CPU time can be
// measured. It passes that process and its HTTP address to fn.
func (r *runner) withSeparateEdge(
	ctx context.Context, name, kind, bootstrap string, fn func(g *gameRun, at *child, addr string) error,
) error {
	cfg, err := r.nodeConfig(ctx, name, kind, bootstrap, node.Roles{Processor: true, Storage: true})
	if err != nil {
		return err
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) (err error) {
		own := cfg
		own.Roles = node.Roles{Edge: true}
		var ready nodeReady
		at, err := startChild("node", own, &ready)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, at.stop()) }()
		return fn(g, at, ready.HTTP)
	})
}

// push measures the cost of idle and subscribed clients.
func (r *runner) push(ctx context.Context, kind, bootstrap string) error {
	return r.withSeparateEdge(ctx, "push", kind, bootstrap, func(g *gameRun, at *child, addr string) error {
		if err := createCharacters(ctx, g.client, 2); err != nil {
			return err
		}
		cell := pushCell{Broker: kind, Sockets: choose(r.o.Quick, 500, 5000), Subscribers: choose(r.o.Quick, 100, 1000)}
		if err := cell.idle(ctx, at, addr); err != nil {
			return fmt.Errorf("measure idle connections: %w", err)
		}
		if err := g.subscribed(ctx, &cell, addr); err != nil {
			return fmt.Errorf("measure subscribers: %w", err)
		}
		r.result.Push = append(r.result.Push, cell)
		cell.print(os.Stderr)
		return nil
	})
}

// idle opens WebSockets and measures the edge's memory.
func (p *pushCell) idle(ctx context.Context, at *child, addr string) error {
	before, err := at.usage()
	if err != nil {
		return err
	}
	sockets, err := openSockets(ctx, addr, p.Sockets)
	defer sockets.close()
	if err != nil {
		return err
	}
	sleep(ctx, 2*time.Second) // let the edge release the memory used while opening the WebSockets
	with, err := at.usage()
	if err != nil {
		return err
	}
	p.RSSBefore, p.RSS = before.RSSBytes, with.RSSBytes
	return ctx.Err()
}

// subscribed measures the throughput of writes to one instance, with and without subscribers.
func (g *gameRun) subscribed(ctx context.Context, p *pushCell, addr string) error {
	change := func() (measured, error) {
		c, err := g.measure(ctx, g.kind, sysRocketcycle, wlPush, pushInFlight, nil, fundOp(g.client, 1))
		return c.measured, err
	}
	alone, err := change()
	if err != nil {
		return err
	}
	sockets, err := openSockets(ctx, addr, p.Subscribers)
	defer sockets.close()
	if err != nil {
		return err
	}
	if err := sockets.subscribe(ctx, characterID(0)); err != nil {
		return err
	}
	got, began := sockets.messages.Load(), time.Now()
	p.Subscribed, err = change()
	if err != nil {
		return err
	}
	p.Messages = float64(sockets.messages.Load()-got) / time.Since(began).Seconds()
	if p.Messages < float64(p.Subscribers)/10 {
		return fmt.Errorf("the subscribers received only %.1f messages per second", p.Messages)
	}
	sockets.close()
	after, err := change()
	if err != nil {
		return err
	}
	p.Alone = []measured{alone, after}
	p.Slowdown = 100 * (1 - p.Subscribed.Rate/p.alone())
	return nil
}

// sockets is a set of WebSockets to one edge.
type sockets struct {
	open     []*websocket.Conn
	readers  sync.WaitGroup
	messages atomic.Int64
	once     sync.Once
}

func openSockets(ctx context.Context, addr string, n int) (*sockets, error) {
	s := &sockets{}
	for range n {
		//nolint:bodyclose // websocket.Dial closes the response body
		ws, _, err := websocket.Dial(ctx, "ws://"+addr+edge.SocketPath,
			&websocket.DialOptions{Subprotocols: []string{frame.SubprotocolProto}})
		if err != nil {
			return s, err
		}
		s.open = append(s.open, ws)
	}
	return s, nil
}

// subscribe subscribes to key on each socket, and counts the incoming messages.
func (s *sockets) subscribe(ctx context.Context, key string) error {
	body, err := proto.Marshal(&edgev1.SubscribeRequest{Concern: concernName, Key: key})
	if err != nil {
		return err
	}
	raw, err := frame.Proto.Marshal(&edgev1.ClientFrame{Requests: []*edgev1.Envelope{{
		RequestId: "1", Method: edgev1.PushService_Subscribe_FullMethodName, Body: body,
	}}})
	if err != nil {
		return err
	}
	for _, ws := range s.open {
		if err := ws.Write(ctx, websocket.MessageBinary, raw); err != nil {
			return err
		}
		_, first, err := ws.Read(ctx)
		if err != nil {
			return err
		}
		if f, err := frame.Proto.Server(first); err != nil || len(f.GetParts()) == 0 {
			return fmt.Errorf("the first frame of a subscription is %v, want a stream part (decoding error: %w)", f, err)
		}
		s.readers.Go(func() {
			for {
				_, raw, err := ws.Read(context.Background())
				if err != nil {
					return
				}
				if len(raw) > heartbeatBytes {
					s.messages.Add(1)
				}
			}
		})
	}
	return nil
}

// heartbeatBytes is the size of a frame with a heartbeat. Every other event has a position, and is longer.
const heartbeatBytes = 9

func (s *sockets) close() {
	s.once.Do(func() {
		for _, ws := range s.open {
			_ = ws.CloseNow()
		}
		s.readers.Wait()
	})
}

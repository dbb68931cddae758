package client_test

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// change returns an event that has about the given size in bytes.
func change(version uint64, size int) *edgev1.InstanceEvent {
	return &edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_CHANGED, Version: version, Instance: &anypb.Any{Value: make([]byte, size)}}
}

// A blocked receiver does not delay the client's other requests and streams. When it continues, it
// receives every event exactly once.
func TestSlowReceiverDoesNotBlockOtherCalls(t *testing.T) {
	const last = 1000
	g := &game{}
	g.follow = func(in *edgev1.SubscribeRequest, out grpc.ServerStreamingServer[edgev1.InstanceEvent]) error {
		for p := uint64(1); p <= last; p++ {
			e := change(p, 1024)
			if err := out.Send(e); err != nil {
				return err
			}
		}
		return nil
	}
	c := connect(t, serve(t, g))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	standing, others := make(chan struct{}), make(chan struct{})
	var got []uint64
	slow := make(chan error, 1)
	go func() {
		slow <- c.Subscribe(ctx, &edgev1.SubscribeRequest{Key: "slow"}, func(e *edgev1.InstanceEvent) error {
			if got = append(got, e.GetVersion()); len(got) == 1 {
				close(standing)
				<-others
			}
			return nil
		})
	}()
	<-standing
	for range 3 {
		n := 0
		if err := c.Subscribe(ctx, &edgev1.SubscribeRequest{Key: "quick"},
			func(*edgev1.InstanceEvent) error { n++; return nil }); err != nil || n != last {
			t.Errorf("another stream: %d events, %v", n, err)
		}
		if _, err := create(ctx, c, "p"); err != nil {
			t.Errorf("a request: %v", err)
		}
	}
	close(others)
	if err := <-slow; err != nil {
		t.Error(err)
	}
	for i, p := range got {
		if p != uint64(i)+1 {
			t.Fatalf("event %d has position %d", i, p)
		}
	}
	if len(got) != last {
		t.Errorf("received %d of %d", len(got), last)
	}
}

// A receiver that blocks until the edge ends its stream still receives the remaining events.
func TestSlowReceiverResumesAfterDisconnect(t *testing.T) {
	const last = 400
	var received atomic.Uint64
	g, cut, once := &game{}, make(chan struct{}), sync.Once{}
	g.follow = func(in *edgev1.SubscribeRequest, out grpc.ServerStreamingServer[edgev1.InstanceEvent]) error {
		for p := received.Load() + 1; p <= last; p++ { // more than the socket buffers hold
			if err := out.Send(change(p, 64<<10)); err != nil {
				once.Do(func() { close(cut) })
				return err
			}
		}
		return nil
	}
	c := connect(t, serveServices(t, edge.Config{SlowReader: 100 * time.Millisecond}, services(g)))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	next := uint64(1)
	err := c.Subscribe(ctx, &edgev1.SubscribeRequest{Key: "t"}, func(e *edgev1.InstanceEvent) error {
		if e.GetVersion() == 1 {
			select {
			case <-cut:
			case <-ctx.Done():
				t.Error("the edge did not stop waiting")
			}
		}
		if e.GetVersion() != next {
			t.Errorf("position %d, want %d", e.GetVersion(), next)
		}
		next = e.GetVersion() + 1
		received.Store(e.GetVersion())
		return nil
	})
	if err != nil || next != last+1 {
		t.Errorf("%v at %d", err, next)
	}
}

// mute is a proxy to an edge that can go silent, like a machine that has lost power: it accepts
// data and never responds.
type mute struct {
	addr   string
	silent chan struct{}
	used   atomic.Int64 // time of last use; 0 if never used
}

func newMute(t *testing.T, to string) *mute {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := &mute{addr: l.Addr().String(), silent: make(chan struct{})}
	var conns sync.WaitGroup
	ctx, stop := context.WithCancel(context.Background())
	pass := func(into, from net.Conn) {
		defer func() { _ = into.Close() }()
		buf := make([]byte, 4096)
		for {
			n, err := from.Read(buf)
			select {
			case <-m.silent:
				_, _ = io.Copy(io.Discard, from)
				return
			default:
			}
			if err != nil {
				return
			}
			if _, err := into.Write(buf[:n]); err != nil {
				return
			}
		}
	}
	conns.Go(func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			m.used.Store(time.Now().UnixNano())
			out, err := net.Dial("tcp", to)
			if err != nil {
				_ = in.Close()
				continue
			}
			context.AfterFunc(ctx, func() { _ = in.Close(); _ = out.Close() })
			conns.Go(func() { pass(out, in) })
			conns.Go(func() { pass(in, out) })
		}
	})
	t.Cleanup(func() {
		stop()
		_ = l.Close()
		conns.Wait()
	})
	return m
}

// The client detects a silent edge and resumes its subscription on the next one.
func TestSilentEdge(t *testing.T) {
	g := &game{}
	var received atomic.Bool
	g.follow = func(in *edgev1.SubscribeRequest, out grpc.ServerStreamingServer[edgev1.InstanceEvent]) error {
		if !received.Load() {
			if err := out.Send(change(1, 0)); err != nil {
				return err
			}
			<-out.Context().Done()
			return out.Context().Err()
		}
		return out.Send(change(2, 0))
	}
	addr := serve(t, g).GRPCAddr()
	one, two := newMute(t, addr), newMute(t, addr)
	c, err := client.New(client.Config{
		Addrs: []string{one.addr, two.addr}, MaxSilence: 25 * time.Millisecond, Backoff: time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var got []uint64
	err = c.Subscribe(ctx, &edgev1.SubscribeRequest{Key: "t"}, func(e *edgev1.InstanceEvent) error {
		if got = append(got, e.GetVersion()); len(got) > 1 {
			return nil
		}
		received.Store(true)
		// A late pong may already have caused a failover.
		if one.used.Load() > two.used.Load() {
			close(one.silent)
		} else {
			close(two.silent)
		}
		return nil
	})
	if err != nil || !slices.Equal(got, []uint64{1, 2}) || one.used.Load() == 0 || two.used.Load() == 0 {
		t.Errorf("%v, told %v", err, got)
	}
}

package node

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/registry"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// freshWait is how long a read waits for the database, and freshPause how long between two looks.
	freshWait  = 10 * time.Second
	freshPause = 10 * time.Millisecond
	// freshKnown is how many transactions are remembered that the database has.
	freshKnown = 16_384
	// freshAsks is how many partitions are asked at once.
	freshAsks = 64
)

type (
	positions  = map[storage.Partition]*rkcyv1.Response // answers to AskPosition
	watermarks = map[storage.Partition]kafka.Watermark
)

// fresh lets reads of a database wait until it has what was answered. Safe for concurrent use.
type fresh struct {
	node   *Node
	target Target

	mu sync.Mutex
	of map[string]*freshConcern
}

// freshConcern has what reads of a Concern share.
type freshConcern struct {
	positions  shared[positions]
	watermarks shared[watermarks]

	mu sync.Mutex
	// known are transactions that the database has, in order as they became known.
	known map[string]bool
	order []string
}

func (f *fresh) concern(name string) *freshConcern {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := f.of[name]
	if c == nil {
		c = &freshConcern{known: map[string]bool{}}
		if f.of == nil {
			f.of = map[string]*freshConcern{}
		}
		f.of[name] = c
	}
	return c
}

// await waits until the database has what answered transactions have changed of a Concern: those
// of after, or all if there are none.
func (f *fresh) await(ctx context.Context, name string, after []string) error {
	c := f.concern(name)
	if failpoint.Off(failpoint.ListSession) || len(after) > 0 && c.has(after) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, freshWait)
	defer cancel()
	want, err := c.positions.do(ctx, func(ctx context.Context) (positions, error) { return f.node.positions(ctx, name) })
	if err != nil {
		return err
	}
	if err := f.reach(ctx, name, want); err != nil {
		return err
	}
	c.remember(after)
	return nil
}

// reach waits until the database has certain changes of a Concern.
func (f *fresh) reach(ctx context.Context, name string, want positions) error {
	c := f.concern(name)
	ask := make([]storage.Partition, 0, len(want))
	for p := range want {
		ask = append(ask, p)
	}
	for {
		have, err := c.watermarks.do(ctx, func(ctx context.Context) (watermarks, error) { return f.target.Watermarks(ctx, ask) })
		missing := uint64(0)
		for p, position := range want {
			if at, number := have[p].Number, position.GetChanges(); at < number {
				missing += number - at
			}
		}
		if err == nil && missing == 0 {
			return nil
		}
		select {
		case <-time.After(freshPause):
			continue
		case <-ctx.Done():
		}
		if err != nil && missing == 0 {
			return txn.Errorf(txn.CodeUnavailable, "the database does not answer: %w", err)
		}
		return txn.Errorf(txn.CodeUnavailable, "the database lacks %d changes of %s that were answered; try again, or ask for consistency EVENTUAL", missing, name).
			With(txn.DetailConcern, name)
	}
}

// positions returns where the partitions of a Concern are, behind all that was answered.
func (n *Node) positions(ctx context.Context, name string) (positions, error) {
	client := n.runner.client.Load()
	if client == nil {
		return nil, errStarting()
	}
	for {
		v, _, changed := n.moves.look()
		router := registry.NewRouter(v.GetConfig())
		out, err := ask(ctx, client, router, 0, partitionsOf(router, name))
		if txn.CodeOf(err) != txn.CodeAborted {
			return out, err
		}
		select { // the Concern has other partitions now, and this node is about to hear of it
		case <-changed:
		case <-time.After(freshWait):
		case <-ctx.Done():
		}
	}
}

func partitionsOf(router *registry.Router, names ...string) (out []storage.Partition) {
	for _, name := range names {
		for i := range router.Partitions(name) {
			out = append(out, storage.Partition{Concern: name, Generation: router.Names().Generation(name), Partition: i})
		}
	}
	return out
}

// ask asks partitions for their positions, and tells them of a cut.
func ask(ctx context.Context, client *txn.Client, router *registry.Router, cut uint64, partitions []storage.Partition) (positions, error) {
	var mu sync.Mutex
	out := positions{}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(freshAsks)
	for _, p := range partitions {
		g.Go(func() error {
			position, err := client.Position(ctx, router.Names().ProcessTopic(p.Concern), p.Partition, cut)
			if err != nil {
				return fmt.Errorf("positions of %s: %w", p.Concern, err)
			}
			mu.Lock()
			defer mu.Unlock()
			out[p] = position
			return nil
		})
	}
	return out, g.Wait()
}

func (c *freshConcern) has(ids []string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		if !c.known[id] {
			return false
		}
	}
	return true
}

func (c *freshConcern) remember(ids []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		if !c.known[id] {
			c.known[id], c.order = true, append(c.order, id)
		}
	}
	for ; len(c.order) > freshKnown; c.order = c.order[1:] {
		delete(c.known, c.order[0])
	}
}

// shared lets callers share what one of them finds out, if it began after all of them had come.
type shared[T any] struct {
	mu   sync.Mutex
	next *sharedCall[T] // has not begun
	turn chan struct{}
}

type sharedCall[T any] struct {
	done  chan struct{}
	value T
	err   error
}

func (s *shared[T]) do(ctx context.Context, fn func(context.Context) (T, error)) (T, error) {
	for {
		s.mu.Lock()
		if s.turn == nil {
			s.turn = make(chan struct{}, 1)
		}
		c := s.next
		first := c == nil
		if first {
			c = &sharedCall[T]{done: make(chan struct{})}
			s.next = c
		}
		s.mu.Unlock()
		if first {
			s.lead(ctx, c, fn)
			return c.value, c.err
		}
		select {
		case <-c.done:
			if c.err == nil || ctx.Err() != nil {
				return c.value, c.err
			}
			// Whoever asked may have had less time.
		case <-ctx.Done():
			return c.value, txn.Errorf(txn.CodeUnavailable, "the platform has not answered in time: %w", ctx.Err())
		}
	}
}

// lead makes a call once the one before has ended.
func (s *shared[T]) lead(ctx context.Context, c *sharedCall[T], fn func(context.Context) (T, error)) {
	defer close(c.done)
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		c.err = txn.Errorf(txn.CodeUnavailable, "the platform has not answered in time: %w", ctx.Err())
	}
	s.mu.Lock()
	s.next = nil
	s.mu.Unlock()
	if c.err == nil {
		c.value, c.err = fn(ctx)
	}
}

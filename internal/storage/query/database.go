// Package query reads the primary database with a consistency guarantee: read-your-writes or a
// consistent snapshot. See docs/design/lists.md and snapshots.md.
package query

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// catchUpTimeout bounds a read's wait for the database to catch up.
	catchUpTimeout = 10 * time.Second
	// pollInterval is the interval between checks of the database's applied offsets.
	pollInterval = 10 * time.Millisecond
	// knownTxns limits how many IDs of applied transactions are cached per Concern.
	knownTxns = 16_384
	// maxPositionRequests limits concurrent position requests.
	maxPositionRequests = 64
)

type (
	positions      = map[storage.Partition]*rkcyv1.Response // responses to AskPosition
	appliedOffsets = map[storage.Partition]storage.AppliedOffset
)

// Database makes reads wait until the database has applied acknowledged transactions. It is safe
// for concurrent use.
type Database struct {
	// Target is the primary database, or nil if this process has no address for it.
	Target Target
	Log    kafka.Config
	// Client returns the edge's transaction client, or an error while the edge is starting.
	Client func() (*txnclient.Client, error)
	// Published returns the current configuration, and a channel that is closed when it changes.
	Published func() (*rkcyv1.PlatformConfig, <-chan struct{})

	readers readerPool

	mu sync.Mutex
	of map[string]*concernState
}

// Close closes the Kafka connections that snapshots have opened.
func (f *Database) Close() { f.readers.close() }

// Target is a database that can be queried.
type Target interface {
	// AppliedOffsets returns the applied offset of each partition.
	AppliedOffsets(ctx context.Context, partitions []storage.Partition) (map[storage.Partition]storage.AppliedOffset, error)
	// List returns a page of instances from the database's current state.
	List(ctx context.Context, in pg.ListRequest) (*pg.Page, error)
	// Read calls fn in a read-only transaction. If tail is not nil, fn sees a consistent snapshot
	// that includes the changes tail returns.
	Read(ctx context.Context, partitions []storage.Partition, tail pg.Tail, fn func(postgres.Tx) error) error
}

// concernState is the state shared by all reads of a Concern.
type concernState struct {
	positions      shared[positions]
	appliedOffsets shared[appliedOffsets]

	mu sync.Mutex
	// known holds the IDs of transactions that the database is known to have applied, so reads need
	// not wait for them.
	known map[string]bool
	// order lists the same IDs, oldest first. They are evicted in this order.
	order []string
}

func (f *Database) concern(name string) *concernState {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := f.of[name]
	if c == nil {
		c = &concernState{known: map[string]bool{}}
		if f.of == nil {
			f.of = map[string]*concernState{}
		}
		f.of[name] = c
	}
	return c
}

// Await waits until the database has applied the changes that the listed transactions made to the
// named Concern. The transactions must have been acknowledged. If the list is empty, Await waits
// for all acknowledged transactions.
func (f *Database) Await(ctx context.Context, name string, after []string) error {
	c := f.concern(name)
	if failpoint.Off(failpoint.ListSession) || len(after) > 0 && c.has(after) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	want, err := c.positions.do(ctx, func(ctx context.Context) (positions, error) { return f.positions(ctx, name) })
	if err != nil {
		return err
	}
	if err := f.reach(ctx, name, want); err != nil {
		return err
	}
	c.remember(after)
	return nil
}

// reach waits until the database has applied a Concern's changes up to the given positions.
func (f *Database) reach(ctx context.Context, name string, want positions) error {
	c := f.concern(name)
	ask := make([]storage.Partition, 0, len(want))
	for p := range want {
		ask = append(ask, p)
	}
	for {
		have, err := c.appliedOffsets.do(ctx, func(ctx context.Context) (appliedOffsets, error) { return f.Target.AppliedOffsets(ctx, ask) })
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
		case <-time.After(pollInterval):
			continue
		case <-ctx.Done():
		}
		if err != nil && missing == 0 {
			return txn.Errorf(errcode.Unavailable, "the database is not responding: %w", err)
		}
		return txn.Errorf(errcode.Unavailable, "the database has not yet applied %d acknowledged changes of %s; try again, or use consistency EVENTUAL", missing, name).
			With(errdetail.Concern, name)
	}
}

// positions asks the processors how far the database must apply each partition of a Concern in
// order to include all transactions acknowledged so far.
func (f *Database) positions(ctx context.Context, name string) (positions, error) {
	client, err := f.Client()
	if err != nil {
		return nil, err
	}
	for {
		config, changed := f.Published()
		router := topology.NewRouter(config)
		out, err := ask(ctx, client, router, 0, partitionsOf(router, name))
		if txn.CodeOf(err) != errcode.Aborted {
			return out, err
		}
		select { // the Concern was repartitioned; wait for the new configuration
		case <-changed:
		case <-time.After(catchUpTimeout):
		case <-ctx.Done():
		}
	}
}

func partitionsOf(router *topology.Router, names ...string) (out []storage.Partition) {
	for _, name := range names {
		for i := range router.Partitions(name) {
			out = append(out, storage.Partition{Concern: name, Generation: router.Names().Generation(name), Partition: i})
		}
	}
	return out
}

// ask requests the position of each partition from its owner. If cut is not 0, the request also
// starts that read epoch in the partition.
func ask(ctx context.Context, client *txnclient.Client, router *topology.Router, cut uint64, partitions []storage.Partition) (positions, error) {
	var mu sync.Mutex
	out := positions{}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxPositionRequests)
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

func (c *concernState) has(ids []string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		if !c.known[id] {
			return false
		}
	}
	return true
}

func (c *concernState) remember(ids []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		if !c.known[id] {
			c.known[id], c.order = true, append(c.order, id)
		}
	}
	for ; len(c.order) > knownTxns; c.order = c.order[1:] {
		delete(c.known, c.order[0])
	}
}

// shared coalesces concurrent calls. Unlike singleflight, it gives a caller only the result of a
// call that started after the caller arrived, so results are never stale.
type shared[T any] struct {
	mu   sync.Mutex
	next *sharedCall[T] // the call that has not started yet, if any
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
			// Retry, because the caller that ran the shared call may have had an earlier deadline
			// than this one.
		case <-ctx.Done():
			return c.value, txn.Errorf(errcode.Unavailable, "the platform did not respond in time: %w", ctx.Err())
		}
	}
}

// lead runs the call c once the previous call has finished.
func (s *shared[T]) lead(ctx context.Context, c *sharedCall[T], fn func(context.Context) (T, error)) {
	defer close(c.done)
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		c.err = txn.Errorf(errcode.Unavailable, "the platform did not respond in time: %w", ctx.Err())
	}
	s.mu.Lock()
	s.next = nil
	s.mu.Unlock()
	if c.err == nil {
		c.value, c.err = fn(ctx)
	}
}

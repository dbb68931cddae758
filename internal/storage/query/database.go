// Package query reads the primary database after waiting for it to apply acknowledged
// transactions. See docs/design/reads.md#lists.
package query

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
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
)

// positions maps each partition to the sequence number of its last change.
type positions = map[storageapi.Partition]uint64

// Database makes reads wait until the database has applied acknowledged transactions. It is safe
// for concurrent use.
type Database struct {
	// Target is the primary database, or nil if this process has no address for it.
	Target Target
	// Client returns the edge's transaction client, or an error while the edge is starting.
	Client func() (*txnsubmit.Client, error)
	// Published returns the current configuration, and a channel that is closed when it changes.
	Published func() (*rkcyv1.PlatformConfig, <-chan struct{})

	// applied coalesces concurrent reads of the database's position, so that waiting callers share one query.
	applied shared[storageapi.Position]

	mu sync.Mutex
	of map[string]*concernState
}

// Target is a database that can be queried.
type Target interface {
	// Position returns the position of the database.
	Position(ctx context.Context) (storageapi.Position, error)
	// Require makes later reads fail while the database is behind the given cut number.
	Require(cutNumber uint64)
	// List returns a page of instances from the database's current state.
	List(ctx context.Context, in pglist.Request) (*pglist.Page, error)
	// Extent and Matches find the instances for a job.
	Extent(ctx context.Context, concern string, filter pgtype.Condition) (pgtype.Extent, error)
	Matches(ctx context.Context, concern string, filter pgtype.Condition, after, last string) (keys []string, more bool, err error)
	// Selection parses the filter and the sort order of a live list.
	Selection(in pglist.Request) (pgtype.Selection, error)
	// Scan reads a live list from one state of the database, and returns the position of that state.
	Scan(ctx context.Context, in pglist.Request, s pgtype.Selection,
		each func(string, *rkcyv1.Instance, bool) bool) (storageapi.Position, error)
	// Read calls fn in a read-only transaction. If complete is true, it fails if the database has
	// rejected rows.
	Read(ctx context.Context, complete bool, fn func(postgres.Tx) error) error
}

// concernState is the state shared by all reads of a Concern.
type concernState struct {
	positions shared[positions]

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

// Read implements postgres.Reader.
func (f *Database) Read(ctx context.Context, level storage.Consistency, fn func(postgres.Tx) error, concerns ...string) error {
	if f.Target == nil {
		return ErrNoDatabase()
	}
	// A retry may have been authorized by the stored result of its write, which may no longer hold.
	if err := txnctx.RequestOf(ctx).BeginRead(); err != nil {
		return err
	}
	concerns, err := f.awaited(concerns)
	if err != nil {
		return err
	}
	switch level {
	case storage.Eventual:
	case storage.Acknowledged, storage.Snapshot:
		var g errgroup.Group
		for _, name := range concerns {
			g.Go(func() error { return f.Await(ctx, name, nil) })
		}
		if err := g.Wait(); err != nil {
			return err
		}
	default:
		return txn.Errorf(errcode.InvalidArgument, "invalid storage.Consistency value %d", level)
	}
	done, err := budget.BeginQuery(ctx)
	if err != nil {
		return err
	}
	defer done()
	released := txnctx.BeginQuery(ctx)
	defer released()
	return f.Target.Read(ctx, level == storage.Snapshot, fn)
}

// awaited returns the Concerns that a read waits for: the named ones, or all if it names none.
func (f *Database) awaited(named []string) ([]string, error) {
	config, _ := f.Published()
	// A misspelled name would have no partitions, and the read would silently wait for nothing.
	for _, name := range named {
		if _, err := topology.ConcernOf(config, name); err != nil {
			return nil, txn.Errorf(errcode.Internal, "a query cannot wait for Concern %q: %s", name, txn.AsError(err).Message)
		}
	}
	if len(named) > 0 {
		return named, nil
	}
	var all []string
	for _, c := range config.GetConcerns() {
		all = append(all, c.GetName())
	}
	return all, nil
}

// ErrNoDatabase returns the error for a query when there is no Target.
func ErrNoDatabase() error {
	return txn.Errorf(errcode.Unimplemented, "this edge cannot run queries%s",
		staffnote.New("it has no address for the primary storage target; add it to the platform file"))
}

// Await waits until the database has applied the changes that the listed transactions made to the
// named Concern. The transactions must have been acknowledged. If the list is empty, Await waits
// for all acknowledged transactions.
func (f *Database) Await(ctx context.Context, name string, after []string) error {
	c := f.concern(name)
	if failpoint.Off(failpoint.ListSession) || len(after) > 0 && c.has(after) {
		return nil
	}
	timeout := catchUpTimeout
	if deadline, ok := ctx.Deadline(); ok { // end the wait in time to tell the caller its cause
		timeout = min(timeout, txnstate.TimeoutWithin(time.Until(deadline)))
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	want, err := f.Positions(ctx, name)
	if err != nil {
		return err
	}
	if err := f.reach(ctx, name, want); err != nil {
		return err
	}
	c.remember(after)
	return nil
}

// Positions returns the sequence number up to which each partition of a Concern has the changes of all transactions that
// were acknowledged before the call. Concurrent callers share the result, and must not modify it.
func (f *Database) Positions(ctx context.Context, name string) (map[storageapi.Partition]uint64, error) {
	return f.concern(name).positions.do(ctx, func(ctx context.Context) (positions, error) { return f.positions(ctx, name) })
}

// reach waits until the database has applied a Concern's changes up to the given positions.
func (f *Database) reach(ctx context.Context, name string, want positions) error {
	var missing uint64 // as of the last read that has succeeded, because the deadline usually interrupts one
	for {
		have, err := f.applied.do(ctx, f.Target.Position)
		if err == nil {
			missing = 0
			for p, number := range want {
				missing += number - min(number, have.Applied[p].Number)
			}
		}
		if err == nil && missing == 0 {
			f.Target.Require(have.CutNumber) // later reads may skip this wait; make them fail if an older backup is restored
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
		return txn.Errorf(errcode.Unavailable,
			"the database has not yet applied %d acknowledged changes of %s; try again, or use consistency EVENTUAL",
			missing, name).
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
		if c, err := topology.ConcernOf(config, name); err == nil {
			f.Target.Require(topology.BaseCut(c)) // the positions do not count the changes before it
		}
		out, err := ask(ctx, client, topology.NewRouter(config), name)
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

// ask requests the position of each partition of a Concern from its owner.
func ask(ctx context.Context, client *txnsubmit.Client, router *topology.Router, concern string) (positions, error) {
	names := router.Names()
	responses, err := client.Positions(ctx, names.ProcessTopic(concern), router.Partitions(concern))
	if err != nil {
		return nil, fmt.Errorf("positions of %s: %w", concern, err)
	}
	out := positions{}
	for _, r := range responses {
		at := storageapi.Partition{Concern: concern, Generation: names.Generation(concern), Partition: r.GetPartition().GetPartition()}
		out[at] = r.GetChanges()
	}
	return out, nil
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
			id = strings.Clone(id) // it may be part of a large request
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
	lock chan struct{}
}

type sharedCall[T any] struct {
	done  chan struct{}
	value T
	err   error
}

func (s *shared[T]) do(ctx context.Context, fn func(context.Context) (T, error)) (T, error) {
	for {
		s.mu.Lock()
		if s.lock == nil {
			s.lock = make(chan struct{}, 1)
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
			var zero T // the call may still write c.value
			return zero, txn.Errorf(errcode.Unavailable, "the platform did not respond in time: %w", ctx.Err())
		}
	}
}

// lead runs the call c once the previous call has finished.
func (s *shared[T]) lead(ctx context.Context, c *sharedCall[T], fn func(context.Context) (T, error)) {
	defer close(c.done)
	select {
	case s.lock <- struct{}{}:
		defer func() { <-s.lock }()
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

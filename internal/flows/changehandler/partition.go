package changehandler

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// partition is a partition that a worker owns. The worker's goroutine adds changes to it, and each
// instance with pending changes has a goroutine that handles them.
type partition struct {
	w       *Worker
	tp      record.TopicPartition
	started bool
	paused  bool
	fault   string // why the partition cannot be started
	told    kafka.Position

	more, run       context.Context //nolint:containedctx // they last as long as the partition is owned
	endNew, endRuns context.CancelFunc
	running         sync.WaitGroup

	mu sync.Mutex
	cursor
	open   []*change
	bytes  int
	queues map[string][]*change // pending changes by instance key; the first is being handled
}

// change is a change that has been read but not yet handled.
type change struct {
	*rkcyv1.Change
	offset int64
	number uint64 // equal to previous if the record has no sequence number
	before uint64 // sequence number of the preceding change
	came   time.Time
	size   int
	fault  error // set if the record cannot be decoded
	tries  int
	failed string // error of the last call
}

// id returns the ID of the change, or an ID based on its offset if it cannot be decoded.
func (c *change) id() string { return cmp.Or(ID(c.Change), fmt.Sprint("at-", c.offset)) }

func newPartition(w *Worker, tp record.TopicPartition) *partition {
	p := &partition{w: w, tp: tp, paused: true, queues: map[string][]*change{}}
	p.more, p.endNew = context.WithCancel(context.Background())
	p.run, p.endRuns = context.WithCancel(context.Background())
	return p
}

// drain waits for the running calls, and cancels them after limit.
func (p *partition) end(limit time.Duration) {
	defer p.endRuns()
	done := make(chan struct{})
	go func() {
		defer close(done)
		p.running.Wait()
	}()
	cancel := time.AfterFunc(limit, p.endRuns)
	defer cancel.Stop()
	select {
	case <-done:
	case <-time.After(max(limit, 0) + time.Second):
		p.w.cfg.Logger.Warn("a change handler ignores the cancellation of its context; the next owner of the partition will handle the same change concurrently", "group", p.w.cfg.Group, "partition", p.tp.Partition)
	}
}

// begin positions the partition at a committed offset.
func (p *partition) begin(offset int64, at Note) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cursor = newCursor(offset, at)
}

// full reports whether the partition has reached its limit of pending changes.
func (p *partition) full() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.open) >= openMost || p.bytes >= openBytes
}

// add queues the change in a record, unless it is a duplicate or internal.
func (p *partition) take(r record.Record) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := &change{offset: r.Offset, before: p.number, came: r.Time, size: len(r.Value)}
	if !p.cursor.take(&r) {
		return
	}
	c.number = p.number
	// Copy the value: a change may stay pending for long, and would retain its whole aggregated
	// record.
	if c.Change, c.fault = wire.Change(bytes.Clone(r.Value)); c.fault != nil {
		c.Change = &rkcyv1.Change{Key: string(r.Key)}
	} else if len(c.GetTxnId()) == 0 {
		return // idempotency records, or a parent's copy of its children
	}
	p.open, p.bytes = append(p.open, c), p.bytes+c.size
	key := c.GetKey()
	p.queues[key] = append(p.queues[key], c)
	if len(p.queues[key]) == 1 {
		p.running.Go(func() { p.work(c) })
	}
}

// work handles a change, and then the changes that are queued for the same instance.
func (p *partition) work(c *change) {
	for c != nil && p.deal(c) {
		p.w.dealt.Add(1)
		p.mu.Lock()
		p.open, p.bytes = slices.DeleteFunc(p.open, func(o *change) bool { return o == c }), p.bytes-c.size
		queue := p.queues[c.GetKey()][1:]
		if p.queues[c.GetKey()] = queue; len(queue) > 0 {
			c = queue[0]
		} else {
			delete(p.queues, c.GetKey())
			c = nil
		}
		p.mu.Unlock()
	}
}

// handle calls the handler until it succeeds or an operator skips the change. It returns false if
// the partition stops first.
func (p *partition) deal(c *change) bool {
	for pause := retryFirst; ; pause = min(2*pause, retryMost) {
		select {
		case p.w.calls <- struct{}{}:
		case <-p.more.Done():
			return false
		}
		err := p.more.Err()
		if err == nil {
			err = p.call(c)
		}
		<-p.w.calls
		switch {
		case err == nil:
			return true
		case p.more.Err() != nil:
			return false
		}
		if p.w.cfg.Skip(c.id()) {
			p.w.cfg.Logger.Warn("a change handler skipped a change at an operator's request", "group", p.w.cfg.Group, "key", c.GetKey(), "change", c.id(), "error", err)
			return true
		}
		p.mu.Lock()
		changed := c.failed != err.Error()
		c.failed, c.tries = err.Error(), c.tries+1
		p.mu.Unlock()
		if changed {
			p.w.cfg.Logger.Warn("a change handler failed; retrying", "group", p.w.cfg.Group, "key", c.GetKey(), "partition", p.tp.Partition, "offset", c.offset, "error", err)
		}
		select {
		case <-time.After(pause/2 + rand.N(pause)): //nolint:gosec // jitter
		case <-p.more.Done():
			return false
		}
	}
}

// call calls the handler once, and converts a panic to an error.
func (p *partition) call(c *change) (err error) {
	if c.fault != nil {
		return c.fault
	}
	defer func() {
		if r := recover(); r != nil {
			p.w.cfg.Logger.Error("a change handler panicked", "group", p.w.cfg.Group, "key", c.GetKey(), "panic", fmt.Sprint(r), "stack", string(debug.Stack()))
			err = fmt.Errorf("panic: %v", r)
		}
	}()
	ctx, cancel := context.WithTimeoutCause(p.run, callTimeout, fmt.Errorf("the handler timed out after %v", callTimeout))
	defer cancel()
	if err = p.w.cfg.Do(ctx, c.Change); err != nil && ctx.Err() != nil {
		err = errors.Join(context.Cause(ctx), err)
	}
	return err
}

// position returns the position to commit. ok is false until the partition has started and has
// reread everything that the previous owner read.
func (p *partition) position() (at kafka.Position, ok bool) {
	offset, note, _ := p.look()
	return kafka.Position{Offset: offset, Metadata: note.String()}, p.started && p.read >= p.until
}

// snapshot returns the offset of the first pending change, the metadata to commit with it, and that
// change's log time.
func (p *partition) look() (offset int64, n Note, oldest time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.started {
		return 0, Note{Error: p.fault}, oldest
	}
	offset, n = p.read, Note{Number: p.number}
	for i, c := range p.open {
		if i == 0 {
			offset, n.Number, n.Next, oldest = c.offset, c.before, p.read, c.came
		}
		n.add(c.number)
		if c.failed == "" {
			continue
		}
		if n.Failing++; n.Failing == 1 {
			n.Key, n.Error, n.ID = c.GetKey(), c.failed, c.id()
		}
	}
	return offset, n, oldest
}

// cursor is the read position in a partition. It filters out duplicates and changes that were
// already handled.
type cursor struct {
	order  record.Sequence
	read   int64  // offset of the next record
	number uint64 // sequence number of the last change that was read
	// The previous owner read up to the offset until, and handled every change except those whose
	// sequence numbers are in remaining.
	until int64
	left  map[uint64]bool
	// highest is the highest sequence number seen. If it is greater than sequence, a change is
	// missing.
	highest uint64
}

// gap describes the change that the cursor is waiting for, or returns "" if none is missing.
func (c *cursor) gap(tp record.TopicPartition) string {
	if c.highest <= c.number {
		return ""
	}
	return fmt.Sprintf("%s[%d] lacks change number %d, although later changes have arrived", tp.Topic, tp.Partition, c.number+1)
}

func newCursor(offset int64, at Note) cursor {
	c := cursor{read: offset, number: at.Number, until: at.Next, left: map[uint64]bool{}}
	c.order.Begin(at.Number)
	for _, n := range at.numbers() {
		c.left[n] = true
	}
	return c
}

// advance moves past a record, and reports whether it must be handled.
func (c *cursor) take(r *record.Record) bool {
	if r.Offset < c.read {
		return false
	}
	c.read, c.highest = r.Next(), max(c.highest, r.Sequence)
	if !c.order.Take(r) {
		return false
	}
	if r.Sequence != 0 {
		c.number = r.Sequence
	}
	// A record that a repartition copied was already handled in the previous generation.
	copied := slices.ContainsFunc(r.Headers, func(h record.Header) bool { return h.Key == record.Again })
	return !copied && (r.Offset >= c.until || c.left[c.number])
}

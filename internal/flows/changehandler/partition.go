package changehandler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// partition is a partition that a worker owns. The worker's goroutine adds changes to it, and each
// instance with pending changes has a goroutine that handles them.
type partition struct {
	w         *Worker
	tp        logrecord.TopicPartition
	started   bool
	paused    bool
	startErr  string // why the partition cannot be started
	committed kafka.Position

	loopCtx, callCtx       context.Context //nolint:containedctx // both contexts last as long as the partition is owned
	stopLoops, cancelCalls context.CancelFunc
	running                sync.WaitGroup

	mu sync.Mutex
	cursor
	pending []*change
	bytes   int
	queues  map[string][]*change // pending changes by instance key; the first is being handled
}

// change is a change that has been read but not yet handled.
type change struct {
	*rkcyv1.Change
	offset    int64
	sequence  uint64 // equal to previous if the record has no sequence number
	previous  uint64 // sequence number of the preceding change
	timestamp time.Time
	size      int
	decodeErr error // set if the record cannot be decoded
	tries     int
	lastErr   string // error of the last call
}

// id returns the ID of the change, or an ID based on its offset if it cannot be decoded.
func (c *change) id() string { return cmp.Or(txnstate.ChangeID(c.Change), fmt.Sprint("at-", c.offset)) }

func newPartition(w *Worker, tp logrecord.TopicPartition) *partition {
	p := &partition{w: w, tp: tp, paused: true, queues: map[string][]*change{}}
	p.loopCtx, p.stopLoops = context.WithCancel(context.Background())
	p.callCtx, p.cancelCalls = context.WithCancel(context.Background())
	return p
}

// drain waits for the running calls, and cancels them after limit.
func (p *partition) drain(limit time.Duration) {
	defer p.cancelCalls()
	done := make(chan struct{})
	go func() {
		defer close(done)
		p.running.Wait()
	}()
	cancel := time.AfterFunc(limit, p.cancelCalls)
	defer cancel.Stop()
	select {
	case <-done:
	case <-time.After(max(limit, 0) + time.Second):
		p.w.cfg.Logger.Warn("a change handler ignores the cancellation of its context; the next owner of the "+
			"partition will handle the same change concurrently", "group", p.w.cfg.Group, "partition", p.tp.Partition)
	}
}

// begin sets the partition's read position to a committed offset and its metadata.
func (p *partition) begin(offset int64, at Metadata) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cursor = newCursor(offset, at)
}

// full reports whether the partition has reached its limit of pending changes.
func (p *partition) full() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.pending) >= maxPending || p.bytes >= maxPendingBytes
}

// add queues the change in a record, unless it is a duplicate or internal.
func (p *partition) add(r logrecord.Record) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := &change{offset: r.Offset, previous: p.sequence, timestamp: r.Time, size: len(r.Value)}
	if !p.advance(&r) {
		return
	}
	c.sequence = p.sequence
	c.Change, c.decodeErr = logrecord.DecodeChange(r.Value)
	if c.decodeErr != nil {
		c.Change = &rkcyv1.Change{Key: string(r.Key)}
	} else if c.GetKey() == "" {
		return // an internal record: outcomes, or a pending transaction
	}
	p.pending, p.bytes = append(p.pending, c), p.bytes+c.size
	key := c.GetKey()
	p.queues[key] = append(p.queues[key], c)
	// Otherwise the instance has a goroutine already, which keeps its changes in order.
	if len(p.queues[key]) == 1 {
		p.running.Go(func() { p.work(c) })
	}
}

// work handles a change, and then the changes that are queued for the same instance.
func (p *partition) work(c *change) {
	for c != nil && p.handle(c) {
		p.w.handled.Add(1)
		p.mu.Lock()
		p.pending, p.bytes = slices.DeleteFunc(p.pending, func(o *change) bool { return o == c }), p.bytes-c.size
		queue := p.queues[c.GetKey()][1:]
		p.queues[c.GetKey()] = queue
		if len(queue) > 0 {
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
func (p *partition) handle(c *change) bool {
	backoff := supervise.Backoff{Min: minBackoff, Max: maxBackoff}
	for {
		select {
		case p.w.calls <- struct{}{}:
		case <-p.loopCtx.Done():
			return false
		}
		// The select may have taken a permit although the partition has stopped.
		err := p.loopCtx.Err()
		if err == nil {
			err = p.call(c)
		}
		<-p.w.calls
		switch {
		case err == nil:
			return true
		case p.loopCtx.Err() != nil:
			return false
		}
		if p.w.cfg.Skip(c.id()) {
			p.w.cfg.Logger.Warn("a change handler skipped a change at an operator's request", "group", p.w.cfg.Group,
				"key", c.GetKey(), "change", c.id(), "error", err)
			return true
		}
		p.mu.Lock()
		changed := c.lastErr != err.Error()
		c.lastErr, c.tries = err.Error(), c.tries+1
		p.mu.Unlock()
		if changed {
			p.w.cfg.Logger.Warn("a change handler failed; retrying", "group", p.w.cfg.Group, "key", c.GetKey(),
				"partition", p.tp.Partition, "offset", c.offset, "error", err)
		}
		pause := backoff.Next()
		if supervise.Sleep(p.loopCtx, pause/2+rand.N(pause)) != nil { //nolint:gosec // jitter needs no secure randomness
			return false
		}
	}
}

// call calls the handler once, and converts a panic to an error.
func (p *partition) call(c *change) (err error) {
	if c.decodeErr != nil {
		return c.decodeErr
	}
	defer func() {
		if r := recover(); r != nil {
			p.w.cfg.Logger.Error("a change handler panicked", "group", p.w.cfg.Group, "key", c.GetKey(),
				"panic", fmt.Sprint(r), "stack", string(debug.Stack()))
			err = fmt.Errorf("panic: %v", r)
		}
	}()
	ctx, cancel := context.WithTimeoutCause(p.callCtx, callTimeout, fmt.Errorf("the handler timed out after %v", callTimeout))
	defer cancel()
	if err = p.w.cfg.Do(ctx, c.Change); err != nil && ctx.Err() != nil {
		err = errors.Join(context.Cause(ctx), err)
	}
	return err
}

// position returns the position to commit. ok is false until the partition has started and has
// reread everything that the previous owner read.
func (p *partition) position() (at kafka.Position, ok bool) {
	offset, metadata, _ := p.snapshot()
	return kafka.Position{Offset: offset, Metadata: metadata.String()}, p.started && p.read >= p.until
}

// snapshot returns the offset of the first pending change, the metadata to commit with it, and that
// change's log time.
func (p *partition) snapshot() (offset int64, n Metadata, oldest time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.started {
		return 0, Metadata{Error: p.startErr}, oldest
	}
	offset, n = p.read, Metadata{Sequence: p.sequence}
	for i, c := range p.pending {
		// The next owner reads again from the first pending change. Later ones may have been handled, so the metadata
		// lists those that have not.
		if i == 0 {
			offset, n.Sequence, n.Next, oldest = c.offset, c.previous, p.read, c.timestamp
		}
		n.add(c.sequence)
		if c.lastErr == "" {
			continue
		}
		n.Failing++
		if n.Failing == 1 {
			n.Key, n.Error, n.ID = c.GetKey(), c.lastErr, c.id()
		}
	}
	return offset, n, oldest
}

// cursor is the read position in a partition. It filters out duplicates and changes that were
// already handled.
type cursor struct {
	order    logrecord.Sequence
	read     int64  // offset of the next record
	sequence uint64 // sequence number of the last change that was read
	// These two fields describe the previous owner's progress. The first is the offset up to which
	// it had read. The second holds the sequence numbers of the changes before that offset that it
	// had not handled.
	until     int64
	remaining map[uint64]bool
	// highest is the highest sequence number seen. If it exceeds c.sequence, an earlier change has
	// not arrived yet.
	highest uint64
}

// gap describes the change that the cursor is waiting for, or returns "" if none is missing.
func (c *cursor) gap(tp logrecord.TopicPartition) string {
	if c.highest <= c.sequence {
		return ""
	}
	return fmt.Sprintf("%s[%d] lacks change number %d, although later changes have arrived", tp.Topic, tp.Partition, c.sequence+1)
}

func newCursor(offset int64, at Metadata) cursor {
	c := cursor{read: offset, sequence: at.Sequence, until: at.Next, remaining: map[uint64]bool{}}
	c.order.Begin(at.Sequence)
	for _, n := range at.sequences() {
		c.remaining[n] = true
	}
	return c
}

// advance moves past a record, and reports whether it must be handled.
func (c *cursor) advance(r *logrecord.Record) bool {
	if r.Offset < c.read {
		return false
	}
	c.read, c.highest = r.Next(), max(c.highest, r.Sequence)
	if !c.order.Take(r) {
		return false
	}
	if r.Sequence != 0 {
		c.sequence = r.Sequence
	}
	// Skip the copies that a repartition made; the originals were handled in the previous
	// generation.
	return !r.IsCopy() && (r.Offset >= c.until || c.remaining[c.sequence])
}

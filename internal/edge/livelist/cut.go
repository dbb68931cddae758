package livelist

import (
	"context"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxWaiting limits the bytes of the changes that wait for their cut.
const maxWaiting = 64 << 20

// cut identifies the latest complete cut according to the reports before an offset of the cut topic, by that offset.
// Unlike a cut number, it also distinguishes the states before and after an operator has resolved a lock.
type cut int64

// cutter groups the changes of one generation of a Concern into cuts, as a storage worker does for all Concerns. See
// docs/design/storage.md#cuts.
type cutter struct {
	concern   *rkcyv1.ConcernConfig
	frontier  *consistentcut.Frontier
	collector *consistentcut.Collector
	// last is the last cut that has been applied, and next is the one being collected. They are equal if there is none.
	last, next cut
	// applied has the position up to which the applied cuts include all changes of a partition.
	applied map[storageapi.Partition]storageapi.AppliedOffset
	// cutNumber is that of the last applied cut, and nextNumber that of next. Many reports leave them as they are.
	cutNumber, nextNumber uint64
	// held is the time since which changes have waited while cutNumber has stood still, or zero.
	held time.Time
}

// newCutter returns a cutter that begins at the position of a database.
func newCutter(concern *rkcyv1.ConcernConfig, at storageapi.Position) (*cutter, error) {
	f, err := consistentcut.Decode(at.Frontier)
	if err != nil {
		return nil, err
	}
	c := &cutter{
		concern: concern, frontier: f, collector: consistentcut.NewCollector(at, maxWaiting), last: cut(f.Next()), next: cut(f.Next()),
		applied: map[storageapi.Partition]storageapi.AppliedOffset{}, cutNumber: f.CutNumber(), nextNumber: f.CutNumber(),
	}
	maps.Copy(c.applied, at.Applied)
	_, err = c.check() // the database may know of a later generation
	return c, err
}

func (c *cutter) partition(p int32) storageapi.Partition {
	return storageapi.Partition{Concern: c.concern.GetName(), Generation: c.concern.GetGeneration(), Partition: p}
}

func (c *cutter) addReport(r *logrecord.Record) error { return c.frontier.Add(r.Value) }

func (c *cutter) addChange(r *logrecord.Record) error {
	_, err := c.collector.Add(c.partition(r.Partition), r)
	return err
}

// advance calls apply with each cut that has become complete, and the last change of each instance in it. It skips
// to the latest report, so an overloaded edge skips states instead of falling behind.
func (c *cutter) advance(apply func(cut, []*rkcyv1.Change) error) error {
	defer c.noteHeld(c.cutNumber)
	for {
		missing, err := c.check()
		if missing || err != nil {
			return err
		}
		if c.next > c.last && c.collector.Tear() == nil { // a torn cut is extended until it is whole
			if err := apply(c.next, c.finish()); err != nil {
				return err
			}
			c.last = c.next
			c.cutNumber = c.nextNumber
		}
		if c.next == cut(c.frontier.Next()) {
			return nil
		}
		c.next = cut(c.frontier.Next())
		c.nextNumber = c.frontier.CutNumber()
		c.collector.Begin(c.frontier)
	}
}

// noteHeld updates held after a call of advance, which began at the given cut number.
func (c *cutter) noteHeld(before uint64) {
	switch waiting := c.next > c.last || c.collector.Bytes() > 0; {
	case !waiting:
		c.held = time.Time{}
	case c.held.IsZero(), c.cutNumber > before: // a busy Concern always has changes that wait for the next cut
		c.held = time.Now()
	}
}

// includes reports whether the applied cuts have all changes up to the given sequence numbers.
func (c *cutter) includes(numbers map[storageapi.Partition]uint64) bool {
	for p, number := range numbers {
		if c.applied[p].Number < number {
			return false
		}
	}
	return true
}

// check reports whether changes of the next cut have yet to arrive.
func (c *cutter) check() (missing bool, err error) {
	if c.collector.Overflowed() || c.collector.Bytes() > maxWaiting {
		return false, fmt.Errorf("more than %d MiB of changes wait for their transactions to be complete", maxWaiting>>20)
	}
	for p := range c.frontier.Changes() {
		if p.Concern == c.concern.GetName() && p.Generation > c.concern.GetGeneration() {
			return false, changefeed.ErrMoved
		}
	}
	for _, p := range c.collector.Missing() {
		// The reports cover all Concerns, but only this one's changes are read.
		missing = missing || p == c.partition(p.Partition)
	}
	return missing, c.collector.Err()
}

func (c *cutter) finish() (changes []*rkcyv1.Change) {
	batches, applied := c.collector.Finish()
	maps.Copy(c.applied, applied)
	for _, b := range batches {
		for _, change := range b.Changes {
			if change.GetKey() != "" { // internal records have no key
				changes = append(changes, change)
			}
		}
	}
	return changes
}

// lookup finds the end of the cut topic. Concurrent callers share a request that began after their calls.
type lookup struct {
	// begun counts the requests.
	begun atomic.Uint64
	// lock guards the fields below. end is the result of the request with the given number.
	lock   chan struct{}
	number uint64
	end    cut
}

func (l *lookup) get(ctx context.Context, reports *changefeed.Feed) (cut, error) {
	before := l.begun.Load()
	select {
	case l.lock <- struct{}{}:
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
	defer func() { <-l.lock }()
	// That request began after this call. The result of an earlier one could lack a report that the caller has seen.
	if l.number > before {
		return l.end, nil
	}
	number := l.begun.Add(1)
	ends, err := reports.End(ctx)
	if err != nil {
		return 0, err
	}
	for _, end := range ends { // there is one partition
		l.number, l.end = number, cut(end)
	}
	return l.end, nil
}

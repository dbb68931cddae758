package live

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// loadBatch is the maximum number of lists that share one wait for the log.
	loadBatch = 32
	// loadQueries limits a tracker's concurrent queries, because a processor's loads may use the same connections.
	loadQueries = 2
	// maxScanned limits the rows that are read for one list, including those that a custom rule hides.
	maxScanned = 10 * maxRows
)

// snapshot is a list as the database has it.
type snapshot struct {
	list *list
	rows []*row
	at   storage.Position
	err  error
}

// load starts or fails the given list, and others that are waiting.
func (t *tracker) load(first *list) {
	batch := []*snapshot{{list: first}}
	for more := true; more && len(batch) < loadBatch; {
		select {
		case l := <-t.waiting:
			batch = append(batch, &snapshot{list: l})
		default:
			more = false
		}
	}
	ctx, cancel := context.WithTimeout(t.ctx, loadTimeout)
	defer cancel()
	var queries errgroup.Group
	queries.SetLimit(loadQueries)
	for _, s := range batch {
		queries.Go(func() error {
			s.err = t.query(ctx, s)
			return nil
		})
	}
	_ = queries.Wait() // each snapshot has its own error
	err := t.catchUp(batch)
	for _, s := range batch {
		if s.err == nil {
			s.err = err
		}
		t.start(s)
	}
}

// query reads a snapshot from the database.
func (t *tracker) query(ctx context.Context, s *snapshot) (err error) {
	l, scanned, size := s.list, 0, 0
	tooLarge := func() bool { return scanned > maxScanned || len(s.rows) > maxRows || size > maxBytes }
	s.at, err = t.hub.cfg.Database.ListAll(ctx, t.concern.GetName(), l.filter, t.hub.cfg.Rules, l.caller, func(key string, instance *rkcyv1.Instance) error {
		r, err := t.decode(key, instance)
		if err != nil {
			return err
		}
		if l.includes(r) {
			s.rows, size = append(s.rows, r), size+r.size
		}
		if scanned++; tooLarge() {
			return errTooLarge()
		}
		return nil
	})
	if tooLarge() { // the database may have wrapped the error
		return errTooLarge()
	}
	return err
}

// catchUp waits until the tracker has passed every record that was in the log when the call began. It has then read
// all changes that the given snapshots contain, or that another edge has sent.
func (t *tracker) catchUp(batch []*snapshot) error {
	ctx, cancel := context.WithTimeout(t.ctx, loadTimeout)
	defer cancel()
	ends, err := t.feed.End(ctx)
	if err == nil {
		for _, s := range batch {
			applied := t.applied(s.at)
			for tp, end := range ends {
				ends[tp] = max(end, applied[tp.Partition].Next) // a deposed leader can report a stale end offset
			}
		}
		err = t.await(ctx, ends)
	}
	if err != nil {
		return txn.Errorf(errcode.Unavailable, "cannot read the recent changes of %s; try again: %w", t.concern.GetName(), err)
	}
	return nil
}

// await waits until the tracker has reached the given offsets. If ctx ends before a partition has advanced at all, it
// ends the tracker. The missing records may have been deleted, which the feed would learn only from a later record.
func (t *tracker) await(ctx context.Context, ends txnlog.Offsets) error {
	before := t.lagging(ends)
	for len(t.lagging(ends)) > 0 {
		select {
		case <-t.progress:
		case <-ctx.Done():
			for tp, next := range t.lagging(ends) {
				if next == before[tp] {
					t.end(txn.Errorf(errcode.Unavailable, "cannot read record %d of partition %d of the changes of %s; resume the list", next, tp.Partition, t.concern.GetName()))
				}
			}
			return context.Cause(ctx)
		}
	}
	return nil
}

// lagging returns the tracker's offsets in the partitions in which it has not reached the given ones.
func (t *tracker) lagging(ends txnlog.Offsets) txnlog.Offsets {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := txnlog.Offsets{}
	for tp, end := range ends {
		if next := t.cursors[tp.Partition].next; next < end {
			out[tp] = next
		}
	}
	return out
}

// start combines a snapshot with the tail, and adds its list to the index.
func (t *tracker) start(s *snapshot) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.err == nil {
		s.err = t.check(s.at)
	}
	if s.err != nil {
		t.index.end(s.list, s.err)
		return
	}
	rows := slices.DeleteFunc(s.rows, func(r *row) bool { return t.tail.has(r.key) })
	for _, c := range t.tail.changes {
		if s.list.includes(c.row) {
			rows = append(rows, c.row)
		}
	}
	t.index.add(s.list, rows)
}

// check returns an error unless a database at the given position and the tail together have every change. mu must be
// held.
func (t *tracker) check(at storage.Position) error {
	for p := range at.Applied {
		if p.Concern == t.concern.GetName() && p.Generation > t.concern.GetGeneration() {
			return t.errFollow(changefeed.ErrMoved)
		}
	}
	// The topic begins with only those changes of earlier generations that the database lacked at the switch.
	beforeSwitch := slices.ContainsFunc(t.concern.GetRetired(), func(g *rkcyv1.RetiredGeneration) bool { return at.CutNumber < g.GetCutNumber() })
	if beforeSwitch || !t.tail.continues(t.applied(at)) {
		return txn.Errorf(errcode.Unavailable, "the database is too far behind the log to start a live list of %s; try again, and run \"status\" if this persists", t.concern.GetName())
	}
	return nil
}

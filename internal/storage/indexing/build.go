package indexing

import (
	"context"
	"math"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// batchSize is the number of entries that one transaction corrects. A build runs one transaction at a time.
	// A smaller one costs more for its commits and loads, and a larger one makes other transactions wait too long.
	batchSize = 500
	// pacedBatchSize replaces batchSize if an operator has limited the rate, to disturb other transactions less.
	pacedBatchSize   = 100
	progressInterval = 2 * time.Second
	// reportDelay is enough time for the workers to report a build's last changes. If it is not, a pass is wasted.
	reportDelay = 300 * time.Millisecond
	// maxFutilePasses is the number of passes without progress after which a build fails.
	maxFutilePasses = 5
)

// violation is the error for a row that the index cannot hold.
type violation struct{ error }

func (v violation) Unwrap() error { return v.error }

// Progress is the progress of an index's backfill, or of the current stage of its build.
type Progress struct {
	Building        bool
	Done, Remaining int64
}

// ProgressOf returns the progress of an index, given its mark in the primary target.
func ProgressOf(x *rkcyv1.IndexState, mark storageapi.IndexMark) Progress {
	if x.GetPhase() == rkcyv1.IndexState_PHASE_ACTIVE && !mark.Filled() {
		return Progress{Building: true, Done: mark.Done, Remaining: max(mark.Total-mark.Done, 0)}
	}
	return Progress{Building: isBuilding(x), Done: x.GetDone(), Remaining: max(x.GetTotal()-x.GetDone(), 0)}
}

// builder makes one attempt to build an index.
type builder struct {
	*driver
	index  *rkcyv1.IndexState
	runner txn.Runner
	// published is when the progress was last published.
	published time.Time
}

// build corrects an index until a snapshot of the database shows no difference, and returns that snapshot's cut number.
// Every change after it maintains the index, so it then stays complete.
//
// The differences wait in the database. No snapshot is therefore open while they are corrected, however slowly, and the
// next builder continues with the remaining ones.
func (d *driver) build(ctx context.Context, x *rkcyv1.IndexState) (cutNumber uint64, _ error) {
	select {
	case d.semaphore <- struct{}{}:
		defer func() { <-d.semaphore }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	runner, err := d.Connect(ctx)
	if err != nil {
		return 0, err
	}
	b := &builder{driver: d, index: x, runner: runner}
	left, err := pg.CountDifferences(ctx, d.Target, x.GetName())
	if err == nil && left > 0 { // an earlier builder was interrupted
		x.Total = max(x.GetTotal(), left)
		x.Done = x.GetTotal() - left
		err = b.correctAll(ctx)
	}
	if err != nil {
		return 0, err
	}
	untouched := left == 0 && x.GetPhase() == rkcyv1.IndexState_PHASE_BUILDING // a rebuild has its entries already
	for fewest, futile := int64(math.MaxInt64), 0; futile < maxFutilePasses; {
		c, err := b.compare(ctx, untouched)
		untouched = false
		if err == nil && c.Differences > 0 {
			err = b.correctAll(ctx)
		}
		switch {
		case err != nil:
			return 0, err
		case c.Violation != nil:
			return 0, violation{c.Violation}
		case c.Differences == 0:
			return c.CutNumber, nil
		case c.Differences >= fewest: // corrections follow the processors' instances, so they cannot match a row that was edited
			futile++
		}
		fewest = min(fewest, c.Differences)
	}
	return 0, txn.Errorf(errcode.FailedPrecondition,
		"rows of %s differ from the instances that the processors have; \"db verify %[1]s\" finds them", x.GetOf())
}

// compare compares the index with the rows once, and saves the differences. differs says that some are expected.
func (b *builder) compare(ctx context.Context, differs bool) (*pg.Comparison, error) {
	x := b.index
	at, err := b.awaitDatabase(ctx, x)
	if err != nil {
		return nil, err
	}
	c := &pg.Comparison{Index: x.GetName(), From: at, Save: true, Differs: differs, Progress: func(rows int64) {
		x.Done, x.Total = rows, 0
		b.publish(ctx)
	}}
	if err := c.Run(ctx, b.Target); err != nil {
		return nil, err
	}
	if c.Violation == nil {
		x.Failure = ""
	}
	x.Done, x.Total = 0, c.Differences
	return c, nil
}

// correctAll corrects the saved differences, at the pace that the operator allows.
func (b *builder) correctAll(ctx context.Context) error {
	x := b.index
	b.published = time.Time{}
	for {
		some, err := pg.TakeDifferences(ctx, b.Target, x.GetName())
		if err != nil {
			return err
		}
		if len(some) == 0 {
			return supervise.Sleep(ctx, reportDelay)
		}
		for len(some) > 0 {
			rate, size := b.State().Index(x.GetName()).GetPace().GetRate(), batchSize
			if rate > 0 {
				size = pacedBatchSize
			}
			batch := some[:min(size, len(some))]
			some = some[len(batch):]
			b.publish(ctx)
			began := time.Now()
			if err := correct(ctx, b.runner, x, batch); err != nil {
				return err
			}
			x.Done += int64(len(batch))
			if rate > 0 {
				share := time.Duration(len(batch)) * time.Second / time.Duration(rate)
				_ = supervise.Sleep(ctx, share-time.Since(began)) // the next call fails if ctx has ended
			}
		}
	}
}

// publish publishes the progress, unless it has done so recently.
func (b *builder) publish(ctx context.Context) {
	if time.Since(b.published) >= progressInterval {
		b.published = time.Now()
		_ = registry.SetIndex(ctx, b.Log, b.Names, b.index) // the progress is only informational
	}
}

// awaitDatabase returns a position of the database that includes every change that has not maintained the index.
func (d *driver) awaitDatabase(ctx context.Context, x *rkcyv1.IndexState) (at storageapi.Position, _ error) {
	f, err := d.awaitPhase(ctx, x)
	if err != nil {
		return at, err
	}
	for err == nil {
		if at, err = d.Target.Position(ctx); err != nil {
			break
		}
		complete := true
		for p, number := range f.Changes() {
			complete = complete && (p.Concern != x.GetOf() && p.Concern != x.GetName() || at.Applied[p].Number >= number)
		}
		if complete {
			break
		}
		err = supervise.Sleep(ctx, pollInterval)
	}
	return at, err
}

// correct runs a transaction that corrects the given entries. If it fails, it is divided, because it may be too large
// or too contended.
func correct(ctx context.Context, runner txn.Runner, x *rkcyv1.IndexState, batch []pg.Difference) error {
	steps := make([]txn.Step, len(batch))
	for i, e := range batch {
		steps[i] = txn.Step{
			Concern: x.GetOf(), Key: e.Key, Command: txnstate.CommandReindex, Access: rkcyv1.Access_ACCESS_WRITE,
			Payload: &rkcyv1.Reindex{Index: x.GetName(), Value: e.Value, Order: e.Order},
		}
	}
	named := txnctx.WithRequest(ctx, "BuildIndex", "") // for the history
	_, err := txn.Do(named, runner, txnfunc.List(steps...))
	switch half := len(batch) / 2; {
	case err == nil:
		return nil
	case half > 0 && ctx.Err() == nil:
		if err := correct(ctx, runner, x, batch[:half]); err != nil {
			return err
		}
		return correct(ctx, runner, x, batch[half:])
	case txn.CodeOf(err) == errcode.AlreadyExists: // a duplicate is newer than the snapshot, so the next pass names it
		return nil
	case txn.CodeOf(err) == errcode.ResourceExhausted: // the processor sheds load
		return txn.Errorf(errcode.Unavailable, "%w", err)
	}
	return err
}

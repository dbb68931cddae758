package indexing

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/function"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// batchSize is the number of entries that one transaction corrects. A build runs one transaction at a time.
	batchSize        = 100
	progressInterval = 2 * time.Second
	// reportDelay is enough time for the workers to report a build's last changes. If it is not, a pass is wasted.
	reportDelay = 300 * time.Millisecond
	// maxFutilePasses is the number of passes without progress after which a build fails.
	maxFutilePasses = 5
)

// build corrects an index until a snapshot of the database shows no difference. Every change after that snapshot
// maintains the index, so it then stays complete.
func (d *driver) build(ctx context.Context, x *rkcyv1.IndexState) error {
	select {
	case d.turn <- struct{}{}:
		defer func() { <-d.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	runner, err := d.Connect(ctx)
	if err != nil {
		return err
	}
	for fewest, futile := int64(math.MaxInt64), 0; futile < maxFutilePasses; {
		found, err := d.pass(ctx, x, runner)
		if err != nil || found == 0 {
			return err
		}
		if found >= fewest {
			futile++
		}
		fewest = min(fewest, found)
		if err := supervise.Sleep(ctx, reportDelay); err != nil {
			return err
		}
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"rows of %s differ from the instances that the processors have; \"db verify %[1]s\" finds them", x.GetOf())
}

// pass compares the index with the rows once, corrects the differences, and returns their number.
func (d *driver) pass(ctx context.Context, x *rkcyv1.IndexState, runner txn.Runner) (found int64, _ error) {
	at, err := d.awaitDatabase(ctx, x)
	if err != nil {
		return 0, err
	}
	var published time.Time
	err = pg.CompareIndex(ctx, d.Target, x.GetName(), at, func(total int64, some []pg.Difference) error {
		if !some[len(some)-1].Stale { // the index can hold all rows
			x.Failure = ""
		}
		x.Done, x.Total = found, total
		if time.Since(published) >= progressInterval {
			published = time.Now()
			_ = registry.SetIndex(ctx, d.Log, d.Names, x) // the progress is only informational
		}
		found += int64(len(some))
		for batch := range slices.Chunk(some, batchSize) {
			if err := correct(ctx, runner, x, batch); err != nil {
				return err
			}
		}
		return nil
	})
	return found, err
}

// awaitDatabase returns a position of the database that includes every change that has not maintained the index.
func (d *driver) awaitDatabase(ctx context.Context, x *rkcyv1.IndexState) (at sink.Position, _ error) {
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
			Concern: x.GetOf(), Key: e.Key, Command: protocol.CommandReindex, Access: rkcyv1.Access_ACCESS_WRITE,
			Payload: &rkcyv1.Reindex{Index: x.GetName(), Value: e.Value, Order: e.Order},
		}
	}
	named := txnctx.WithRequest(ctx, "BuildIndex", "") // for the history
	_, err := txn.Do(named, runner, function.List(steps...))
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

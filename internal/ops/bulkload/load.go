package bulkload

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// A batch ends at batchRows or batchBytes. Its transaction also carries a copy of each instance as a result.
	batchRows  = 500
	batchBytes = 256 << 10
	// batchesPerAwait is the number of batches after which a load waits for the database. Like a job, it must not fill
	// the processors' memory with unflushed changes, which would reject the writes of users.
	batchesPerAwait = 20
	// maxFailures is the number of bad rows at which a load gives up.
	maxFailures = 100
)

// Counts says what has become of the rows so far.
type Counts struct {
	// Created is the number of instances that this run has created.
	Created int
	// Skipped is the number of rows that an earlier load has created, or whose keys existed already.
	Skipped int
	// Deleted is the number of skipped rows that have been deleted since.
	Deleted int
	// Failed is the number of rows that were refused.
	Failed int
}

// String describes the counts without naming any row.
func (c Counts) String() string {
	if c.Deleted > 0 {
		return fmt.Sprintf("%d created, %d skipped (%d deleted since an earlier load), %d failed",
			c.Created, c.Skipped, c.Deleted, c.Failed)
	}
	return fmt.Sprintf("%d created, %d skipped, %d failed", c.Created, c.Skipped, c.Failed)
}

// Load is one run over a file. All fields are required, except Resume and Recreate.
type Load struct {
	File *File
	// Runner should yield to other writes; see txnsubmit.Client.Background.
	Runner   txn.Runner
	Database Database
	// Await waits until the primary database has all acknowledged changes of the Concern.
	Await func(context.Context) error
	// Resume skips the rows that exist or have been deleted. Otherwise they prevent the load.
	Resume bool
	// Recreate creates rows even if they have been deleted.
	Recreate bool
	// Progress is called after each batch, Bad for each row that has failed, and Waiting for each error that the load
	// is about to wait out.
	Progress func(Counts)
	Bad      func(line int, err error)
	Waiting  func(error)

	counts Counts
	// fates has an entry for each row of the file.
	fates []fate
	// refused is the number of rows that the application has refused.
	refused int
}

// Run creates the rows that Prepare has chosen, and returns once the database has them. A row that fails does not keep
// the others from being created, and is no error.
func (l *Load) Run(ctx context.Context) (Counts, error) {
	todo := slices.DeleteFunc(slices.Clone(l.File.order), func(i int) bool { return l.fates[i] != left })
	for batches := 1; len(todo) > 0; batches++ {
		n := l.batchSize(todo)
		if err := l.store(ctx, todo[:n]); err != nil {
			return l.counts, err
		}
		todo = todo[n:]
		l.Progress(l.counts)
		if batches%batchesPerAwait != 0 && len(todo) > 0 {
			continue
		}
		if err := l.retry(ctx, l.Await); err != nil {
			return l.counts, err
		}
	}
	return l.counts, nil
}

// batchSize returns how many of the rows go into the next transaction.
func (l *Load) batchSize(todo []int) int {
	size := 0
	for n, i := range todo {
		r := &l.File.rows[i]
		if !r.tied && (n >= batchRows || size >= batchBytes) {
			return n
		}
		size += len(r.value)
	}
	return len(todo)
}

// store creates rows in one transaction. If that fails, it stores each half on its own, until it has found the rows that
// are to blame. The error alone cannot tell: that of a unique field or a reference names another instance.
func (l *Load) store(ctx context.Context, batch []int) error {
	failure := l.create(ctx, batch)
	switch {
	case failure == nil:
		l.settle(batch, stored)
		l.counts.Created += len(batch)
		return nil
	case isUnknown(failure) || ctx.Err() != nil:
		l.settle(batch, unsure)
		return failure
	case !blamesRows(failure):
		return failure
	}
	if half := l.middle(batch); half > 0 {
		if err := l.store(ctx, batch[:half]); err != nil {
			return err
		}
		return l.store(ctx, batch[half:])
	}
	line := l.File.rows[batch[0]].line
	if len(batch) > 1 {
		failure = fmt.Errorf("one of %d rows that refer to each other was refused: %s", len(batch), txn.AsError(failure).Message)
	}
	l.Bad(line, failure)
	l.counts.Failed += len(batch)
	l.refused++
	if l.refused == maxFailures {
		return txn.Errorf(errcode.FailedPrecondition,
			"stopped at line %d, because %d rows have failed; correct those that are invalid", line, maxFailures)
	}
	return nil
}

func (l *Load) settle(batch []int, as fate) {
	for _, i := range batch {
		l.fates[i] = as
	}
}

// middle returns a position near the middle at which a batch can be split, or 0 if it cannot.
func (l *Load) middle(batch []int) int {
	for n := max(len(batch)/2, 1); n < len(batch); n++ {
		if !l.File.rows[batch[n]].tied {
			return n
		}
	}
	n := len(batch) / 2
	for n > 0 && l.File.rows[batch[n]].tied {
		n--
	}
	return n
}

// create runs the built-in create command for all rows in one transaction.
func (l *Load) create(ctx context.Context, batch []int) error {
	list := &rkcyv1.StepList{Steps: make([]*rkcyv1.Step, len(batch))}
	for n, i := range batch {
		r := &l.File.rows[i]
		list.Steps[n] = &rkcyv1.Step{
			Concern: l.File.concern, Key: r.key, Command: txn.CommandCreate, Access: rkcyv1.Access_ACCESS_WRITE, Payload: r.value,
		}
	}
	return l.retry(ctx, func(ctx context.Context) error {
		_, err := l.Runner.Run(ctx, txn.Step{Function: txnfunc.ListName, Payload: list})
		return err
	})
}

// retry calls do again for as long as it fails without effect because the platform is down or busy.
func (l *Load) retry(ctx context.Context, do func(context.Context) error) error {
	backoff := supervise.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for {
		err := do(ctx)
		// After an unknown outcome, a second attempt could take the rows of the first for those of someone else.
		if err == nil || ctx.Err() != nil || isUnknown(err) || !isTransient(err) {
			return err
		}
		l.Waiting(err)
		_ = backoff.Wait(ctx) // the next attempt reports a cancellation
	}
}

// blamesRows reports whether a transaction has failed because of its rows, and not because of the platform.
func blamesRows(err error) bool {
	return !isUnknown(err) && !isTransient(err) && txn.CodeOf(err) != errcode.Unimplemented
}

func isUnknown(err error) bool {
	return txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeUnknown
}

func isTransient(err error) bool {
	return txnstate.MayRunAgain(txnstate.ErrorToProto(txn.AsError(err)))
}

// Package bulkload creates the instances in a file of JSON Lines or CSV, several hundred in each transaction.
//
// A load keeps no state. Every row has a key, and the built-in create refuses a key that exists, so no row can be stored
// twice, however often and however late a load is repeated.
//
// The package must not depend on Kafka or PostgreSQL.
package bulkload

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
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
	// repeatedRows is the number of consecutive rows with existing keys from which a load takes itself for a repetition.
	repeatedRows = 10
)

// Counts says what has become of the rows so far.
type Counts struct {
	// Created is the number of instances that this run has created.
	Created int
	// Skipped is the number of rows whose keys existed already.
	Skipped int
	// Failed is the number of rows that the application has refused.
	Failed int
}

// String describes the counts without naming any row.
func (c Counts) String() string {
	return fmt.Sprintf("%d created, %d skipped, %d failed", c.Created, c.Skipped, c.Failed)
}

// Load is one run over a file. All fields are required, except Resume.
type Load struct {
	// File must have passed its Check.
	File File
	// Runner should yield to other writes; see txnsubmit.Client.Background.
	Runner txn.Runner
	// Await waits until the primary database has all acknowledged changes of the Concern.
	Await func(context.Context) error
	// Resume skips the rows whose keys exist. Otherwise they fail, and a series of them stops the load.
	Resume bool
	// Progress is called after each batch, Bad for each row that has failed, and Waiting for each error that the load
	// is about to wait out.
	Progress func(Counts)
	Bad      func(line int, err error)
	Waiting  func(error)

	counts Counts
}

// Run creates the instances in the order of the file, and returns once the database has them. A row that fails does not
// keep the others from being created, and is no error.
func (l *Load) Run(ctx context.Context) (Counts, error) {
	var batch []row
	size, batches := 0, 0
	err := l.File.each(func(r row, err error) error {
		if err != nil {
			return fmt.Errorf("the file has changed since it was checked: line %d: %w", r.line, err)
		}
		batch = append(batch, r)
		size += proto.Size(r.instance)
		if len(batch) < batchRows && size < batchBytes {
			return nil
		}
		if err := l.store(ctx, batch); err != nil {
			return err
		}
		l.Progress(l.counts)
		batch = batch[:0]
		size = 0
		batches++
		if batches%batchesPerAwait != 0 {
			return nil
		}
		return l.retry(ctx, l.Await)
	})
	if err == nil && len(batch) > 0 {
		err = l.store(ctx, batch)
	}
	if err == nil {
		err = l.retry(ctx, l.Await)
	}
	return l.counts, err
}

// store creates rows in one transaction. If that fails, it stores each half on its own, until it has found the rows that
// are to blame. The error alone cannot tell: that of a unique field or a reference names another instance.
func (l *Load) store(ctx context.Context, rows []row) error {
	failure := l.call(ctx, txn.CommandCreate, rows)
	switch {
	case failure == nil:
		l.counts.Created += len(rows)
		return nil
	case !blamesRows(failure):
		return failure
	}
	if (l.Resume || len(rows) >= repeatedRows) && txn.CodeOf(failure) == errcode.AlreadyExists {
		switch err := l.call(ctx, txn.CommandRead, rows); {
		case err == nil && !l.Resume:
			return txn.Errorf(errcode.FailedPrecondition,
				"stopped at line %d, because the keys of the next %d rows exist already", rows[0].line, len(rows))
		case err == nil:
			l.counts.Skipped += len(rows)
			return nil
		case !blamesRows(err):
			return err
		}
	}
	if half := len(rows) / 2; half > 0 {
		if err := l.store(ctx, rows[:half]); err != nil {
			return err
		}
		return l.store(ctx, rows[half:])
	}
	l.Bad(rows[0].line, failure)
	l.counts.Failed++
	if l.counts.Failed == maxFailures {
		return txn.Errorf(errcode.FailedPrecondition,
			"stopped at line %d, because %d rows have failed; correct those that are invalid", rows[0].line, maxFailures)
	}
	return nil
}

// call runs a built-in command for all rows in one transaction.
func (l *Load) call(ctx context.Context, command string, rows []row) error {
	steps := make([]txn.Step, len(rows))
	for i, r := range rows {
		steps[i] = l.File.Model.Step(r.key, command, nil).Step
		if command == txn.CommandCreate {
			steps[i].Payload = r.instance
		}
	}
	return l.retry(ctx, func(ctx context.Context) error {
		_, err := l.Runner.Run(ctx, txnfunc.List(steps...).Step)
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

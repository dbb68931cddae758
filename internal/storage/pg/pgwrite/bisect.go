package pgwrite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

const (
	// checkConstraints checks the deferred constraints. They are not deferred afterwards.
	checkConstraints = "SET CONSTRAINTS ALL IMMEDIATE"

	// maxJointAttempts limits how often a bisector writes the remaining rows together. A limit is needed
	// because an attempt may eliminate only one row.
	maxJointAttempts = 50

	// manyHolders is the number of rows that give up unique values from which a bisector uses spare values at once.
	// With fewer, it first looks for an order that needs none, which takes quadratic time.
	manyHolders = 16
)

// Bisector separates the rows that the database accepts from those that it rejects, in an open
// transaction whose constraints are deferred.
//
// Bisection alone would reject valid rows, because it separates rows that depend on each other. A
// bisector therefore takes up to three steps:
//
//  1. It bisects the changes in an order that satisfies the foreign keys between tables.
//  2. It repeats that with the rows that have failed, for as long as any of them succeeds.
//  3. It writes the remaining rows together, which succeeds if they form a cycle of references or
//     of unique values. If that fails, it rejects the rows that caused the same error individually,
//     and retries without them.
//
// It first takes these steps without checking the deferred constraints, so that rows that depend on
// each other only through deferred constraints succeed. If the result violates a deferred constraint,
// the bisector starts over and checks the constraints after every attempt.
type Bisector struct {
	Set *pgtable.Set
	DB  pgtable.Querier
	// check is true if each attempt checks the deferred constraints.
	check bool
	// failed lists the changes that have failed alone in the current pass.
	failed []Rejection
}

// Bisect writes the changes that the database accepts, and returns the others. Each group must be in
// the order of LastChanges, and is bisected separately.
func (s *Bisector) Bisect(ctx context.Context, groups ...[]BatchChange) ([]Rejection, error) {
	if _, err := s.DB.Exec(ctx, "SAVEPOINT bisect"); err != nil {
		return nil, err
	}
	rejected, err := s.separate(ctx, groups)
	if err != nil {
		return nil, err
	}
	// Left to COMMIT, a violation of a deferred constraint would fail the whole update.
	if _, err = s.DB.Exec(ctx, checkConstraints); err == nil || pgclient.Classify(err) != pgclient.ClassRow {
		return rejected, err
	}
	if _, err := s.DB.Exec(ctx, "ROLLBACK TO bisect"); err != nil { // this also defers the constraints again
		return nil, err
	}
	s.check = true
	return s.separate(ctx, groups)
}

// separate runs the three steps described at bisector, and returns the rejected changes.
func (s *Bisector) separate(ctx context.Context, groups [][]BatchChange) (rejected []Rejection, err error) {
	if err := s.clearReplaced(ctx, slices.Concat(groups...)); err != nil {
		return nil, err
	}
	s.failed = nil
	for _, changes := range groups {
		if err := s.tryHalves(ctx, s.overwritePinned(deletesLast(changes))); err != nil {
			return nil, err
		}
	}
	var left []Rejection // the failed rows that may succeed once other rows have been written
	// Step 2. Each pass can only shrink left, so an unchanged length means that no row has succeeded.
	for progress := true; progress; {
		before := len(left)
		left = nil
		for _, r := range s.failed {
			if dependsOnOtherRows(r.Reason) {
				left = append(left, r)
			} else {
				rejected = append(rejected, r)
			}
		}
		if progress = len(left) > 0 && len(left) != before; progress {
			s.failed = nil
			if err := s.tryHalves(ctx, changesOf(left)); err != nil {
				return nil, err
			}
		}
	}
	// Step 3. The rows that are left need each other, or are invalid.
	for range maxJointAttempts {
		err := s.tryVacating(ctx, changesOf(left), 1)
		if !errors.Is(err, pgtable.ErrRejected) {
			return rejected, err
		}
		before := len(left)
		left = slices.DeleteFunc(left, func(r Rejection) bool {
			if !sameViolation(r.Reason, err) {
				return false
			}
			rejected = append(rejected, r)
			return true
		})
		// No row has failed in this way on its own, so there is none to blame, and another attempt would fail again.
		if len(left) == before {
			break
		}
	}
	return append(rejected, left...), nil
}

// clearReplaced deletes the old rows of replaced instances as far as possible. It must precede bisection, which
// could let new rows refer to an old one, and so keep it from being deleted.
func (s *Bisector) clearReplaced(ctx context.Context, changes []BatchChange) error {
	referring := map[string]bool{}
	for _, run := range ByConcern(changes) {
		for _, k := range s.Set.Tables[run[0].Partition.Concern].Referrers() {
			referring[k.Child] = referring[k.Child] || k.Managed && slices.ContainsFunc(run, isReplace)
		}
	}
	var clears, updates []BatchChange
	for _, l := range changes {
		if l.op == opDelete || l.op == opReplace {
			clears = append(clears, BatchChange{l.Partition, l.Change, opClear})
		} else if l.op == opUpsert && referring[l.Partition.Concern] {
			updates = append(updates, l) // it may remove a reference
		}
	}
	if !slices.ContainsFunc(changes, isReplace) {
		return nil
	}
	// Referring rows go first. The second round deletes the rows to which the updates have removed the last reference.
	slices.Reverse(clears)
	for _, step := range [][]BatchChange{clears, updates, clears} {
		s.failed = nil // a change that fails is tried again later
		if err := s.tryHalves(ctx, step); err != nil && !errors.Is(err, storageapi.ErrTooManyRejected) {
			return err
		}
	}
	return nil
}

// overwritePinned changes opReplace to opOverwrite, in place, in the tables whose rows a foreign key can keep from
// being replaced. Only a bisector uses opOverwrite, because it needs the current columns from the catalog.
func (s *Bisector) overwritePinned(changes []BatchChange) []BatchChange {
	for i, l := range changes {
		if isReplace(l) && slices.ContainsFunc(s.Set.Tables[l.Partition.Concern].Referrers(), pgtable.ForeignKey.Pins) {
			changes[i].op = opOverwrite
		}
	}
	return changes
}

// tryHalves writes changes. If the database rejects them, it recurses into each half, and adds each change
// that fails on its own to s.failed.
func (s *Bisector) tryHalves(ctx context.Context, changes []BatchChange) error {
	err := s.tryVacating(ctx, changes, manyHolders)
	switch {
	case !errors.Is(err, pgtable.ErrRejected):
		return err
	case len(changes) > 1:
		if err := s.tryHalves(ctx, changes[:len(changes)/2]); err != nil {
			return err
		}
		return s.tryHalves(ctx, changes[len(changes)/2:])
	case len(s.failed) >= MaxRejected:
		return tooManyRejected(s.Set.Tables, s.failed)
	}
	s.failed = append(s.failed, Rejection{BatchChange: changes[0], Reason: err})
	return nil
}

// try writes changes, which may be in any order. If the error wraps ErrRejected, none of them was
// written and the transaction can continue.
func (s *Bisector) try(ctx context.Context, changes []BatchChange, spares ...spare) error {
	if len(changes) == 0 {
		return nil
	}
	order, err := s.Set.WriteOrder(ctx, s.DB, false)
	if err != nil {
		return err
	}
	changes = slices.Clone(changes)
	// queueRows needs each Concern's changes together, and deletesLast has separated them.
	slices.SortStableFunc(changes, func(a, b BatchChange) int {
		return slices.Index(order, a.Partition.Concern) - slices.Index(order, b.Partition.Concern)
	})
	return s.run(ctx, func(work *pgx.Batch) error { return queueRows(s.Set, work, changes, spares) })
}

// run runs the statements that queue adds. If the error wraps ErrRejected or errNoSpare, they had no effect and the
// transaction can continue.
func (s *Bisector) run(ctx context.Context, queue func(*pgx.Batch) error) error {
	work := &pgx.Batch{}
	work.Queue("SAVEPOINT rows")
	if err := queue(work); err != nil {
		return err
	}
	if s.check {
		work.Queue(checkConstraints)
		work.Queue(DeferConstraints)
	}
	// The server continues after a failure that only the client detects, so the batch must not release the savepoint.
	err := s.DB.SendBatch(ctx, work).Close()
	end := "RELEASE rows"
	if err != nil {
		if err = pgtable.ApplyError(err); !errors.Is(err, pgtable.ErrRejected) && !errors.Is(err, errNoSpare) {
			return err
		}
		end = "ROLLBACK TO rows; " + end
	}
	// Use Exec, which sends a statement without arguments unprepared. A batch would prepare it
	// first, which is not allowed in an aborted transaction.
	_, endErr := s.DB.Exec(ctx, end)
	return cmp.Or(endErr, err)
}

// deletesLast returns changes, which must be in the order of LastChanges, in the order in which
// queueRows executes them: the writes, and then the deletes in reverse.
func deletesLast(changes []BatchChange) []BatchChange {
	var writes, deletes []BatchChange
	for _, l := range changes {
		if !l.op.writes() {
			deletes = append(deletes, l)
		} else {
			writes = append(writes, l)
		}
	}
	slices.Reverse(deletes)
	return append(writes, deletes...)
}

func changesOf(rejected []Rejection) []BatchChange {
	changes := make([]BatchChange, len(rejected))
	for i, r := range rejected {
		changes[i] = r.BatchChange
	}
	return changes
}

// dependsOnOtherRows reports whether a row that was rejected with err may succeed once other rows
// have been written.
func dependsOnOtherRows(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok { // the row could not be encoded
		return false
	}
	const dataException, limitExceeded, notNull, check = "22", "54", "23502", "23514"
	return !strings.HasPrefix(e.Code, dataException) && !strings.HasPrefix(e.Code, limitExceeded) && e.Code != notNull &&
		(e.Code != check || e.ConstraintName == "") // without a constraint name, the error may come from a trigger
}

// sameViolation reports whether two errors are about the same constraint and the same values.
func sameViolation(a, b error) bool {
	x, _ := errors.AsType[*pgconn.PgError](a)
	y, _ := errors.AsType[*pgconn.PgError](b)
	return x != nil && y != nil && x.Code == y.Code && x.Message == y.Message && x.Detail == y.Detail
}

// tooManyRejected returns the error for an update that exceeds MaxRejected. It names the table that rejects most of the
// given changes, which must not be empty.
func tooManyRejected(tables map[string]*pgtable.Table, rejected []Rejection) error {
	counts, example := map[string]int{}, rejected[0]
	for _, r := range rejected {
		counts[r.Partition.Concern]++
		if counts[r.Partition.Concern] > counts[example.Partition.Concern] {
			example = r
		}
	}
	concern := example.Partition.Concern
	return fmt.Errorf("postgres: %w: more than %d rows are rejected, so no table is written until you change table %s, "+
		"or delete or correct the instances that it rejects, such as %s %q: %s",
		storageapi.ErrTooManyRejected, MaxRejected, pgtable.NameOf(tables[concern].Mapping), concern, example.Change.GetKey(),
		example.StorableReason())
}

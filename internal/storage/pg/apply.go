package pg

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (

	// setWriterSession makes the server abort the transaction if the client freezes, dies or becomes
	// unreachable. Otherwise its locks would prevent other writers from taking over. The idle
	// timeout covers clients that stall between statements. The TCP settings and
	// transaction_timeout (PostgreSQL 17 and later) cover clients that stall during a statement.
	// They are set per transaction, because connection poolers reject some of them as connection
	// parameters. The database's statement_timeout could make a large cut fail forever, so only the caller's deadline applies.
	setWriterSession = `SELECT set_config('` + guardSetting + `', 'on', true), set_config('` + workerSetting + `', 'on', true),
set_config('idle_in_transaction_session_timeout', '5s', true), set_config('statement_timeout', '0', true),
` + exactValues + `,
set_config('tcp_keepalives_idle', '3', true), set_config('tcp_keepalives_interval', '1', true),
    set_config('tcp_keepalives_count', '5', true),
CASE WHEN version() LIKE '%linux%' THEN set_config('tcp_user_timeout', '8000', true) END,
CASE WHEN current_setting('transaction_timeout', true) IS NOT NULL THEN set_config('transaction_timeout', $1, true) END`

	// beginWrite overrides the default isolation level. After waiting for a lock, a statement must see the changes of
	// its former holder.
	beginWrite = "BEGIN ISOLATION LEVEL READ COMMITTED"

	// deferConstraints lets the rows of a transaction refer to each other in any order, as far as the
	// tables allow it.
	deferConstraints = "SET CONSTRAINTS ALL DEFERRED"

	// maxStatementBytes limits the size of the rows in one statement. A protocol message cannot
	// exceed 1 GiB, and both client and server hold it in memory.
	maxStatementBytes = 16 << 20
)

// recordRemedy tells an operator how to continue after a change that no recorded model describes. Its release is usually a
// newer one, but after a restore it can be one that has run since the backup, and has been replaced.
const recordRemedy = `run "db migrate" or the storage workers of the release that has it`

// errRejected is wrapped by errors that a single row causes, such as a constraint violation.
var errRejected = fmt.Errorf("%w: the database rejected a row", storageapi.ErrPermanent)

// batchChange is a change together with its partition.
type batchChange struct {
	partition storageapi.Partition
	change    *rkcyv1.Change
	op        operation
}

// fail wraps err as a permanent error that fails the whole update. To blame only one row, use batchChange.reject.
func (l batchChange) fail(err error) error {
	return fmt.Errorf("%w: change of %s %q: %w", storageapi.ErrPermanent, l.partition.Concern, l.change.GetKey(), err)
}

// reject wraps err in errRejected, which blames this change alone. The change is then stored in the table of
// rejected rows, and the rest of the update is applied.
func (l batchChange) reject(err error) error {
	return fmt.Errorf("%w: change of %s %q: %w", errRejected, l.partition.Concern, l.change.GetKey(), err)
}

// row is a change encoded as column values.
type row struct {
	change batchChange
	values []any
	// children has the rows of each child table.
	children [][][]any
	bytes    int
}

// Apply implements storageapi.Target.
func (t *Target) Apply(ctx context.Context, u storageapi.Update) error {
	return t.releases.write(ctx, func(set *tableSet) error {
		err := t.apply(ctx, set, &u, false)
		// The bulk write has rolled back. It does not know which row is at fault, and can fail although none is.
		if errors.Is(err, errRejected) {
			err = t.apply(ctx, set, &u, true)
		}
		return err
	})
}

// apply writes an update in one transaction. If the argument bisect is false, it writes the rows in bulk, and fails
// if the database rejects a row. Otherwise it isolates such rows, stores their changes in the table of rejected
// rows, and writes all others.
func (t *Target) apply(ctx context.Context, set *tableSet, u *storageapi.Update, bisect bool) error {
	conn, err := t.pool.Acquire(ctx)
	if err != nil {
		return applyError(err)
	}
	defer conn.Release()
	defer func() {
		if conn.Conn().PgConn().TxStatus() != 'I' {
			_, _ = conn.Exec(ctx, "ROLLBACK") // if this fails, the pool closes the connection
		}
	}()
	order, err := set.writeOrder(ctx, conn, bisect) // a row may have been rejected because of a new foreign key
	if err != nil {
		return applyError(err)
	}
	changes, err := set.lastChanges(u.Batches, order)
	if err != nil {
		return err
	}
	work := &pgx.Batch{}
	work.Queue(beginWrite)
	work.Queue(setWriterSession, transactionTimeout(ctx))
	work.Queue(deferConstraints)
	// The position comes first. Its row lock admits one update at a time, and a writer that has been replaced fails
	// here, before it locks any row.
	queuePosition(work, u)
	set.queueCheckNumber(work)
	set.queueMarks(work, u, changes)
	if err := queueOutcomes(work, u.Batches); err != nil {
		return err
	}
	if err := queuePending(work, u.Batches); err != nil {
		return err
	}
	queueDeleted(work, changes)
	var rejected []rejection
	if !bisect {
		err = (&bulkWriter{conn: conn.Conn(), tables: set.tables, work: work}).write(ctx, changes)
	} else if err = conn.SendBatch(ctx, work).Close(); err == nil {
		rejected, err = set.bisect(ctx, conn, changes)
	}
	if err != nil {
		return applyError(err)
	}
	failpoint.Hit(failpoint.DatabaseBeforeCommit)
	tag, err := conn.Exec(ctx, "COMMIT")
	// PostgreSQL ends an aborted transaction with the tag ROLLBACK, and reports no error.
	if err == nil && tag.String() != "COMMIT" {
		err = fmt.Errorf("the database responded to COMMIT with %s", tag)
	}
	if err != nil {
		return applyError(err)
	}
	failpoint.Hit(failpoint.DatabaseAfterCommit)
	for _, r := range rejected {
		if !r.known {
			t.cfg.Logger.Error("the target rejected a row; it is set aside and will be retried",
				"concern", r.partition.Concern, "key", r.change.GetKey(), "error", r.reason)
		}
	}
	return nil
}

// transactionTimeout returns the transaction_timeout setting for ctx, which expires slightly after the
// deadline of ctx.
func transactionTimeout(ctx context.Context) string {
	until, ok := ctx.Deadline()
	if !ok {
		return "0" // no limit
	}
	return fmt.Sprintf("%dms", quantity.CeilMs(min(max(time.Until(until), 0), 24*time.Hour))+5000)
}

// lastChanges returns the last change of each instance, sorted by the given order of Concerns and
// then by key. All writers thus lock rows in the same order.
func (s *tableSet) lastChanges(batches []storageapi.Batch, order []string) (all []batchChange, err error) {
	of, counts, total := map[string][]batchChange{}, map[string]int{}, 0
	for _, b := range batches {
		counts[b.Partition.Concern] += len(b.Changes)
	}
	for _, b := range batches {
		name := b.Partition.Concern
		if s.tables[name] == nil && slices.ContainsFunc(b.Changes, func(c *rkcyv1.Change) bool { return c.GetKey() != "" }) {
			return nil, fmt.Errorf("postgres: %w: %w", storageapi.ErrPermanent, cmp.Or(s.conflicts[name],
				fmt.Errorf("no mapping for the Concern %q, neither in this program nor among %w; %s", name, errModels, recordRemedy)))
		}
		changes := slices.Grow(of[name], counts[name]-len(of[name]))
		for _, c := range b.Changes {
			if c.GetKey() != "" {
				changes = append(changes, batchChange{partition: b.Partition, change: c})
				total++
			}
		}
		of[name] = changes
	}
	all = make([]batchChange, 0, total)
	for _, name := range order {
		all = s.tables[name].appendLast(all, of[name])
	}
	return all, nil
}

// appendLast appends the last change of each key, combined with the earlier ones, sorted by key.
func (t *table) appendLast(to, changes []batchChange) []batchChange {
	type place struct {
		key   string
		index int
	}
	places := make([]place, len(changes)) // cheaper to sort than the changes
	for i, l := range changes {
		places[i] = place{l.change.GetKey(), i}
	}
	// The index keeps the changes of one key in the order of the log.
	slices.SortFunc(places, func(a, b place) int { return cmp.Or(strings.Compare(a.key, b.key), a.index-b.index) })
	for i, p := range places {
		l := changes[p.index]
		if i > 0 && places[i-1].key == p.key && !t.mapping.InsertOnly { // there, each change is a row, even if a key is reused
			l.change, to = combined(to[len(to)-1].change, l.change), to[:len(to)-1]
		}
		l.op = t.operationOf(l.change)
		to = append(to, l)
	}
	return to
}

// byConcern splits changes into runs that belong to the same Concern.
func byConcern(changes []batchChange) (runs [][]batchChange) {
	for len(changes) > 0 {
		n := 1
		for n < len(changes) && changes[n].partition.Concern == changes[0].partition.Concern {
			n++
		}
		runs, changes = append(runs, changes[:n]), changes[n:]
	}
	return runs
}

// queueRows adds the statements that write changes, which must be in the order of lastChanges. The spares run
// before the first row is written.
func (s *tableSet) queueRows(work *pgx.Batch, changes []batchChange, spares []spare) error {
	runs := byConcern(changes)
	for _, run := range runs {
		// opClear is only the first half of a change, so it does not supersede a rejected one.
		if run[0].op != opClear {
			work.Queue(deleteRejected, run[0].partition.Concern, storableKeys(run))
		}
	}
	queueClear(work, s.tables, runs)
	for _, spare := range spares {
		spare.queue(work)
	}
	for _, run := range runs {
		if err := s.tables[run[0].partition.Concern].queueWrites(work, run); err != nil {
			return err
		}
	}
	// Deletes come last, because an update may remove the last reference to a row. They begin with the referring
	// tables.
	for _, run := range slices.Backward(runs) {
		s.tables[run[0].partition.Concern].queueDeletes(work, run)
	}
	return nil
}

// storableKeys returns the keys of changes, except for those that a text column cannot hold.
func storableKeys(changes []batchChange) *array {
	keys := make([]string, 0, len(changes))
	for _, l := range changes {
		if storable(l.change.GetKey()) {
			keys = append(keys, l.change.GetKey())
		}
	}
	return textArray(keys)
}

// queueWrites adds the statements for the changes that leave a row in the table.
func (t *table) queueWrites(work *pgx.Batch, changes []batchChange) error {
	// New rows precede the updates, which may refer to them.
	for _, op := range [...]operation{opReplace, opOverwrite, opInsert, opReinsert, opUpsert} {
		if err := t.queueOperation(work, changes, op); err != nil {
			return err
		}
	}
	return nil
}

// queueOperation is like queueWrites, for the changes with one operation.
func (t *table) queueOperation(work *pgx.Batch, changes []batchChange, op operation) error {
	var rows []row
	size := 0
	for i, l := range changes {
		if l.op != op {
			continue
		}
		r, err := t.encode(l)
		if err != nil {
			return err
		}
		if len(rows) > 0 && size+r.bytes > maxStatementBytes {
			t.queuePut(work, rows)
			// Not rows[:0]: the queued statement refers to these rows until it is sent.
			rows, size = rows[len(rows):], 0
		}
		if rows == nil {
			rows = make([]row, 0, len(changes)-i)
		}
		rows = append(rows, r)
		size += r.bytes
	}
	if len(rows) > 0 {
		t.queuePut(work, rows)
	}
	return nil
}

// queueDeletes adds the statements for the changes that delete an instance.
func (t *table) queueDeletes(work *pgx.Batch, changes []batchChange) {
	gone := keysOf(changes, opDelete)
	keys, some := t.keyArgs(gone)
	if !some {
		return
	}
	t.queueNoCascade(work, keys)
	// Child rows may reference their instance, so they are deleted first and inserted last.
	for _, c := range t.children {
		// A child table has the whole key in one column.
		work.Queue(c.deleteRows, slices.DeleteFunc(slices.Clone(gone), func(key string) bool { return !storable(key) }))
	}
	work.Queue(t.deleteRows, keys...)
	if t.tracked() {
		work.Queue(deleteInstances, t.mapping.Concern, gone)
	}
}

// queuePut adds the statements that write instances. They refer to rows until they have been sent.
func (t *table) queuePut(work *pgx.Batch, rows []row) {
	t.queueUpsert(work, rows)
	for i, c := range t.children {
		c.queue(work, rows, i, t.merged.Load())
	}
	if t.tracked() {
		t.queueInstances(work, rows)
	}
}

// encode decodes the instance of a change, and returns its values, whose types suit the columns.
func (t *table) encode(l batchChange) (row, error) {
	m, value := t.mapping.New(), l.change.GetAfter().GetValue()
	if err := codec.Unmarshal(value, m); err != nil {
		return row{}, l.reject(fmt.Errorf("the instance cannot be decoded: %w", err))
	}
	if codec.ScanAs(m, value).Unknown() {
		if in, number := t.extension.unknownField(m, value); in != nil { // the row would silently drop the field
			// Block the update instead of setting this row aside, because the newer program's other
			// changes need a newer storage worker too.
			return row{}, l.fail(fmt.Errorf("a newer program wrote field %d of %s, "+
				"which is neither in this program nor among %w; %s, or reserve the number if the field was removed",
				number, in.FullName(), errModels, recordRemedy))
		}
	}
	if l.change.GetAfter().GetVersion() > math.MaxInt64 {
		return row{}, l.reject(fmt.Errorf("version %d is too large for a bigint column", l.change.GetAfter().GetVersion()))
	}
	rows, err := t.mapping.Rows(l.change.GetKey(), m)
	if err == nil {
		err = checkTypes(t.mapping.Columns, rows.Values)
	}
	if err != nil {
		return row{}, l.reject(err)
	}
	r := row{change: l, values: rows.Values, children: rows.Children, bytes: platformBytes + sizeOf(rows.Values)}
	for i, table := range rows.Children {
		for _, values := range table {
			if err := checkTypes(t.mapping.Children[i].Columns, values); err != nil {
				return row{}, l.reject(err)
			}
			r.bytes += sizeOf(values)
		}
	}
	return r, nil
}

// sizeOf estimates the encoded size of values in bytes.
func sizeOf(values []any) (bytes int) {
	for _, v := range values {
		switch v := v.(type) {
		case string:
			bytes += len(v) + 4
		case []byte:
			bytes += len(v) + 4
		default:
			bytes += 12
		}
	}
	return bytes
}

// queueUpsert adds the statement that writes rows, whose changes must have the same operation.
func (t *table) queueUpsert(work *pgx.Batch, rows []row) {
	args := columnArrays(t.mapping.Columns, rows)
	if !t.mapping.Existing {
		versions, times := platformValues(rows)
		args = append(args, versions, times)
	}
	switch {
	case len(rows) > 0 && rows[0].change.op == opUpsert && t.merged.Load():
		work.Queue(t.mergeRows, args...)
	case len(rows) == 0 || rows[0].change.op == opUpsert:
		work.Queue(t.upsertRows, args...)
	case rows[0].change.op == opInsert:
		work.Queue(t.insertRows, args...)
	case rows[0].change.op == opOverwrite:
		t.queueOverwrite(work, rows, args)
	default:
		t.queueReplace(work, rows, args)
	}
}

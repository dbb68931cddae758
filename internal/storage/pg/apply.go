package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	pgxtype "github.com/jackc/pgx/v5/pgtype"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	appliedOffsetTable = "rkcy_applied_offset"
	// endedTable stores finished transactions. Package internal/txnlog/history writes it.
	endedTable = "rkcy_ended"

	// opening is the number of statements that precede the offset updates: BEGIN and
	// setWriterSession.
	opening = 2
	// setWriterSession makes the server abort the transaction if the client freezes, dies or becomes
	// unreachable. Otherwise its locks would prevent other writers from taking over. The idle
	// timeout covers clients that stall between statements. The TCP settings and
	// transaction_timeout (PostgreSQL 17 and later) cover clients that stall during a statement.
	// They are set per transaction, because connection poolers reject some of them as connection
	// parameters.
	setWriterSession = `SELECT set_config('` + guardSetting + `', 'on', true), set_config('idle_in_transaction_session_timeout', '5s', true),
set_config('tcp_keepalives_idle', '3', true), set_config('tcp_keepalives_interval', '1', true), set_config('tcp_keepalives_count', '5', true),
CASE WHEN version() LIKE '%linux%' THEN set_config('tcp_user_timeout', '8000', true) END,
CASE WHEN current_setting('transaction_timeout', true) IS NOT NULL THEN set_config('transaction_timeout', $1, true) END`

	// insertAppliedOffset advances an applied offset from 0. A missing row counts as offset 0.
	insertAppliedOffset = `INSERT INTO ` + appliedOffsetTable + ` AS w (concern, generation, partition, next_offset, last_number) VALUES ($1, $2, $3, $4, $5)
ON CONFLICT (concern, generation, partition) DO UPDATE
SET next_offset = EXCLUDED.next_offset, last_number = EXCLUDED.last_number, updated = now() WHERE w.next_offset = 0 AND w.last_number = 0`
	advanceAppliedOffset = `UPDATE ` + appliedOffsetTable + ` SET next_offset = $4, last_number = $5, updated = now()
WHERE concern = $1 AND generation = $2 AND partition = $3 AND next_offset = $6 AND last_number = $7`
	selectAppliedOffsets = `SELECT w.concern, w.generation, w.partition, w.next_offset, w.last_number
FROM unnest($1::text[], $2::bigint[], $3::integer[]) AS u(concern, generation, partition)
JOIN ` + appliedOffsetTable + ` AS w USING (concern, generation, partition)`

	// maxStatementBytes limits the size of the rows in one statement. A protocol message cannot
	// exceed 1 GiB, and both client and server hold it in memory.
	maxStatementBytes = 16 << 20
)

// batchChange is a change together with its position in a batch.
type batchChange struct {
	batch  *storage.Batch
	index  int
	change *rkcyv1.Change
}

func (l batchChange) fail(err error) error {
	return &storage.ChangeError{
		Partition: l.batch.Partition, Key: l.change.GetKey(), Index: l.index,
		From: l.batch.From, Next: l.batch.Next, Err: err,
	}
}

// reject returns an error that blames this change alone, so that the writer can set its row aside.
func (l batchChange) reject(err error) error {
	return l.fail(fmt.Errorf("%w: %w", storage.ErrRejected, err))
}

// row is a change encoded as column values.
type row struct {
	change batchChange
	values []any
	// children has the rows of each child table.
	children [][][]any
	// related is the value of RelatedColumn, or nil for NULL.
	related []byte
	bytes   int
}

// Apply implements storage.Target.
func (t *Target) Apply(ctx context.Context, batches []storage.Batch) error {
	if len(batches) == 0 {
		return nil
	}
	// All writers lock applied offsets in the same order, to avoid deadlocks.
	batches = slices.Clone(batches)
	slices.SortStableFunc(batches, func(a, b storage.Batch) int { return comparePartitions(a.Partition, b.Partition) })
	work := &pgx.Batch{}
	work.Queue("BEGIN")
	work.Queue(setWriterSession, transactionTimeout(ctx))
	for _, b := range batches {
		if b.From < 0 || b.Next < b.From {
			return fmt.Errorf("postgres: %w: batch of %v has the invalid offset range %d to %d", storage.ErrPermanent, b.Partition, b.From, b.Next)
		}
		p := b.Partition
		if b.From == 0 && b.FromNumber == 0 {
			work.Queue(insertAppliedOffset, p.Concern, int64(p.Generation), p.Partition, b.Next, int64(b.Number)) //nolint:gosec // sequence numbers stay far below 2^63
		} else {
			work.Queue(advanceAppliedOffset, p.Concern, int64(p.Generation), p.Partition, b.Next, int64(b.Number), b.From, int64(b.FromNumber)) //nolint:gosec // sequence numbers stay far below 2^63
		}
	}
	if err := t.queueRows(work, batches); err != nil {
		return err
	}
	if err := queueKeys(work, batches); err != nil {
		return err
	}
	if err := t.inTransaction(ctx, work, len(batches)); err != nil {
		if errors.Is(err, storage.ErrStale) {
			return err
		}
		return applyError(err)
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
	return fmt.Sprintf("%dms", min(max(time.Until(until), 0), 24*time.Hour).Milliseconds()+5000)
}

func comparePartitions(a, b storage.Partition) int {
	if c := strings.Compare(a.Concern, b.Concern); c != 0 {
		return c
	}
	if a.Generation != b.Generation {
		return int(int64(a.Generation) - int64(b.Generation))
	}
	return int(a.Partition - b.Partition)
}

// inTransaction sends all statements in one pipeline. It commits only if every offset update
// matched a row, and otherwise returns storage.ErrStale.
func (t *Target) inTransaction(ctx context.Context, work *pgx.Batch, offsets int) (err error) {
	conn, err := t.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	// The pool closes any connection that is released with an open transaction.
	defer conn.Release()
	results := conn.SendBatch(ctx, work)
	stale := false
	for i := range work.Len() {
		tag, err := results.Exec()
		if err != nil {
			return errors.Join(err, closeAfter(results))
		}
		if i >= opening && i < opening+offsets && tag.RowsAffected() != 1 {
			stale = true
		}
	}
	if err := results.Close(); err != nil {
		return err
	}
	if stale {
		_, _ = conn.Exec(ctx, "ROLLBACK")
		return storage.ErrStale
	}
	failpoint.Hit(failpoint.DatabaseBeforeCommit)
	tag, err := conn.Exec(ctx, "COMMIT")
	if err == nil && tag.String() != "COMMIT" {
		err = fmt.Errorf("the database responded to COMMIT with %s", tag)
	}
	if err == nil {
		failpoint.Hit(failpoint.DatabaseAfterCommit)
	}
	return err
}

// closeAfter closes the results of a failed pipeline. It returns nil, because Close would only
// repeat the error that the caller already has.
func closeAfter(results pgx.BatchResults) error {
	_ = results.Close()
	return nil
}

// queueRows adds the statements that write the last version of each key.
func (t *Target) queueRows(work *pgx.Batch, batches []storage.Batch) error {
	last := map[string]map[string]batchChange{}
	for i := range batches {
		b := &batches[i]
		name := b.Partition.Concern
		if t.tables[name] == nil {
			return fmt.Errorf("postgres: %w: no mapping for the Concern %q", storage.ErrPermanent, name)
		}
		if last[name] == nil {
			last[name] = make(map[string]batchChange, len(b.Changes))
		}
		for j, c := range b.Changes {
			if c.GetIdempotency() == nil {
				last[name][c.GetKey()] = batchChange{b, j, c}
			}
		}
	}
	for i := range batches {
		if b := &batches[i]; len(b.Rejected) > 0 {
			var aside []batchChange
			for key := range b.Rejected {
				if l, ok := last[b.Partition.Concern][key]; ok && l.batch == b {
					aside = append(aside, l)
					delete(last[b.Partition.Concern], key)
				}
			}
			if err := queueRejected(work, b, aside); err != nil {
				return err
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(last)) {
		keys := make(pgxtype.FlatArray[string], 0, len(last[name]))
		for key := range last[name] {
			if storable(key) {
				keys = append(keys, key)
			}
		}
		if len(keys) > 0 {
			work.Queue(deleteRejected, name, keys)
		}
		if err := t.tables[name].queue(work, last[name]); err != nil {
			return err
		}
	}
	return nil
}

// queue adds the statements for one table. Rows are sorted by key, so that all writers lock them in
// the same order.
func (t *table) queue(work *pgx.Batch, last map[string]batchChange) error {
	rows := make([]row, 0, len(last))
	var gone []string
	size := 0
	for _, key := range slices.Sorted(maps.Keys(last)) {
		l := last[key]
		if l.change.GetAfter().GetVersion() == 0 {
			gone = append(gone, key)
			continue
		}
		r, err := t.encode(l)
		if err != nil {
			return err
		}
		if len(rows) > 0 && size+r.bytes > maxStatementBytes {
			if err := t.queuePut(work, rows); err != nil {
				return err
			}
			rows, size = rows[:0], 0 // queuePut has copied the values, so the slice can be reused
		}
		rows = append(rows, r)
		size += r.bytes
	}
	if len(rows) > 0 {
		if err := t.queuePut(work, rows); err != nil {
			return err
		}
	}
	if keys, some := t.keyArgs(gone); some {
		// Child rows may reference their instance, so they are deleted first and inserted last.
		for _, c := range t.children {
			work.Queue(c.deleteRows, keys...)
		}
		work.Queue(t.deleteRows, keys...)
		if t.mapping.Existing {
			work.Queue(deleteInstances, t.mapping.Concern, gone)
		}
	}
	return nil
}

// queuePut adds the statements that write instances.
func (t *table) queuePut(work *pgx.Batch, rows []row) error {
	if err := t.queueUpsert(work, rows); err != nil {
		return err
	}
	for i, c := range t.children {
		if err := c.queue(work, rows, i); err != nil {
			return err
		}
	}
	if t.mapping.Existing {
		t.queueInstances(work, rows)
	}
	return nil
}

func (t *table) encode(l batchChange) (row, error) {
	m := t.mapping.New()
	if err := proto.Unmarshal(l.change.GetAfter().GetValue(), m); err != nil {
		return row{}, l.reject(fmt.Errorf("the instance cannot be decoded: %w", err))
	}
	if in, number := txnplan.UnknownField(m); in != nil { // the row would silently drop the field
		// Block the partition instead of setting this row aside, because the newer program's other
		// changes need a newer storage worker too.
		return row{}, l.fail(fmt.Errorf("a newer program wrote field %d of %s, which this program does not know: run the newer program's storage workers, or reserve the number if the field was removed",
			number, in.FullName()))
	}
	if l.change.GetAfter().GetVersion() > math.MaxInt64 {
		return row{}, l.reject(fmt.Errorf("version %d is too large for a bigint column", l.change.GetAfter().GetVersion()))
	}
	rows, err := t.mapping.Rows(l.change.GetKey(), m)
	if err != nil {
		return row{}, l.reject(err)
	}
	r := row{change: l, values: rows.Values, children: rows.Children, bytes: 16 + sizeOf(rows.Values)}
	for _, table := range rows.Children {
		for _, values := range table {
			r.bytes += sizeOf(values)
		}
	}
	if related := l.change.GetAfter().GetRelated(); t.mapping.Related && len(related) > 0 {
		if r.related, err = proto.Marshal(&rkcyv1.Instance{Related: related}); err != nil {
			return row{}, l.reject(fmt.Errorf("related instances: %w", err))
		}
		r.bytes += len(r.related)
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

func (t *table) queueUpsert(work *pgx.Batch, rows []row) error {
	args := make([]any, 0, len(t.mapping.Columns)+2)
	for i, c := range t.mapping.Columns {
		a, err := arrayOf(c).make(rows, i)
		if err != nil {
			return err
		}
		args = append(args, a)
	}
	if !t.mapping.Existing {
		versions, times, related := platformValues(rows)
		args = append(args, versions, times)
		if t.mapping.Related {
			args = append(args, related)
		}
	}
	work.Queue(t.upsertRows, args...)
	return nil
}

// AppliedOffsets implements storage.Target.
func (t *Target) AppliedOffsets(ctx context.Context, partitions []storage.Partition) (map[storage.Partition]storage.AppliedOffset, error) {
	for _, p := range partitions { // writers call AppliedOffsets before their first write, so backfill unique values now
		if err := t.completeValues(ctx, t.tables[p.Concern]); err != nil && txn.CodeOf(err) != errcode.Unavailable {
			return nil, fmt.Errorf("postgres: read the applied offsets: %w", Describe(err))
		}
	}
	out, err := appliedOffsets(ctx, t.pool, partitions)
	if err != nil {
		return nil, fmt.Errorf("postgres: read the applied offsets: %w", Describe(err))
	}
	return out, nil
}

func appliedOffsets(ctx context.Context, db querier, partitions []storage.Partition) (map[storage.Partition]storage.AppliedOffset, error) {
	out := make(map[storage.Partition]storage.AppliedOffset, len(partitions))
	var concerns []string
	var generations []int64
	var numbers []int32
	for _, p := range partitions {
		out[p] = storage.AppliedOffset{}
		concerns, generations, numbers = append(concerns, p.Concern), append(generations, int64(p.Generation)), append(numbers, p.Partition)
	}
	rows, err := db.Query(ctx, selectAppliedOffsets, concerns, generations, numbers)
	if err != nil {
		return nil, err
	}
	var p storage.Partition
	var generation, next, number int64
	_, err = pgx.ForEachRow(rows, []any{&p.Concern, &generation, &p.Partition, &next, &number}, func() error {
		p.Generation = uint32(generation)                                  //nolint:gosec // the stored value came from a uint32
		out[p] = storage.AppliedOffset{Next: next, Number: uint64(number)} //nolint:gosec // the stored value came from a uint64
		return nil
	})
	return out, err
}

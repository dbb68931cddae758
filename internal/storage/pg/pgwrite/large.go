package pgwrite

import (
	"hash/maphash"
	"iter"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// minLargeInstance is about the size from which PostgreSQL compresses values, or moves them out of the row. It rewrites
	// a smaller row as a whole, whichever columns a statement sets.
	minLargeInstance = 2000
	// minLargeField is the size from which a field of such an instance is worth a digest.
	minLargeField = 128
	// maxLargeRows limits the rows of one table that are remembered. Each takes about 150 bytes.
	maxLargeRows = 50_000
)

// LargeRows remembers digests of the large fields that a writer has stored, so that it need not store them again while
// they stay the same. It compares with what was written, not with an earlier change, so it does not matter how many
// changes a cut has combined, or which release has made them. A row that it does not know is written whole.
//
// Two independent conditions make sure that the database still has what is remembered:
//
//   - The memory is valid only for the update that continues where its last one has ended; see Continues. A failure, a
//     rejected row, a restore, new models and another writer's update all discard it.
//   - The statement requires the stamp that the row has got from that write. That catches what happens outside of
//     updates, such as an edit or a migration.
//
// It belongs to one update at a time.
type LargeRows struct {
	set       *pgtable.Set
	log       storageapi.Log
	cutNumber uint64
	// seed is random, so that nobody can choose two values with the same digest.
	seed   maphash.Seed
	tables map[*pgtable.Table]map[string]largeRow
}

type largeRow struct {
	// stamp is shared by the rows that one update has written to the table. It is set before that commits.
	stamp  *string
	fields []digest
}

type digest struct {
	number protowire.Number
	size   uint32
	hash   uint64
}

// Continues returns the memory for an update. That is m, which may be nil, if u follows the last update that has used
// it, and otherwise an empty one. The caller must discard the result unless a BulkWriter's update u commits.
func (m *LargeRows) Continues(set *pgtable.Set, u *storageapi.Update) *LargeRows {
	if m == nil || m.set != set || m.log != u.To.Log || m.cutNumber != u.From {
		m = &LargeRows{set: set, log: u.To.Log, seed: maphash.MakeSeed(), tables: map[*pgtable.Table]map[string]largeRow{}}
	}
	m.cutNumber = u.To.CutNumber
	return m
}

// partialChange is a change whose row keeps some columns.
type partialChange struct {
	BatchChange
	// rest is the instance without the fields of those columns.
	rest []byte
	// kept and stamp are as for pgtable.Partial.UpdateRows.
	kept  []byte
	stamp string
}

// compare remembers the large fields in the changes of one table. It returns the changes that can keep columns, and gives
// them opPartial in the argument. Unless stamp is nil, the caller must set it once it has written the rows.
func (m *LargeRows) compare(t *pgtable.Table, changes []BatchChange) (partial []partialChange, stamp *string) {
	rows := m.tables[t]
	for i, l := range changes {
		key, instance := l.Change.GetKey(), l.Change.GetAfter().GetValue()
		old, known := rows[key]
		if known {
			delete(rows, key)
		}
		if len(instance) < minLargeInstance || !l.op.writes() || t.Partial() == nil {
			continue
		}
		fields := m.digests(t.Partial(), instance)
		if len(fields) == 0 {
			continue
		}
		if rows == nil {
			rows = map[string]largeRow{}
			m.tables[t] = rows
		}
		if stamp == nil {
			stamp = new(string)
		}
		makeRoom(rows)
		rows[key] = largeRow{stamp, fields}
		if !known || *old.stamp == "" || l.op != opUpsert || l.Change.GetOrigin() != rkcyv1.Origin_ORIGIN_UNSPECIFIED {
			continue
		}
		same := slices.DeleteFunc(old.fields, func(d digest) bool { return !slices.Contains(fields, d) })
		if len(same) > 0 {
			partial = append(partial, without(t, l, same, *old.stamp))
			changes[i].op = opPartial
		}
	}
	return partial, stamp
}

// makeRoom forgets an arbitrary row if there are too many.
func makeRoom(rows map[string]largeRow) {
	if len(rows) < maxLargeRows {
		return
	}
	for key := range rows {
		delete(rows, key)
		return
	}
}

// digests returns those of the large fields whose columns can be kept. It returns nil for an unusual encoding, in which
// a field has several parts, so that one digest would not cover it.
func (m *LargeRows) digests(p *pgtable.Partial, instance []byte) (fields []digest) {
	var seen []protowire.Number
	size := 0
	for number, field := range fieldsOf(instance) {
		size += len(field)
		if _, keepable := p.Columns[number]; !keepable {
			continue
		}
		if slices.Contains(seen, number) {
			return nil
		}
		seen = append(seen, number)
		if len(field) >= minLargeField {
			fields = append(fields, digest{number, uint32(len(field)), maphash.Bytes(m.seed, field)})
		}
	}
	if size != len(instance) { // it is malformed, which encoding the whole of it reports
		return nil
	}
	return fields
}

// without returns a change that keeps the columns of the given fields.
func without(t *pgtable.Table, l BatchChange, fields []digest, stamp string) partialChange {
	c := partialChange{BatchChange: l, kept: make([]byte, len(t.Mapping.Columns)), stamp: stamp}
	for number, field := range fieldsOf(l.Change.GetAfter().GetValue()) {
		if slices.ContainsFunc(fields, func(d digest) bool { return d.number == number }) {
			c.kept[t.Partial().Columns[number]] = 1
		} else {
			c.rest = append(c.rest, field...)
		}
	}
	return c
}

// fieldsOf yields the encoding of each field of a message, with all its adjacent occurrences. It ends at malformed bytes.
func fieldsOf(message []byte) iter.Seq2[protowire.Number, []byte] {
	return func(yield func(protowire.Number, []byte) bool) {
		r := codec.Reader{Rest: message}
		for start, more := 0, r.Next(); more; {
			number, end := r.Field, start
			for ; more && r.Field == number; more = r.Next() {
				end = len(message) - len(r.Rest)
			}
			if !yield(number, message[start:end]) {
				return
			}
			start = end
		}
	}
}

// queuePartial adds the statement that writes some of changes, and returns the others. If a row no longer has its stamp,
// reading the result calls missed with the changes of the statement, which must then be written whole.
func queuePartial(t *pgtable.Table, work *pgx.Batch, changes []partialChange, missed func([]BatchChange)) ([]partialChange, error) {
	rows, e := NewRows(t, min(len(changes), ChunkRows)), encoder{table: t}
	var kept [][]byte
	var stamps []string
	for len(changes) > 0 && len(kept) < ChunkRows && rows.bytes < MaxStatementBytes {
		c := changes[0]
		values, err := e.encodeAs(c.BatchChange, c.rest)
		if err != nil {
			return nil, err
		}
		rows.Add(c.BatchChange, values)
		changes, kept, stamps = changes[1:], append(kept, c.kept), append(stamps, c.stamp)
	}
	work.Queue(t.Partial().UpdateRows, append(rows.args(), kept, stamps, pgtable.NameOf(t.Mapping))...).
		Exec(func(tag pgconn.CommandTag) error {
			if tag.RowsAffected() != int64(len(kept)) {
				missed(rows.changes)
			}
			return nil
		})
	if t.Tracked() {
		queueInstances(t, work, rows)
	}
	return changes, nil
}

// queueStamp adds the statement that reads the stamp of the rows that the transaction has written to a table. It must follow
// them, because they lock the table against migrations.
func queueStamp(t *pgtable.Table, work *pgx.Batch, stamp *string) {
	work.Queue(t.Partial().SelectStamp, pgtable.NameOf(t.Mapping)).QueryRow(func(row pgx.Row) error { return row.Scan(stamp) })
}

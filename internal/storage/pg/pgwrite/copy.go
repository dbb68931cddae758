package pgwrite

import (
	"encoding/hex"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// selectObstacles reports whether row-level security, which rules out COPY, applies to a table, and whether a Concern has
// rejected rows.
const selectObstacles = `SELECT row_security_active($1::text), EXISTS (SELECT FROM ` + pgtable.RejectedTable + ` WHERE concern = $2)`

// probe finds the new instances that have no row yet. COPY can write those, at about half the cost of an
// upsert.
type probe struct {
	// created is the number of changes that create an instance. If there are enough, stored holds those of their keys
	// that have a row nevertheless, as they do when the log is applied again.
	created int
	stored  map[string]bool
	// rowSecurity and rejected are the results of selectObstacles.
	rowSecurity, rejected bool
}

// queueProbe adds the statements that fill in a probe for changes. It returns nil if the changes are
// too few to be copied, or if the table is imported.
func queueProbe(t *pgtable.Table, work *pgx.Batch, changes []BatchChange) *probe {
	if len(changes) < MinBulkRows || t.Mapping.Existing {
		return nil
	}
	var created []string
	for _, l := range changes {
		if l.creates() {
			created = append(created, l.Change.GetKey())
		}
	}
	p := &probe{created: len(created), stored: map[string]bool{}}
	work.Queue(selectObstacles, pgtable.NameOf(t.Mapping), t.Mapping.Concern).
		QueryRow(func(row pgx.Row) error { return row.Scan(&p.rowSecurity, &p.rejected) })
	work.Queue(pgtable.BeginProbe)
	defer work.Queue(pgtable.EndProbe)
	if p.created < MinBulkRows {
		return p
	}
	keys, _ := t.KeyArgs(created)
	work.Queue(t.SelectKeys, keys...).Query(collectKeys(p.stored))
	return p
}

// collectKeys returns a function that adds keys to a set. It reads rows of key columns, which are selected as text.
func collectKeys(keys map[string]bool) func(pgx.Rows) error {
	return func(rows pgx.Rows) error {
		var parts []string
		for rows.Next() {
			parts = parts[:0]
			for _, part := range rows.RawValues() {
				parts = append(parts, string(part))
			}
			keys[txn.JoinKey(parts...)] = true
		}
		return rows.Err()
	}
}

// creates reports whether a change writes the first row of an instance.
func (l BatchChange) creates() bool {
	return l.op.writes() && l.Change.GetOrigin() == rkcyv1.Origin_ORIGIN_CREATED
}

// split divides changes into those that insert a new row and can be written with COPY (added), and all others.
// added is empty if p is nil, if row-level security rules out COPY, or if there are too few new rows.
func (p *probe) split(changes []BatchChange) (others, added []BatchChange) {
	if p == nil || p.rowSecurity || p.created-len(p.stored) < MinBulkRows {
		return changes, nil
	}
	added = make([]BatchChange, 0, p.created-len(p.stored))
	for _, l := range changes {
		if !l.creates() || p.stored[l.Change.GetKey()] {
			others = append(others, l)
		} else {
			added = append(added, l)
		}
	}
	return others, added
}

// encodeCopy returns the data for the table's COPY statement. It is encoded in advance, because no server timeout ends a
// COPY whose client stalls midway.
//
// The data is in text format, which the server parses according to the actual type of a column. It would misread binary
// data after a migration has changed that type.
func encodeCopy(t *pgtable.Table, changes []BatchChange) ([]byte, error) {
	size := 0
	for _, l := range changes {
		size += len(l.Change.GetAfter().GetValue()) + 100 // a guess, which avoids most reallocations
	}
	data, e := make([]byte, 0, size), encoder{table: t}
	for _, l := range changes {
		values, err := e.encode(l)
		if err != nil {
			return nil, err
		}
		data = appendRow(t, data, l.Change, values)
	}
	return data, nil
}

// appendRow appends the line for an instance's row, including the platform's columns.
func appendRow(t *pgtable.Table, b []byte, c *rkcyv1.Change, values []rkcyimpl.Value) []byte {
	b = appendFields(b, t.Mapping.Columns, values)
	b = strconv.AppendUint(append(b, '\t'), c.GetAfter().GetVersion(), 10)
	b = time.UnixMilli(c.GetEffectiveTimeMs()).UTC().AppendFormat(append(b, '\t'), time.RFC3339Nano)
	return append(b, '\n')
}

// copyNull represents NULL in COPY's text format.
const copyNull = `\N`

// appendFields appends values, separated by tabs. Their types must have been checked.
func appendFields(b []byte, columns []rkcyimpl.Column, values []rkcyimpl.Value) []byte {
	for i, v := range values {
		if i > 0 {
			b = append(b, '\t')
		}
		switch v.Kind {
		case rkcyimpl.KindNull:
			b = append(b, copyNull...)
		case rkcyimpl.KindText:
			b = appendEscaped(b, v.Bytes)
		case rkcyimpl.KindBytes:
			if pgtable.TransferOf(columns[i]) == pgtable.AsText {
				b = appendEscaped(b, v.Bytes)
			} else {
				b = appendBytea(b, v.Bytes)
			}
		case rkcyimpl.KindBool:
			b = strconv.AppendBool(b, v.Bits != 0)
		case rkcyimpl.KindInt32, rkcyimpl.KindInt64:
			b = strconv.AppendInt(b, int64(v.Bits), 10)
		case rkcyimpl.KindFloat32:
			b = strconv.AppendFloat(b, float64(math.Float32frombits(uint32(v.Bits))), 'g', -1, 32)
		case rkcyimpl.KindFloat64:
			b = strconv.AppendFloat(b, math.Float64frombits(v.Bits), 'g', -1, 64)
		}
	}
	return b
}

func appendBytea(b, value []byte) []byte { return hex.AppendEncode(append(b, `\\x`...), value) }

// appendEscaped appends text, and escapes the characters that are special to COPY.
func appendEscaped(b, text []byte) []byte {
	const special, escaped = "\\\t\n\r", `\tnr`
	start := 0
	for i := range len(text) {
		if c := text[i]; c == '\\' || c == '\t' || c == '\n' || c == '\r' {
			b = append(append(b, text[start:i]...), '\\', escaped[strings.IndexByte(special, c)])
			start = i + 1
		}
	}
	return append(b, text[start:]...)
}

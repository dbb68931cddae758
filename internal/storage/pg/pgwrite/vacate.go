package pgwrite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// selectIndex describes the index with the given schema and name, if it belongs to one of the given tables or to a
// partition of one. It returns the position of that table, the columns on which the index depends, those among them
// that are equal in conflicting rows, and the number of the table's columns if a row can be deleted and inserted
// without side effects, or else 0.
const selectIndex = `SELECT t.n - 1,
ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = i.indrelid AND (attnum = ANY(k.columns) OR attnum IN
    (SELECT refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = i.indexrelid AND refobjid = i.indrelid))),
ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = i.indrelid AND attnum = ANY(k.columns) AND i.indisunique
    AND (attnotnull OR to_jsonb(i) ->> 'indnullsnotdistinct' IS DISTINCT FROM 'true')),
(SELECT count(*) FROM pg_attribute WHERE attrelid = r.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
    AND attname NOT LIKE 'rkcy\_%'
    AND NOT r.relhasrules AND NOT EXISTS (SELECT FROM pg_trigger WHERE (tgrelid = r.oid OR tgrelid IN
        (SELECT relid FROM pg_partition_tree(r.oid)))
        AND NOT tgisinternal AND tgname NOT LIKE 'rkcy\_%'))
FROM pg_index AS i CROSS JOIN LATERAL (SELECT (i.indkey::int2[])[0:i.indnkeyatts - 1]) AS k(columns)
JOIN unnest($3::text[]) WITH ORDINALITY AS t(name, n)
    ON to_regclass(t.name) = i.indrelid OR to_regclass(t.name) IN (SELECT relid FROM pg_partition_ancestors(i.indrelid))
JOIN pg_class AS r ON r.oid = to_regclass(t.name)
WHERE i.indexrelid = to_regclass(format('%I.%I', $1::text, $2::text))`

// errNoSpare means that the database has rejected a spare value.
var errNoSpare = errors.New("the spare value is not valid")

// conflict is a unique index or an exclusion constraint that has rejected changes, perhaps only because PostgreSQL
// checks it after each row. The holders of a conflict are the rows that give up a value which another change may take.
type conflict struct {
	table *pgtable.Table
	// columns lists the mapped columns on which the index depends, and equal those among them that are equal in
	// conflicting rows.
	columns, equal []rkcyimpl.Column
	// canReinsert is true if deleting a row and inserting it again has no other effect.
	canReinsert bool
}

// conflictOf returns the conflict that an error reports, or nil if it reports none in a Concern's table.
func conflictOf(ctx context.Context, s *pgtable.Set, db pgtable.Querier, cause error) (*conflict, error) {
	e, ok := errors.AsType[*pgconn.PgError](cause)
	if !ok || e.Code != pgclient.UniqueViolation && e.Code != pgclient.ExclusionViolation {
		return nil, nil // nil means another kind of error
	}
	var names, used, equal []string
	for _, m := range s.Mappings {
		names = append(names, pgtable.NameOf(m))
	}
	var at, stored int
	if err := db.QueryRow(ctx, selectIndex, e.SchemaName, e.ConstraintName,
		names).Scan(&at, &used, &equal, &stored); errors.Is(err, pgx.ErrNoRows) {
		return nil, nil // the index belongs to another table
	} else if err != nil {
		return nil, err
	}
	m := s.Mappings[at]
	c := &conflict{table: s.Tables[m.Concern]}
	for _, column := range m.Columns {
		if slices.Contains(used, column.Name) {
			c.columns = append(c.columns, column)
		}
		if slices.Contains(equal, column.Name) {
			c.equal = append(c.equal, column)
		}
	}
	// Reinserting a row would reset the columns that have no field.
	c.canReinsert = stored == len(m.Columns) &&
		!slices.ContainsFunc(c.table.Referrers(), func(k pgtable.ForeignKey) bool { return k.Action != pgtable.NoAction })
	return c, nil
}

// holders returns a WITH clause and its parameters. It defines rkcy_new as the new rows of changes, and rkcy_holder as
// the holders among the old rows, numbered in the column rkcy_n. The clause is empty if there can be no holders.
func (c *conflict) holders(changes []BatchChange) (with string, args []any, err error) {
	t := c.table
	changes = slices.DeleteFunc(slices.Clone(changes), func(l BatchChange) bool { return l.Partition.Concern != t.Mapping.Concern })
	keys, some := t.KeyArgs(keysOf(changes, opUpsert, opReplace, opOverwrite, opDelete))
	if !some || len(c.columns) == 0 {
		return "", nil, nil
	}
	rows, e := NewRows(t, len(changes)), encoder{table: t}
	for _, l := range changes {
		if l.op.writes() {
			values, err := e.encode(l)
			if err != nil {
				return "", nil, err
			}
			rows.Add(l, values)
		}
	}
	var names, params, values []string
	for i, column := range t.Mapping.Columns {
		if !column.Key && !slices.Contains(c.columns, column) {
			continue
		}
		args, names = append(args, rows.Array(i)), append(names, column.Name)
		params, values = append(params, fmt.Sprintf("$%d::%s", len(args), pgtable.TransferOf(column))),
			append(values, pgtable.WriteAs(column, "u."+pgtable.Quote(column.Name)))
	}
	key := pgtable.ColumnNames(t.Mapping.KeyColumns())
	sameKey := fmt.Sprintf("(%s) = (%s)", pgtable.ColumnList("n.", key), pgtable.ColumnList("h.", key))
	// A holder meets two conditions. It does not keep its indexed values, which is also true if it is deleted. They are
	// compared as text, because not every type has an equality operator. And another new row wants them, as far as
	// c.equal can tell: for an expression or an exclusion constraint, that is any other new row.
	unchanged := sameKey
	for _, column := range c.columns {
		unchanged += fmt.Sprintf(" AND n.%[1]s::text IS NOT DISTINCT FROM h.%[1]s::text", pgtable.Quote(column.Name))
	}
	wanted := "NOT " + sameKey
	for _, column := range c.equal {
		wanted += fmt.Sprintf(" AND n.%[1]s = h.%[1]s", pgtable.Quote(column.Name))
	}
	with = fmt.Sprintf(`WITH rkcy_new (%[1]s) AS (SELECT %[2]s FROM unnest(%[3]s) AS u(%[1]s)),
rkcy_holder AS (SELECT %[4]s, row_number() OVER ()::int AS rkcy_n FROM %[5]s AS h WHERE %[6]s
AND NOT EXISTS (SELECT FROM rkcy_new AS n WHERE %[7]s) AND EXISTS (SELECT FROM rkcy_new AS n WHERE %[8]s)) `,
		pgtable.ColumnList("", names), strings.Join(values, ", "), strings.Join(params, ", "), pgtable.ColumnList("", key),
		pgtable.NameOf(t.Mapping), t.Where(len(args)+1), unchanged, wanted)
	return with, append(args, keys...), nil
}

// spareUpdates returns alternative statements that give the holders spare values. Each must follow the clause that
// conflict.holders returns.
func (c *conflict) spareUpdates() (statements []string) {
	m := c.table.Mapping
	key := pgtable.ColumnNames(m.KeyColumns())
	for _, column := range c.columns {
		for _, value := range spareValues(pgtable.NameOf(m), column) {
			statements = append(statements, fmt.Sprintf("UPDATE %s AS t SET %s = %s FROM rkcy_holder AS h WHERE (%s) = (%s)",
				pgtable.NameOf(m), pgtable.Quote(column.Name), value, pgtable.ColumnList("t.", key), pgtable.ColumnList("h.", key)))
		}
	}
	return statements
}

var lengthLimit = regexp.MustCompile(`^character.*\((\d+)\)$`)

// spareValues returns alternative expressions for a value that no row has or will have in a column. The database
// decides which of them the table's other constraints allow.
func spareValues(table string, c rkcyimpl.Column) (values []string) {
	if c.Key {
		return nil
	}
	if !c.NotNull {
		values = append(values, "NULL")
	}
	name := pgtable.Quote(c.Name)
	taken := fmt.Sprintf("(SELECT %[1]s FROM %[2]s UNION ALL SELECT %[1]s FROM rkcy_new) AS taken(v)", name, table)
	// In these expressions, h.rkcy_n gives each holder a different value.
	unused := func(candidates string) string {
		return fmt.Sprintf("(ARRAY(%s EXCEPT SELECT v FROM %s ORDER BY 1))[h.rkcy_n]", candidates, taken)
	}
	beyond := func(step string) []string {
		return []string{fmt.Sprintf("(SELECT max(v) FROM %s) + %s", taken, step), fmt.Sprintf("(SELECT min(v) FROM %s) - %s", taken, step)}
	}
	const random = "replace(gen_random_uuid()::text, '-', '')"
	switch typ := pgtable.WithoutLimit(c.Type); typ {
	case pgtype.Smallint, pgtype.Integer, pgtype.Bigint, pgtype.Real, pgtype.Double, "numeric", "date":
		// A CHECK constraint or the range of the type may rule out both ends, so a gap between the values is the last
		// resort.
		return append(append(values, beyond("h.rkcy_n")...), unused("SELECT v + 1 FROM "+taken))
	case pgtype.Timestamp, pgtype.TimestampTZ, "time without time zone":
		return append(values, beyond("h.rkcy_n * interval '1 second'")...)
	case pgtype.Text, "character", "character varying", "public.citext":
		length := "32"
		if parts := lengthLimit.FindStringSubmatch(c.Type); parts != nil {
			length = parts[1]
		}
		// The first value keeps most of the format, such as that of an email address.
		return append(values, fmt.Sprintf("left(%s, 12) || t.%s", random, name), fmt.Sprintf("left(%s, %s)", random, length))
	case "uuid":
		return append(values, "gen_random_uuid()")
	case pgtype.Bytea:
		return append(values, "uuid_send(gen_random_uuid())")
	case pgtype.Boolean: // the predicate of a partial SQL index
		return append(values, "false", "true")
	default:
		if _, err := pgtype.FormOf(typ, nil); err != nil && c.Text && strings.Contains(typ, ".") { // an enum
			values = append(values, unused(fmt.Sprintf("SELECT unnest(enum_range(NULL::%s))", typ)))
		}
		return values
	}
}

// spare is a statement that gives the holders of a conflict spare values.
type spare struct {
	sql  string
	args []any
}

// queue adds the statement. If the database rejects its values, reading its result yields errNoSpare.
func (s spare) queue(work *pgx.Batch) {
	work.Queue(s.sql, s.args...).Fn = func(results pgx.BatchResults) error {
		_, err := results.Exec()
		if err != nil && pgclient.Classify(err) == pgclient.ClassRow {
			return errNoSpare
		}
		return err
	}
}

// tryVacating is like try, but lets changes take unique values from each other, in any order and in cycles. If an index
// rejects them and has at least minHolders holders, it first gives these spare values, as an application would. If the
// table has too few, it deletes the rows and inserts them again, provided that this has no other effect.
// The last resort is bisector.rotate.
func (s *Bisector) tryVacating(ctx context.Context, changes []BatchChange, minHolders int) error {
	var spares []spare
	var seen []*conflict
	failure := s.try(ctx, changes)
	// An error names only one index. Each round adds the spare values for that one, and may then run into the next.
	for errors.Is(failure, pgtable.ErrRejected) && len(changes) > minHolders {
		c, err := conflictOf(ctx, s.Set, s.DB, failure)
		if err != nil {
			return err
		}
		// If an index rejects the changes again after it was vacated, the duplicate is real.
		if c == nil || slices.ContainsFunc(seen, func(o *conflict) bool {
			return o.table == c.table && slices.Equal(o.columns, c.columns)
		}) {
			break
		}
		seen = append(seen, c)
		with, args, err := c.holders(changes)
		if err != nil || with == "" {
			return cmp.Or(err, failure)
		}
		var holders int
		if err := s.run(ctx, func(work *pgx.Batch) error {
			work.Queue(with+"SELECT count(*) FROM rkcy_holder", args...).QueryRow(func(row pgx.Row) error { return row.Scan(&holders) })
			return nil
		}); err != nil || holders < minHolders {
			return cmp.Or(err, failure)
		}
		err = errNoSpare
		for _, update := range c.spareUpdates() {
			more := append(slices.Clip(spares), spare{with + update, args})
			// The spare value is valid, even if the changes have failed for another reason, so later rounds keep it.
			if err = s.try(ctx, changes, more...); !errors.Is(err, errNoSpare) {
				spares = more
				break
			}
		}
		if errors.Is(err, errNoSpare) && c.canReinsert {
			changes = slices.Clone(changes)
			for i, l := range changes {
				if l.op == opUpsert && l.Partition.Concern == c.table.Mapping.Concern {
					changes[i].op = opReinsert
				}
			}
			err = s.try(ctx, changes, spares...)
		}
		// rotate vacates only this index, so it cannot help if an earlier one needs spare values too.
		if errors.Is(err, errNoSpare) && len(changes) <= maxRotated && len(spares) == 0 {
			err = s.rotate(ctx, c, changes)
		}
		if errors.Is(err, errNoSpare) {
			break
		}
		// The changes are known to exchange values, so any further index is vacated however few holders it has.
		failure, minHolders = err, 1
	}
	return failure
}

// maxRotated limits the number of changes that are passed to rotate, which takes quadratic time.
const maxRotated = 64

// rotate writes changes one at a time, and gives one holder a spare value whenever none can be written. It thus needs
// only one spare value. If the error is errNoSpare, it has written nothing.
func (s *Bisector) rotate(ctx context.Context, c *conflict, changes []BatchChange) error {
	if _, err := s.DB.Exec(ctx, "SAVEPOINT rotation"); err != nil {
		return err
	}
	for vacated := false; len(changes) > 0; {
		var left []BatchChange
		for _, l := range changes {
			if err := s.try(ctx, []BatchChange{l}); errors.Is(err, pgtable.ErrRejected) {
				left = append(left, l)
			} else if err != nil {
				return err
			}
		}
		if len(left) < len(changes) {
			changes, vacated = left, false
			continue
		}
		err := errNoSpare
		// If vacating one holder has not let any change through, the changes are not a cycle that this can break.
		if !vacated {
			vacated, err = true, s.vacateOne(ctx, c, changes)
		}
		if errors.Is(err, errNoSpare) {
			_, rollbackErr := s.DB.Exec(ctx, "ROLLBACK TO rotation; RELEASE rotation")
			return cmp.Or(rollbackErr, err)
		}
		if err != nil {
			return err
		}
	}
	_, err := s.DB.Exec(ctx, "RELEASE rotation")
	return err
}

// vacateOne gives one holder a spare value, or returns errNoSpare.
func (s *Bisector) vacateOne(ctx context.Context, c *conflict, changes []BatchChange) error {
	with, args, err := c.holders(changes)
	if err != nil || with == "" {
		return cmp.Or(err, errNoSpare)
	}
	for _, update := range c.spareUpdates() {
		err := s.run(ctx, func(work *pgx.Batch) error {
			work.Queue(with+update+" AND h.rkcy_n = 1", args...)
			return nil
		})
		if !errors.Is(err, pgtable.ErrRejected) {
			return err
		}
	}
	return errNoSpare
}

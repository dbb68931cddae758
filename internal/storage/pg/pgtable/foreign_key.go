package pgtable

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// ForeignKey is a foreign key that refers to a mapped table.
type ForeignKey struct {
	name string
	// Child and parent are the Concerns of the referring and the referenced table. child is empty if the
	// referring table is not mapped.
	Child, parent string
	// table is the quoted name of the referring table.
	table string
	// columns are the referring columns, and refers the referenced ones.
	columns, refers []string
	// Action is the ON DELETE action, as in pg_constraint.confdeltype.
	Action string
	// Readable is true if the session can read all rows of the referring table.
	Readable bool
	// Managed is true if instances determine which rows refer to a row. Otherwise other programs do.
	Managed bool
	// Hidden is true if the foreign key is managed only because it cascades: the platform writes none of its columns.
	Hidden bool
	// Stored lists the columns of the referenced table that are not generated, and numbered those among them that are
	// GENERATED ALWAYS AS IDENTITY.
	Stored, Numbered []string
}

// Values of ForeignKey.action.
const (
	NoAction = "a"
	restrict = "r"
	cascade  = "c"
)

// acts reports whether deleting a referenced row changes the referring rows.
func (k ForeignKey) acts() bool { return k.Action != NoAction && k.Action != restrict }

// managedBy returns the fields managed and hidden, given the mapping of the child Concern.
func (k ForeignKey) managedBy(child rkcyimpl.Mapping) (managed, hidden bool) {
	if child.InsertOnly {
		return false, false
	}
	if slices.ContainsFunc(child.Columns, func(c rkcyimpl.Column) bool {
		return slices.Contains(k.columns, c.Name)
	}) {
		return true, false
	}
	return k.Action == cascade, k.Action == cascade
}

// Pins reports whether a row cannot be deleted and inserted again while instances refer to it.
func (k ForeignKey) Pins() bool { return k.Managed && k.Action != NoAction }

// Referring returns a query for the other rows that refer to the row with the alias p.
func (k ForeignKey) Referring() string {
	query := fmt.Sprintf("SELECT FROM %s AS c WHERE (%s) = (%s)", k.table, ColumnList("c.", k.columns), ColumnList("p.", k.refers))
	if k.Child == k.parent {
		query += " AND (c.tableoid, c.ctid) <> (p.tableoid, p.ctid)"
	}
	return query
}

// ColumnList returns quoted column names, each with a prefix, separated by commas.
func ColumnList(prefix string, names []string) string {
	list := make([]string, len(names))
	for i, name := range names {
		list[i] = prefix + Quote(name)
	}
	return strings.Join(list, ", ")
}

func ColumnNames(columns []rkcyimpl.Column) []string {
	names := make([]string, len(columns))
	for i, c := range columns {
		names[i] = c.Name
	}
	return names
}

// Referrers returns the foreign keys that refer to the table.
func (t *Table) Referrers() []ForeignKey {
	if keys := t.foreignKeys.Load(); keys != nil {
		return *keys
	}
	return nil
}

// QueueUnreferenced adds a statement that fails like a violation of k if one of the given rows meets a condition.
// keys is a result of KeyArgs.
func (t *Table) QueueUnreferenced(work *pgx.Batch, k ForeignKey, condition string, keys []any, problem string) {
	query := fmt.Sprintf("SELECT ROW(%s)::text FROM %s AS p WHERE %s AND %s LIMIT 1",
		ColumnList("", ColumnNames(t.Mapping.KeyColumns())), NameOf(t.Mapping), t.Where(1), condition)
	work.Queue(query, keys...).Query(func(rows pgx.Rows) error {
		if !rows.Next() {
			return rows.Err()
		}
		return &pgconn.PgError{
			Severity: "ERROR", Code: pgclient.ForeignKeyViolation, Message: problem, Detail: string(rows.RawValues()[0]),
			TableName: k.table, ConstraintName: k.name,
		}
	})
}

// cascadeProblem explains why a row is not deleted although PostgreSQL would delete it.
const cascadeProblem = "deleting the row would make PostgreSQL change the rows of instances that still refer to it; " +
	"delete or change those instances"

// QueueNoCascade adds the statements that fail if deleting the given rows would change the rows of other instances,
// which the processors would never learn.
func (t *Table) QueueNoCascade(work *pgx.Batch, keys []any) {
	for _, k := range t.Referrers() {
		if !k.Managed || !k.acts() {
			continue
		}
		query := k.Referring()
		if k.Child == k.parent { // one statement deletes all of the rows
			query += " AND NOT (" + t.Where(1) + ")"
		}
		t.QueueUnreferenced(work, k, "EXISTS ("+query+")", keys, cascadeProblem)
	}
}

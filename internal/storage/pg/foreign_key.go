package pg

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// foreignKey is a foreign key that refers to a mapped table.
type foreignKey struct {
	name string
	// child and parent are the Concerns of the referring and the referenced table. child is empty if the
	// referring table is not mapped.
	child, parent string
	// fromChildTable and toChildTable are true if the respective table is a storage.ChildTable.
	fromChildTable, toChildTable bool
	// table is the quoted name of the referring table.
	table string
	// columns are the referring columns, and refers the referenced ones.
	columns, refers []string
	// action is the ON DELETE action, as in pg_constraint.confdeltype.
	action string
	// readable is true if the session can read all rows of the referring table.
	readable bool
	// managed is true if instances determine which rows refer to a row. Otherwise other programs do.
	managed bool
	// hidden is true if the foreign key is managed only because it cascades: the platform writes none of its columns.
	hidden bool
	// stored lists the columns of the referenced table that are not generated, and numbered those among them that are
	// GENERATED ALWAYS AS IDENTITY.
	stored, numbered []string
}

// Values of foreignKey.action.
const (
	noAction = "a"
	restrict = "r"
	cascade  = "c"
)

// acts reports whether deleting a referenced row changes the referring rows.
func (k foreignKey) acts() bool { return k.action != noAction && k.action != restrict }

// managedBy returns the fields managed and hidden, given the mapping of the child Concern.
func (k foreignKey) managedBy(child storage.Mapping) (managed, hidden bool) {
	if child.InsertOnly {
		return false, false
	}
	if k.fromChildTable || slices.ContainsFunc(child.Columns, func(c storage.Column) bool {
		return slices.Contains(k.columns, c.Name)
	}) {
		return true, false
	}
	return k.action == cascade, k.action == cascade
}

// pins reports whether a row cannot be deleted and inserted again while instances refer to it.
func (k foreignKey) pins() bool { return k.managed && k.action != noAction }

// referring returns a query for the other rows that refer to the row with the alias p.
func (k foreignKey) referring() string {
	query := fmt.Sprintf("SELECT FROM %s AS c WHERE (%s) = (%s)", k.table, columnList("c.", k.columns), columnList("p.", k.refers))
	if k.child == k.parent {
		query += " AND (c.tableoid, c.ctid) <> (p.tableoid, p.ctid)"
	}
	return query
}

// columnList returns quoted column names, each with a prefix, separated by commas.
func columnList(prefix string, names []string) string {
	list := make([]string, len(names))
	for i, name := range names {
		list[i] = prefix + quote(name)
	}
	return strings.Join(list, ", ")
}

func columnNames(columns []storage.Column) []string {
	names := make([]string, len(columns))
	for i, c := range columns {
		names[i] = c.Name
	}
	return names
}

// referrers returns the foreign keys that refer to the table, except for those of its own child tables.
func (t *table) referrers() []foreignKey {
	if keys := t.foreignKeys.Load(); keys != nil {
		return *keys
	}
	return nil
}

// queueUnreferenced adds a statement that fails like a violation of k if one of the given rows meets a condition.
// keys is a result of keyArgs.
func (t *table) queueUnreferenced(work *pgx.Batch, k foreignKey, condition string, keys []any, problem string) {
	query := fmt.Sprintf("SELECT ROW(%s)::text FROM %s AS p WHERE %s AND %s LIMIT 1",
		columnList("", columnNames(t.mapping.KeyColumns())), nameOf(t.mapping), t.where(1), condition)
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

// queueNoCascade adds the statements that fail if deleting the given rows would change the rows of other instances,
// which the processors would never learn.
func (t *table) queueNoCascade(work *pgx.Batch, keys []any) {
	for _, k := range t.referrers() {
		if !k.managed || !k.acts() {
			continue
		}
		query := k.referring()
		if k.child == k.parent { // one statement deletes all of the rows
			query += " AND NOT (" + t.where(1) + ")"
		}
		t.queueUnreferenced(work, k, "EXISTS ("+query+")", keys, cascadeProblem)
	}
}

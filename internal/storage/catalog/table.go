package catalog

import (
	"context"
	_ "embed"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"
)

// NewestVersion is the newest major version of PostgreSQL whose catalog this package understands.
const NewestVersion = 19

// Table describes a table, including all its partitions. Single letters are the codes that the
// system catalogs use.
type Table struct {
	Schema string `json:"schema"`
	Name   string `json:"name"`
	// Found is true if the table is on the search path, so its name needs no schema qualifier.
	Found bool   `json:"found"`
	Kind  string `json:"kind"` // pg_class.relkind
	// Version is the major version of the server.
	Version int `json:"version"`
	// Encoding is the encoding of the database.
	Encoding string `json:"encoding"`
	// TimeZone is the session's time zone, in which defaults are evaluated.
	TimeZone string `json:"time_zone"`
	// RowSecurity is true if row-level security is enabled.
	RowSecurity bool `json:"row_security"`
	// Filtered is true if row-level security can hide rows from the current role.
	Filtered bool `json:"-"`
	// Denied lists the privileges on the table that the current role lacks.
	Denied []string `json:"denied"`
	// Heirs lists the tables that inherit from this one, other than partitions.
	Heirs []string `json:"heirs"`
	// Rewrites lists the enabled rewrite rules.
	Rewrites []string `json:"rewrites"`
	// Parts lists the table itself, followed by its partitions at all levels.
	Parts   []Part   `json:"parts"`
	Columns []Column `json:"columns"`
	// Indexes lists the indexes that writes maintain, with the primary key first.
	Indexes     []Index      `json:"indexes"`
	Constraints []Constraint `json:"constraints"`
	// Referrers lists the foreign keys that refer to the table.
	Referrers []Referrer `json:"referrers"`
	Triggers  []Trigger  `json:"triggers"`
}

// Part is a table or one of its partitions.
type Part struct {
	Name        string `json:"name"`
	Kind        string `json:"kind"`        // pg_class.relkind
	Persistence string `json:"persistence"` // pg_class.relpersistence
	// Method is the table access method. It may be empty for a partitioned table.
	Method string `json:"method"`
	// Bound is the condition that the rows of a partition meet, or "" if there is none.
	Bound string `json:"bound"`
	// Gaps is true for a partitioned table if some values have no partition.
	Gaps bool `json:"gaps"`
	// NotNull lists the columns that are NOT NULL in this part.
	NotNull []string `json:"not_null"`
	// Publications lists the publications that can make PostgreSQL reject updates and deletions.
	Publications []string `json:"publications"`
	// Subscribed is true if logical replication writes to the part.
	Subscribed bool `json:"subscribed"`
	// Unknown describes the dependent objects whose kind this package does not know.
	Unknown []string `json:"unknown"`
}

// Column is a column of a table.
type Column struct {
	Name string `json:"name"`
	// Type is the type name, in the format of rkcyimpl.Column.Type.
	Type    string `json:"type"`
	NotNull bool   `json:"not_null"`
	// Default is the default or generation expression, or "" if there is none.
	Default   string   `json:"default"`
	Labels    []string `json:"labels"`    // labels, if Type is an enum
	Identity  string   `json:"identity"`  // pg_attribute.attidentity
	Generated string   `json:"generated"` // pg_attribute.attgenerated
	// Sequence names the sequence that supplies the column's default values, if any.
	Sequence string `json:"sequence"`
	// Collation names the column's collation if that is nondeterministic, and is "" otherwise.
	Collation string `json:"collation"`
	// Constrained is true if Type is a domain with constraints.
	Constrained bool `json:"constrained"`
}

// Index is an index of a table, or of only one of its partitions.
type Index struct {
	Name string `json:"name"`
	// Partition names the partition, and is "" for an index of the whole table.
	Partition string `json:"partition"`
	Method    string `json:"method"`
	// Columns lists the key columns in index order. An expression is listed as "".
	Columns []string `json:"columns"`
	// Included lists the columns of the INCLUDE clause.
	Included []string `json:"included"`
	// Expressions holds the expressions among Columns, separated by commas.
	Expressions      string `json:"expressions"`
	Where            string `json:"where"`
	Unique           bool   `json:"unique"`
	Primary          bool   `json:"primary"`
	Exclusion        bool   `json:"exclusion"`
	Immediate        bool   `json:"immediate"`
	Valid            bool   `json:"valid"`
	NullsNotDistinct bool   `json:"nulls_not_distinct"`
	// Inexact lists the columns whose operator class or collation may not use the equality of their type.
	Inexact []string `json:"inexact"`
	// Custom is true if Expressions or Where uses a function or operator that is not built in.
	Custom bool `json:"custom"`
}

// Constraint is an enforced constraint of a table, or of only one of its partitions.
type Constraint struct {
	Name string `json:"name"`
	// Partition names the partition, and is "" for a constraint of the whole table.
	Partition string   `json:"partition"`
	Kind      string   `json:"kind"` // pg_constraint.contype
	Columns   []string `json:"columns"`
	Validated bool     `json:"validated"`
	// Expr is the expression of a CHECK constraint.
	Expr string `json:"expr"`
	// Custom is true if Expr uses a function or operator that is not built in.
	Custom bool `json:"custom"`

	// The remaining fields describe a foreign key.
	Schema     string   `json:"schema"`
	Table      string   `json:"table"`
	Refers     []string `json:"refers"`
	OnDelete   string   `json:"on_delete"` // pg_constraint.confdeltype
	Match      string   `json:"match"`     // pg_constraint.confmatchtype
	Period     bool     `json:"period"`
	Deferrable bool     `json:"deferrable"`
}

// Referrer is an enforced foreign key, as seen from the table that it refers to.
type Referrer struct {
	Name string `json:"name"`
	// Schema and Table name the referring table.
	Schema string `json:"schema"`
	Table  string `json:"table"`
	// Refers lists the referenced columns.
	Refers []string `json:"refers"`
	// Yields is true if the foreign key cannot prevent a deletion: it cascades to a table that has
	// neither triggers nor referrers.
	Yields bool `json:"yields"`
}

// Trigger is an enabled trigger on INSERT, UPDATE or DELETE that does not belong to the platform.
type Trigger struct {
	Name     string `json:"name"`
	Function string `json:"function"`
	// Before is true for a BEFORE ... FOR EACH ROW trigger, which can modify the row being written.
	Before bool `json:"before"`
}

// readTables returns one row for each name in $1. It holds a Table as JSON, or NULL if there is no such table.
//
//go:embed tables.sql
var readTables string

// SelectFiltered reports whether row-level security can hide rows of the table named $1 from the current
// role. It cannot if each command that the role may run has a policy with USING (true), and no restrictive one.
const SelectFiltered = `SELECT row_security_active(t) AND EXISTS (
    SELECT FROM (VALUES ('r', 'SELECT'), ('w', 'UPDATE'), ('d', 'DELETE')) AS c(code, privilege)
        WHERE has_table_privilege(t, c.privilege) AND (
        SELECT bool_and(p.polpermissive) AND bool_or(pg_get_expr(p.polqual, t) = 'true') FROM pg_policy p
        WHERE p.polrelid = t AND p.polcmd::text IN ('*', c.code) AND EXISTS (SELECT FROM unnest(p.polroles) AS r
            WHERE r = 0 OR pg_has_role(r, 'USAGE'))) IS NOT TRUE)
FROM CAST($1::text::regclass AS oid) AS t`

// ErrFiltered describes a table for which SelectFiltered returns true.
var ErrFiltered = errors.New(filteredProblem + "; " + filteredRemedy)

const (
	filteredProblem = "row-level security can hide rows from this role, and the platform would treat their keys as unused"
	filteredRemedy  = "give the role a policy with USING (true) or the attribute BYPASSRLS, or disable row-level security"
)

// setFormats fixes the settings that affect how expressions are printed.
const setFormats = `SET LOCAL datestyle = 'ISO'; SET LOCAL standard_conforming_strings = on; SET LOCAL quote_all_identifiers = off;
SET LOCAL extra_float_digits = 1; SET LOCAL jit = off`

// Database is a connection or a pool.
type Database interface {
	BeginTx(context.Context, pgx.TxOptions) (pgx.Tx, error)
}

// Read describes the named tables, in order. Names use SQL syntax, such as orders, shop.orders or
// "Orders". The result for a table that does not exist is nil.
func Read(ctx context.Context, db Database, names ...string) (tables []*Table, err error) {
	err = pgx.BeginTxFunc(ctx, db, pgx.TxOptions{AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		tables, err = read(ctx, tx.Conn(), names)
		return err
	})
	return tables, err
}

// ReadUncommitted is like Read, but sees the changes of the connection's open transaction, if it has one.
func ReadUncommitted(ctx context.Context, conn *pgx.Conn, names ...string) ([]*Table, error) {
	if conn.PgConn().TxStatus() == 'I' {
		return Read(ctx, conn, names...)
	}
	// The savepoint keeps the formats from applying to the rest of the transaction.
	if _, err := conn.Exec(ctx, "SAVEPOINT rkcy_catalog"); err != nil {
		return nil, err
	}
	tables, err := read(ctx, conn, names)
	if err == nil {
		_, err = conn.Exec(ctx, "ROLLBACK TO rkcy_catalog; RELEASE rkcy_catalog")
	}
	return tables, err
}

// read implements Read on a connection that is in a transaction.
func read(ctx context.Context, conn *pgx.Conn, names []string) ([]*Table, error) {
	if _, err := conn.Exec(ctx, setFormats); err != nil {
		return nil, err
	}
	rows, err := conn.Query(ctx, readTables, names)
	if err != nil {
		return nil, err
	}
	tables, err := pgx.CollectRows(rows, pgx.RowTo[*Table])
	if err != nil {
		return nil, err
	}
	for i, t := range tables {
		if t != nil && t.RowSecurity {
			if err := conn.QueryRow(ctx, SelectFiltered, names[i]).Scan(&t.Filtered); err != nil {
				return nil, err
			}
		}
	}
	return tables, nil
}

// Column returns the named column, or the zero Column if there is none.
func (t *Table) Column(name string) Column {
	if i := slices.IndexFunc(t.Columns, func(c Column) bool { return c.Name == name }); i >= 0 {
		return t.Columns[i]
	}
	return Column{}
}

// Identifies reports whether the columns of an index can serve as the key of the table.
func (t *Table) Identifies(x Index) bool {
	return x.Unique && x.Valid && x.Immediate && !x.Exclusion && x.Where == "" && x.Partition == "" && !t.anyNullable(x.Columns)
}

// anyNullable reports whether any of the named columns can be NULL. An expression can.
func (t *Table) anyNullable(columns []string) bool {
	return slices.ContainsFunc(columns, func(name string) bool { return !t.Column(name).NotNull })
}

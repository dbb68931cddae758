package pg

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// The tables that the platform's migrations create.
var (
	// positionTables record how far the database has applied the log. Their rows are never deleted.
	positionTables = []string{pgtable.PositionTable, appliedOffsetTable}
	// stateTables hold the platform's own state, which is valid only together with the log.
	stateTables = []string{
		pgtable.RejectedTable, pgtable.InstanceTable, deletedTable, outcomeTable, pendingTable, platformTable, erasureTable,
		pgtable.ModelTable,
		signatureTable, scheduledTable, scheduledTotalTable,
		pgtable.IndexTable, entryTable,
	}
	// platformTables adds the table that only the write guards change.
	platformTables = slices.Concat(positionTables, stateTables, []string{insertionTable})
)

// found describes a column that exists in the database.
type found struct {
	name, typ         string
	notNull, unfilled bool // unfilled is true if the column has no default and is not generated
}

// readColumns lists the columns of the given tables. Types outside pg_catalog are always
// schema-qualified, regardless of the search path.
const readColumns = `SELECT t.name, a.attname, CASE y.typnamespace WHEN 'pg_catalog'::regnamespace THEN format_type(a.atttypid, a.atttypmod)
        ELSE format('%I.%I', (SELECT nspname FROM pg_namespace WHERE oid = y.typnamespace), y.typname) END,
    a.attnotnull, NOT a.atthasdef AND a.attidentity = '' AND a.attgenerated = ''
FROM unnest($1::text[]) AS t(name)
JOIN pg_attribute a ON a.attrelid = to_regclass(t.name)
JOIN pg_type y ON y.oid = a.atttypid
WHERE a.attnum > 0 AND NOT a.attisdropped
ORDER BY t.name, a.attnum`

// readUnique lists the columns, sorted by name, of each primary key and unique index.
const readUnique = `SELECT t.name, array_agg(a.attname::text ORDER BY a.attname::text COLLATE "C")
FROM unnest($1::text[]) AS t(name)
JOIN pg_index i ON i.indrelid = to_regclass(t.name)
JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY((i.indkey::int2[])[0:i.indnkeyatts - 1])
WHERE i.indisunique AND i.indisvalid AND i.indimmediate AND i.indpred IS NULL AND i.indexprs IS NULL
GROUP BY t.name, i.indexrelid`

// CheckSchema checks that the database has the tables that the mappings need. The error lists every
// difference, unless the database could not be queried (see pgclient.IsUnavailable). If there is none, it checks
// that the tables have no features that the Concerns do not allow for (see ErrUnsafeSchema).
func (t *Target) CheckSchema(ctx context.Context) error {
	have, unique, err := t.inspect(ctx)
	if err != nil {
		return pgclient.SchemaError(err)
	}
	var errs []error
	for _, table := range platformTables {
		if len(have[table]) == 0 {
			errs = append(errs, fmt.Errorf("table %s is missing", table))
		}
	}
	for _, m := range t.cfg.Mappings {
		w := pgtable.Wanted(m)
		if len(have[w.Table]) == 0 {
			errs = append(errs, fmt.Errorf("table %s of %s is missing", w.Table, m.Concern))
			continue
		}
		errs = append(errs, tableDifferences(w, m.Concern, have[w.Table], unique[w.Table])...)
	}
	if len(errs) > 0 {
		return fmt.Errorf("postgres: the database schema does not match the mappings; %s\n%w", pgclient.MigrateHint, errors.Join(errs...))
	}
	if err := t.releases.check(ctx); err != nil {
		return err
	}
	return checkRules(ctx, t)
}

// tableNames returns the quoted names of the required tables.
func tableNames(mappings []rkcyimpl.Mapping) []string {
	names := slices.Clone(platformTables)
	for _, m := range mappings {
		names = append(names, pgtable.NameOf(m))
	}
	return names
}

// inspect returns the columns and unique indexes of the required tables that exist. Both maps are
// keyed by quoted table name.
func (t *Target) inspect(ctx context.Context) (have map[string][]found, unique map[string][][]string, err error) {
	tx, err := t.pool.BeginTx(ctx, pgx.TxOptions{AccessMode: pgx.ReadOnly})
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }()
	if _, err := tx.Exec(ctx, pgtable.StandardSettings); err != nil {
		return nil, nil, err
	}
	names := tableNames(t.cfg.Mappings)
	rows, err := tx.Query(ctx, readColumns, names)
	if err != nil {
		return nil, nil, err
	}
	have = map[string][]found{}
	var table string
	var c found
	_, err = pgx.ForEachRow(rows, []any{&table, &c.name, &c.typ, &c.notNull, &c.unfilled}, func() error {
		have[table] = append(have[table], c)
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	if rows, err = tx.Query(ctx, readUnique, names); err != nil {
		return nil, nil, err
	}
	unique = map[string][][]string{}
	var columns []string
	_, err = pgx.ForEachRow(rows, []any{&table, &columns}, func() error {
		unique[table] = append(unique[table], slices.Clone(columns))
		return nil
	})
	return have, unique, err
}

func tableDifferences(w pgtable.WantedTable, concern string, have []found, unique [][]string) []error {
	var errs []error
	fault := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("table %s: "+format, append([]any{w.Table}, args...)...))
	}
	wanted := map[string]bool{}
	complete := len(w.Primary) > 0
	for _, c := range w.Columns {
		wanted[c.Name] = true
		i := slices.IndexFunc(have, func(f found) bool { return f.name == c.Name })
		if i < 0 {
			fault("column %s %s is missing", c.Name, c.Type)
			complete = complete && !slices.Contains(w.Primary, c.Name)
			continue
		}
		if !fits(c.Type, have[i].typ) {
			fault("column %s is %s, want %s", c.Name, have[i].typ, c.Type)
		}
		if !c.Key && !c.NotNull && have[i].notNull {
			fault("column %s is NOT NULL, but its field may be unset", c.Name)
		}
	}
	if complete && !slices.ContainsFunc(unique, func(u []string) bool { return slices.Equal(u, w.Primary) }) {
		fault("column %s is not the primary key", strings.Join(w.Primary, ", "))
	}
	for _, f := range have {
		if !wanted[f.name] && f.notNull && f.unfilled {
			fault("column %s is NOT NULL without a default, and the mapping of %s does not know it", f.name, concern)
		}
	}
	return errs
}

// fits reports whether a column's actual type (have) is compatible with the type that the mapping
// requires (want). Integer and float columns may have been widened.
func fits(want, have string) bool {
	switch want {
	case have:
		return true
	case pgtype.Integer:
		return have == pgtype.Bigint
	case pgtype.Real:
		return have == pgtype.Double
	case pgtype.Text:
		return strings.HasPrefix(have, "character varying") && !strings.Contains(have, "(")
	}
	return false
}

var (
	// ErrNotMigrated is wrapped by the error for a database that has pending migrations.
	ErrNotMigrated = errors.New("the database lacks migrations")
	// ErrUnguarded is wrapped by the error for tables that InstallGuards has yet to protect.
	ErrUnguarded = errors.New("the write guard is missing or disabled")
)

// CheckMigrated is like Target.CheckSchema, but first requires that no migration is pending. The
// schema does not reveal a migration that only updates rows or adds a constraint. The error names the remedy.
func CheckMigrated(ctx context.Context, t *Target, migrations fs.FS) error {
	pending, err := pgmigrate.Pending(ctx, t.cfg.DSN, migrations)
	if err != nil {
		return err
	}
	if len(pending) > 0 {
		return txn.Errorf(errcode.FailedPrecondition, "%w: %s; run \"db migrate\"", ErrNotMigrated, strings.Join(pending, ", "))
	}
	err = t.CheckSchema(ctx)
	if err == nil || errors.Is(err, ErrUnsafeSchema) || pgclient.IsUnavailable(err) {
		return err
	}
	return txn.Errorf(errcode.FailedPrecondition, "all migrations are applied, but the schema is incomplete; "+
		"run \"db draft\" to generate the missing migration: %w", err)
}

// CheckCurrent returns an error unless the database is up to date. Every command that says so must ask this function.
// A starting process asks less, because it must also run on the tables of a newer release.
func CheckCurrent(ctx context.Context, t *Target, migrations fs.FS) error {
	if err := CheckMigrated(ctx, t, migrations); err != nil {
		return err
	}
	tables, err := Unguarded(ctx, t)
	if err != nil {
		return err
	}
	if len(tables) > 0 {
		return txn.Errorf(errcode.FailedPrecondition,
			"other programs can write to %s, because %w; run \"db migrate\", and then \"db verify\"",
			strings.Join(tables, ", "), ErrUnguarded)
	}
	return CheckSignatures(ctx, t)
}

package pg

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// guardSetting is the session variable that storage workers set to "on" in their transactions.
	guardSetting  = "rkcy.writer"
	guardFunction = "rkcy_guard"
)

// Guards returns statements that make PostgreSQL reject writes by other programs to existing
// tables: updates of mapped columns, inserts, deletes and truncation.
//
// writer is a database role used only by storage workers. If it is "", the guard prevents mistakes
// but can be bypassed deliberately. Use Grant to run the statements and Eject to undo them.
func Guards(mappings []rkcyimpl.Mapping, writer string) []string {
	statements := []string{`CREATE OR REPLACE FUNCTION ` + guardFunction +
		`() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    IF current_setting('` + guardSetting + `', true) IS DISTINCT FROM 'on' OR TG_ARGV[1] NOT IN ('', current_user) THEN
        RAISE EXCEPTION '% of table % is reserved for the Concern %', TG_OP, TG_TABLE_NAME, TG_ARGV[0]
            USING ERRCODE = 'insufficient_privilege',
            HINT = 'Use the portal, or the commands "instance create", "instance update" and "instance delete".';
    END IF;
    ` + recordInsert + `
    RETURN NULL;
END $$`}
	for _, m := range mappings {
		if !m.Existing || m.InsertOnly { // the platform never reads an insert-only table, so any program may change it
			continue
		}
		// Other programs may still update the columns that have no field.
		events := rowEvents + " OF " + pgtable.ColumnList("", pgtable.ColumnNames(pgtable.Wanted(m).Columns))
		statements = append(statements, createGuard(guardFunction, pgtable.NameOf(m), events, m.Concern, writer))
	}
	return statements
}

// readOwnTables lists the tables that the platform has created next to its position table, with their schema:
// the tables named in $1, and the tables of indexes on imported tables. An index table has both the reserved
// prefix and the version column.
const readOwnTables = `SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = '` + pgtable.PositionTable + `'::regclass) AND c.relkind IN ('r', 'p')
AND (c.relname = ANY($1) OR starts_with(c.relname, 'rkcy_')
    AND ARRAY['value', '` + rkcyimpl.VersionColumn + `']::name[] <@ ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid))
ORDER BY 1`

// readOwnFunctions lists the functions named in $1 that are in the schema of the position table.
const readOwnFunctions = `SELECT oid::regprocedure::text FROM pg_proc
WHERE pronamespace = (SELECT relnamespace FROM pg_class WHERE oid = '` + pgtable.PositionTable + `'::regclass) AND proname = ANY($1)
AND pg_get_function_identity_arguments(oid) = CASE proname WHEN '` + insertedFunction + `' THEN 'text' ELSE '' END`

// unfinished lists the kinds of work that would be lost with the platform's tables.
var unfinished = []struct{ rows, problem string }{
	{pgtable.RejectedTable, `%d rows were rejected, so the tables lack their changes; see the application's "status" command`},
	{pendingTable, `%d sagas or retries have not ended; let them end or cancel them, as listed by "txn list"`},
	{scheduledTable, `%d scheduled calls have not ended; let them end or cancel them, as listed by "txn list"`},
}

// Eject removes the platform from a database, in one transaction. It drops the platform's tables, functions
// and triggers, and the tables of indexes on imported tables, and returns the names of the dropped tables.
// The caller must have checked that the platform has stopped, and that all its changes are written. Eject
// fails if there are rejected rows or pending transactions.
//
// Eject calls beforeCommit, unless it is nil, as its last step, and drops nothing if that fails.
func Eject(ctx context.Context, t *Target, beforeCommit func() error) (dropped []string, err error) {
	err = t.transact(ctx, func(tx pgx.Tx) error {
		// Without the lock, a storage worker could add unfinished work after the tables have been found empty.
		tables := []string{pgtable.PositionTable, pendingTable, scheduledTable, pgtable.RejectedTable}
		if _, err := tx.Exec(ctx, "LOCK TABLE "+strings.Join(tables, ", ")); err != nil {
			return fmt.Errorf("cannot read the platform's tables in this database: %w", err)
		}
		for _, u := range unfinished {
			var n int
			if err := tx.QueryRow(ctx, "SELECT count(*) FROM "+u.rows).Scan(&n); err != nil {
				return err
			}
			if n > 0 {
				return txn.Errorf(errcode.FailedPrecondition, "postgres: eject: "+u.problem, n)
			}
		}
		functions, err := queryNames(ctx, tx, readOwnFunctions,
			[]string{guardFunction, ownGuard, stateGuard, insertedFunction, scheduledFunction})
		if err != nil {
			return err
		}
		if dropped, err = queryNames(ctx, tx, readOwnTables, append([]string{pgmigrate.PlatformVersions, pgmigrate.ApplicationVersions},
			platformTables...)); err != nil {
			return err
		}
		// Without CASCADE, the statement fails if a view or a foreign key of the user depends on a table.
		drop := "DROP TABLE " + strings.Join(dropped, ", ")
		for _, f := range functions {
			drop += "; DROP FUNCTION " + f + " CASCADE" // with its triggers
		}
		if _, err = tx.Exec(ctx, drop); err != nil || beforeCommit == nil {
			return err
		}
		return beforeCommit()
	})
	switch {
	case err == nil:
		return dropped, nil
	case txn.CodeOf(err) == errcode.FailedPrecondition:
		return nil, err
	case pgclient.Classify(err) == pgclient.ClassUnavailable, pgclient.Classify(err) == pgclient.ClassRetry:
		return nil, pgclient.Unavailable(fmt.Errorf("postgres: eject: %w", pgclient.Describe(err)))
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "postgres: eject: %w", pgclient.Describe(err))
}

// Empty deletes all rows from the mapped tables and the platform's state tables, in one
// transaction. Use it when discarding a platform: its topics restart at offset 0, so old applied
// offsets would cause new records to be skipped. Imported tables keep their rows.
func (t *Target) Empty(ctx context.Context) error {
	return t.empty(ctx, t.transact)
}

// CanEmpty returns the error that Empty would return, and changes nothing.
func (t *Target) CanEmpty(ctx context.Context) error {
	return t.empty(ctx, t.dryRun)
}

func (t *Target) empty(ctx context.Context, transact func(context.Context, func(pgx.Tx) error) error) error {
	names := slices.Concat(positionTables, stateTables)
	for _, m := range t.cfg.Mappings {
		if m.Existing {
			continue
		}
		names = append(names, pgtable.NameOf(m))
	}
	// A single TRUNCATE is atomic and allows foreign keys among these tables. It fails if any other
	// table references one of them.
	err := transact(ctx, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, passGuard+"; TRUNCATE "+strings.Join(names, ", "))
		return err
	})
	if err != nil {
		return fmt.Errorf("postgres: empty %s: %w", strings.Join(names, ", "), pgclient.Describe(err))
	}
	return nil
}

package postgres

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// guardSetting is on in the transactions of storage workers.
	guardSetting  = "rkcy.writer"
	guardFunction = "rkcy_guard"
)

// Guards returns the statements that make PostgreSQL refuse what other programs do to the columns
// that mappings of existing tables have, unless they are read-only, and to whole rows. They may insert
// rows of a table with read-only columns and without unique values. writer is the database role of the
// storage workers, which nobody else must have. With "" it is a guard against mistakes: who wants to can
// get around it. Grant runs them; Eject takes them back.
func Guards(mappings []storage.Mapping, writer string) []string {
	statements := []string{`CREATE OR REPLACE FUNCTION ` + guardFunction + `() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('` + guardSetting + `', true) IS DISTINCT FROM 'on' OR TG_ARGV[1] NOT IN ('', current_user) THEN
        RAISE EXCEPTION '% of table % is up to the Concern %', TG_OP, TG_TABLE_NAME, TG_ARGV[0]
            USING ERRCODE = 'insufficient_privilege', HINT = 'Submit a transaction to the platform instead.';
    END IF;
    RETURN NULL;
END $$`}
	for _, m := range mappings {
		if !m.Existing {
			continue
		}
		shared, all := m.Shared()
		unique := slices.ContainsFunc(mappings, func(v storage.Mapping) bool { return v.Values != nil && v.Values.Of.Concern == m.Concern })
		events := "TRUNCATE"
		if !all {
			var own []string
			for _, c := range m.Columns {
				if !c.ReadOnly {
					own = append(own, quote(c.Name))
				}
			}
			events += " OR DELETE OR UPDATE OF " + strings.Join(own, ", ")
			if !shared || unique {
				events += " OR INSERT"
			}
		}
		statements = append(statements, fmt.Sprintf("CREATE OR REPLACE TRIGGER %[1]s BEFORE %[2]s ON %[3]s FOR EACH STATEMENT EXECUTE FUNCTION %[1]s(%[4]s, %[5]s)",
			guardFunction, events, nameOf(m), literal("", m.Concern), literal("", writer)))
	}
	return statements
}

// Eject drops the tables of the platform, and others that are named, in one transaction. What is
// left are the tables that were there before it, with current data. It is for when nothing runs
// and nothing waits to be written; parked rows are a reason to refuse.
func Eject(ctx context.Context, dsn string, others []string) error {
	cfg, err := parse(dsn)
	if err != nil {
		return txn.Errorf(errcode.InvalidArgument, "postgres: eject: %w", err)
	}
	conn, err := pgx.ConnectConfig(ctx, cfg.ConnConfig)
	if err != nil {
		return unasked(fmt.Errorf("postgres: eject: %w", describe(err)))
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	names := append(slices.Clone(platformTables), platformVersions, applicationVersions)
	for _, name := range others {
		names = append(names, quote(name))
	}
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		var left int
		if err := tx.QueryRow(ctx, "SELECT count(*) FROM "+parkedTable).Scan(&left); err != nil {
			return txn.Errorf(errcode.FailedPrecondition, "postgres: eject: the platform has no tables here: %w", err)
		}
		if left > 0 {
			return txn.Errorf(errcode.FailedPrecondition, "postgres: eject: %d rows are parked, so the tables do not have their changes; see rpg status", left)
		}
		if err := tx.QueryRow(ctx, "SELECT count(*) FROM "+inboxTable+" WHERE answered IS NULL").Scan(&left); err != nil {
			return err
		}
		if left > 0 {
			return txn.Errorf(errcode.FailedPrecondition, "postgres: eject: %d commands in %s have no answer yet", left, inboxTable)
		}
		_, err := tx.Exec(ctx, "DROP TABLE IF EXISTS "+strings.Join(names, ", ")+"; DROP FUNCTION IF EXISTS "+guardFunction+", "+changedTable+" CASCADE")
		return err
	})
}

// Empty deletes the rows of every table of the mappings, and those of the platform, in one
// transaction. It is for a platform that is thrown away: its topics begin anew, and
// an old watermark would hide what they have. Tables that were there before it keep
// their rows.
func (t *Target) Empty(ctx context.Context) error {
	names := []string{watermarkTable, parkedTable, instanceTable, endedTable, idempotencyTable}
	for _, m := range t.cfg.Mappings {
		if m.Existing {
			continue
		}
		names = append(names, nameOf(m))
		for _, c := range m.Children {
			names = append(names, quote(c.Table))
		}
	}
	// One statement is one transaction, and minds foreign keys between them. A table
	// of others that refers to one of them is a reason to refuse.
	if _, err := t.pool.Exec(ctx, "TRUNCATE "+strings.Join(names, ", ")); err != nil {
		return fmt.Errorf("postgres: empty %s: %w", strings.Join(names, ", "), err)
	}
	return nil
}

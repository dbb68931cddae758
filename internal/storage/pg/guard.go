package pg

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

const (
	// ownGuard is the name of the trigger function, and of the triggers, that reject other programs' writes to the
	// tables that were created for the platform. Imported tables, which predate the platform, use guardFunction
	// instead.
	ownGuard = "rkcy_write_guard"
	// stateGuard is the trigger function that protects some of the platform's own tables. A migration installs it.
	stateGuard = "rkcy_state_guard"
	// passGuard lets the rest of a transaction write to guarded tables.
	passGuard = "SELECT set_config('" + guardSetting + "', 'on', true)"
	// guardLock is the advisory lock that serializes the installation of guards.
	guardLock = 0x726b6379_67756172
	// rowEvents lists the trigger events that change rows. A list of columns may follow.
	rowEvents = "INSERT OR DELETE OR UPDATE"

	createOwnGuard = `CREATE OR REPLACE FUNCTION ` + ownGuard + `() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    ` + recordInsert + `
    IF current_setting('` + guardSetting + `', true) IS DISTINCT FROM 'on' THEN
        IF current_setting('application_name') = '` + pgmigrate.Client + `' THEN
            IF NOT pg_try_advisory_xact_lock_shared(` + pgmigrate.Lock + `) THEN
                IF TG_OP = 'INSERT' THEN
                    RETURN NULL;
                END IF;
                RAISE EXCEPTION 'running processors would not notice this % of table %, and would write the old rows back; ` +
		`use a job, or stop all processors and begin the migration with SET LOCAL ` + guardSetting + ` = ''on''', TG_OP, TG_TABLE_NAME
                    USING ERRCODE = 'object_in_use';
            END IF;
        END IF;
        RAISE EXCEPTION '% of table % is reserved for the Concern %; ` +
		`use the portal, or the commands "instance create", "instance update" and "instance delete"', TG_OP, TG_TABLE_NAME, TG_ARGV[0]
            USING ERRCODE = 'insufficient_privilege',
            HINT = 'For many rows, use "instance load" or a job.';
    END IF;
    RETURN NULL;
END $$`

	// noteFirstRows is formatted with a Concern, and its table as a name and as a string. The rows that a table has before its
	// first guard come from the migrations that created it.
	noteFirstRows = `INSERT INTO ` + insertionTable + ` SELECT %s, pg_current_xact_id(), true WHERE EXISTS (SELECT FROM %s)
AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = %s::regclass AND tgname = '` + ownGuard + `')
ON CONFLICT (concern) DO UPDATE SET migrated = true; `

	// readUnguarded lists the tables that exist, but whose guard is missing or does not fire in ordinary
	// sessions, on the table itself or on a partition.
	readUnguarded = `SELECT t.name FROM unnest($1::text[]) AS t(name) WHERE to_regclass(t.name) IS NOT NULL
AND EXISTS (SELECT to_regclass(t.name)::oid UNION SELECT relid FROM pg_partition_tree(to_regclass(t.name))
    EXCEPT SELECT tgrelid FROM pg_trigger WHERE tgname = '` + ownGuard + `' AND tgenabled IN ('O', 'A'))`
)

// createGuard returns the statement that creates the triggers that call a guard function for TRUNCATE and
// the given row events. If writer is not empty, only that role may pass the guard.
//
// A statement-level trigger fires only for the table that the statement names, so each partition gets one.
// A row-level trigger covers the other routes to a row: a partition that is created later, which inherits
// the trigger, and a parent of the table.
//
// Any program could write the table while it had no guard, so installing one counts as such a write.
func createGuard(function, table, events, concern, writer string) string {
	call := fmt.Sprintf("EXECUTE FUNCTION %s(%s, %s)", function, literal("", concern), literal("", writer))
	rowLevel := fmt.Sprintf("CREATE OR REPLACE TRIGGER %s_row AFTER %s ON %s "+
		"FOR EACH ROW WHEN (current_setting('%s', true) IS DISTINCT FROM 'on' OR %s NOT IN ('', current_user)) %s",
		function, events, table, guardSetting, literal("", writer), call)
	return fmt.Sprintf(`DO $rkcy$ DECLARE root regclass := %s; part regclass; BEGIN
IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = root AND tgname = '%s' AND tgenabled IN ('O', 'A'))
    AND to_regproc('`+insertedFunction+`') IS NOT NULL THEN
    PERFORM `+insertedFunction+`(%s);
END IF;
FOR part IN SELECT root UNION SELECT relid FROM pg_partition_tree(root) LOOP
    EXECUTE %s || part::text || %s;
END LOOP;
IF EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = root) OR EXISTS (SELECT FROM pg_inherits WHERE inhrelid = root) THEN
    %s;
END IF;
END $rkcy$`, literal("", table), function, literal("", concern),
		literal("", fmt.Sprintf("CREATE OR REPLACE TRIGGER %s BEFORE TRUNCATE OR %s ON ", function, events)),
		literal("", " FOR EACH STATEMENT "+call), rowLevel)
}

// ownGuards returns the quoted names of the tables that are not imported, and for each the statement
// that creates its guard.
func ownGuards(mappings []rkcyimpl.Mapping) (tables []string, create map[string]string) {
	create = map[string]string{}
	for _, m := range mappings {
		if m.Existing {
			continue
		}
		w := pgtable.Wanted(m)
		tables = append(tables, w.Table)
		create[w.Table] = fmt.Sprintf(noteFirstRows, literal("", m.Concern), w.Table, literal("", w.Table)) +
			createGuard(ownGuard, w.Table, rowEvents, m.Concern, "")
	}
	return tables, create
}

// Unguarded returns the tables that InstallGuards has yet to protect.
func Unguarded(ctx context.Context, t *Target) ([]string, error) {
	tables, _ := ownGuards(t.cfg.Mappings)
	selected, err := queryNames(ctx, t.pool, readUnguarded, tables)
	if err != nil {
		return nil, fmt.Errorf("postgres: inspect the write guards: %w", pgclient.Describe(err))
	}
	return selected, nil
}

// queryNames runs a query that takes a list of names and returns another.
func queryNames(ctx context.Context, db pgtable.Querier, query string, names []string) ([]string, error) {
	rows, err := db.Query(ctx, query, names)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// InstallGuards makes PostgreSQL reject writes by other programs to the tables that are not imported.
// Migrations may still insert. The caller must own the tables. InstallGuards is idempotent.
func InstallGuards(ctx context.Context, t *Target) error {
	_, create := ownGuards(t.cfg.Mappings)
	missing, err := Unguarded(ctx, t)
	if err != nil {
		return err
	}
	// Use a transaction per table, because locking several could deadlock with a storage worker.
	for _, table := range missing {
		install := fmt.Sprintf("SELECT pg_advisory_xact_lock(%d); %s; %s", int64(guardLock), createOwnGuard, create[table])
		err := pgmigrate.ReportBlockers(ctx, t.pool, t.cfg.Logger, func() error {
			return pgmigrate.RetryLocks(ctx, func(limit string) error {
				_, err := t.pool.Exec(ctx, limit+install)
				return err
			})
		})
		if err != nil {
			return fmt.Errorf("postgres: install the write guard of table %s, which only its owner may do: %w",
				table, pgclient.Describe(err))
		}
	}
	return nil
}

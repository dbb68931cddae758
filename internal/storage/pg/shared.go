package pg

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// changedTable records the rows of shared tables that other programs have changed. The function
	// and triggers that write it have the same name.
	changedTable = "rkcy_changed"

	// withWatched defines the given tables ($1), and their partitions, with their triggers.
	withWatched = `WITH RECURSIVE tree(name, oid) AS (SELECT name, to_regclass(name)::oid FROM unnest($1::text[]) AS name
    UNION SELECT name, inhrelid FROM tree JOIN pg_inherits ON inhparent = tree.oid),
watched AS (SELECT name, c.oid, c.xmin AS table_version, g.xmin AS trigger_version, g.tgargs, g.tgenabled IS NOT DISTINCT FROM 'A' AS always
    FROM tree JOIN pg_class AS c ON c.oid = tree.oid LEFT JOIN pg_trigger AS g ON g.tgrelid = c.oid AND g.tgname = '` + changedTable + `') `
	readTriggers = withWatched + `SELECT name, bool_and(always), (array_agg(tgargs))[1] FROM watched GROUP BY name`

	// A mark records how far Changed has read. Its first part is a PostgreSQL snapshot: a change is new if
	// that snapshot cannot see it. The second part is a fingerprint of everything that changes rows without
	// firing a trigger: TRUNCATE, a table rewrite, attaching or detaching a partition, disabling the trigger
	// for a while, and a failover or restore.
	//
	// readMark takes a new mark, and reports whether all triggers are enabled. It also checks that the
	// previous snapshot ($2) is not in the future.
	readMark = withWatched + `SELECT pg_current_snapshot()::text,
md5(concat(extract(epoch FROM pg_postmaster_start_time()), (SELECT xmin FROM pg_class WHERE oid = '` + changedTable + `'::regclass),
    string_agg(concat(' ', oid, ':', table_version, ':', trigger_version), '' ORDER BY oid))),
coalesce(bool_and(always), true),
$2 <> '' AND pg_snapshot_xmax(nullif($2, '')::pg_snapshot) <= pg_snapshot_xmax(pg_current_snapshot()) FROM watched`
	readChanged = `SELECT concern, key FROM ` + changedTable + ` WHERE changed >= pg_snapshot_xmin($1::text::pg_snapshot)
AND NOT pg_visible_in_snapshot(changed, $1::text::pg_snapshot) LIMIT $2`

	// maxChanged is the number of changed rows from which Changed reports that any row may have changed. Without
	// a limit, every call after a bulk update could time out.
	maxChanged = 20_000
)

// Changed implements processor.Follower.
func (t *Target) Changed(ctx context.Context, since string) (keys map[string][]string, mark string, err error) {
	since, before, _ := strings.Cut(since, " ")
	// Take the new mark first, so that a concurrent commit is reported twice instead of being
	// missed.
	var fingerprint string
	var watched, known bool
	if err := t.pool.QueryRow(ctx, readMark, sharedTables(t.cfg.Mappings), since).Scan(&mark, &fingerprint, &watched, &known); err != nil {
		return nil, "", err
	}
	if !watched {
		if !strings.HasPrefix(before, fingerprint) {
			t.cfg.Logger.Warn(`a table with read-only columns lacks the trigger ` + changedTable + `, or does not always fire it, ` +
				`so all its cached rows are read every second; run "db draft" and "db migrate"`)
		}
		fingerprint += fmt.Sprint(" ", time.Now().Unix())
	}
	mark += " " + fingerprint
	if !known || fingerprint != before {
		return nil, mark, nil
	}
	rows, err := t.pool.Query(ctx, readChanged, since, maxChanged)
	if err != nil {
		return nil, "", err
	}
	keys = map[string][]string{}
	var concern string
	var parts []string
	read, err := pgx.ForEachRow(rows, []any{&concern, &parts}, func() error {
		if tbl := t.tables[concern]; tbl != nil && len(parts) > 0 { // see insertedFunction for entries without a key
			for i, c := range tbl.mapping.KeyColumns() {
				if form, err := pgtype.FormOf(c.Type, nil); err == nil && i < len(parts) {
					if written, err := form(parts[i]); err == nil {
						parts[i] = written
					}
				}
			}
			keys[concern] = append(keys[concern], txn.JoinKey(parts...))
		}
		return nil
	})
	if read.RowsAffected() == maxChanged {
		keys = nil
	}
	return keys, mark, err
}

// sharedTables returns the quoted names of the tables that have read-only columns.
func sharedTables(mappings []storage.Mapping) (names []string) {
	for _, m := range mappings {
		if some, _ := m.Shared(); some {
			names = append(names, nameOf(m))
		}
	}
	return names
}

// watchArguments returns the arguments of a table's change trigger, in two parts.
func watchArguments(m storage.Mapping) (key, readOnly []string) {
	for _, c := range m.Columns {
		if c.ReadOnly {
			readOnly = append(readOnly, c.Name)
		}
	}
	return append([]string{m.Concern, strconv.Itoa(len(m.KeyColumns()))}, columnNames(m.KeyColumns())...), readOnly
}

// watch returns the statements that create the trigger that records other programs' changes to a
// table. Logical replication fires only triggers that are enabled with ALWAYS.
func watch(m storage.Mapping) string {
	args := slices.Concat(watchArguments(m))
	for i, a := range args {
		args[i] = literal("", a)
	}
	return fmt.Sprintf("CREATE OR REPLACE TRIGGER %[1]s AFTER INSERT OR DELETE OR UPDATE ON %[2]s\n"+
		"    FOR EACH ROW EXECUTE FUNCTION %[1]s(%[3]s);\n"+
		"ALTER TABLE %[2]s ENABLE ALWAYS TRIGGER %[1]s;\n", changedTable, nameOf(m), strings.Join(args, ", "))
}

// unwatched returns the mappings of shared tables whose change trigger is missing, does not always fire, or lacks a
// read-only column.
func (t *Target) unwatched(ctx context.Context) (out []storage.Mapping, err error) {
	rows, err := t.pool.Query(ctx, readTriggers, sharedTables(t.cfg.Mappings))
	if err != nil {
		return nil, err
	}
	arguments := map[string][]string{}
	var name string
	var always bool
	var raw []byte
	if _, err := pgx.ForEachRow(rows, []any{&name, &always, &raw}, func() error {
		if always {
			arguments[name] = strings.Split(string(raw), "\x00")
		}
		return nil
	}); err != nil {
		return nil, err
	}
	for _, m := range t.cfg.Mappings {
		have := arguments[nameOf(m)]
		key, readOnly := watchArguments(m)
		if len(readOnly) > 0 && (!slices.Equal(key, have[:min(len(key), len(have))]) ||
			slices.ContainsFunc(readOnly, func(name string) bool { return !slices.Contains(have[len(key):], name) })) {
			out = append(out, m)
		}
	}
	return out, nil
}

// current returns a rejected instance with its read-only columns taken from the table's row. Other
// programs own these columns and may have changed them since the rejection.
func (t *table) current(rejected *rkcyv1.Instance, row []any) (*rkcyv1.Instance, error) {
	m := t.mapping.New()
	if err := proto.Unmarshal(rejected.GetValue(), m); err != nil {
		return nil, err
	}
	values, err := t.mapping.Encode(m)
	if err != nil {
		return nil, err
	}
	for i, c := range t.mapping.Columns {
		if c.ReadOnly {
			values[i] = row[i]
		}
	}
	if m, err = t.mapping.Decode(values); err != nil {
		return nil, errors.Join(errors.New("decode a rejected row"), err)
	}
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	return &rkcyv1.Instance{Value: value, Version: rejected.GetVersion(), Incarnation: rejected.GetIncarnation()}, err
}

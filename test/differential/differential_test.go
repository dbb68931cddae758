// Package differential applies random transactions to random tables, once through the platform and once
// in SQL. For the tables that import accepts, both must accept the same transactions and end with the same rows.
//
// The platform may be stricter in two documented ways: it rejects keys that are empty or not in PostgreSQL's
// output format, and it rejects deletions from a table that foreign keys refer to.
//
// TestExtremeValues does the same for values: it sends extreme ones to every field of the examples and golden models.
package differential

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/tool/importer"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/column"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

var (
	firstSeed = flag.Uint64("differential.seed", 1, "the first seed; each seed yields one schema, and one combination of extreme values")
	seeds     = flag.Uint64("differential.seeds", 0, "the number of seeds (default 12 with -short, and otherwise 120)")
)

const (
	// The platform writes the tables of the namespace live, and SQL those of twin.
	live, twin = "live", "twin"
	// seedsPerPlatform limits the number of Concerns in one application.
	seedsPerPlatform = 30
	transactions     = 120
	patience         = 5 * time.Minute
)

func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }

// seedCount returns the number of seeds to run.
func seedCount() uint64 {
	switch {
	case *seeds > 0:
		return *seeds
	case testing.Short():
		return 12
	}
	return 4 * seedsPerPlatform
}

func TestRandomSchemas(t *testing.T) {
	n := seedCount()
	imported, accepted := 0, 0
	for first, end := *firstSeed, *firstSeed+n; first < end; first += seedsPerPlatform {
		t.Run(fmt.Sprint("from seed ", first), func(t *testing.T) {
			w := newWorld(t)
			var trials []*trial
			for seed := first; seed < min(first+seedsPerPlatform, end); seed++ {
				r := rand.New(rand.NewPCG(seed, 0))
				tr := w.create(randomSchema(r, fmt.Sprint("seed", seed)), r)
				if !slices.ContainsFunc(tr.messages, func(m importer.Message) bool { return len(m.Refused) > 0 }) {
					trials = append(trials, tr)
				}
			}
			imported += len(trials)
			for _, tr := range w.run(trials) {
				accepted += tr.accepted
				if tr.difference != nil {
					t.Errorf("%v\n%s", tr.difference, strings.Join(tr.ddl, ";\n"))
				}
			}
		})
	}
	t.Logf("%d of %d schemas were imported, and %d of %d transactions accepted", imported, n, accepted, imported*transactions)
	if *seeds == 0 && (imported < 4 || accepted < imported*transactions/10) {
		t.Error("that is too few for a meaningful comparison")
	}
}

// The comparison detects an importer that overlooks a feature, or that invents one.
func TestNegativeControl(t *testing.T) {
	w := newWorld(t)
	controls := []struct{ ddl, want string }{
		{"ALTER TABLE @ ADD CONSTRAINT overlooked EXCLUDE (c1 WITH =)", "only the platform accepts"},
		{"ALTER TABLE @ ADD CONSTRAINT overlooked CHECK (c1 > 0)", "only the platform accepts"},
		{"CREATE TRIGGER overlooked BEFORE UPDATE ON @ FOR EACH ROW EXECUTE FUNCTION public.mark()", "the rows differ"},
		{"", "only SQL accepts"},
	}
	var trials []*trial
	for i, c := range controls {
		tbl := &table{name: fmt.Sprint("control", i)}
		tbl.add(integer, true, true)
		tbl.add(integer, false, true)
		tr := w.create(&schema{[]*table{tbl}, []string{tbl.create(), strings.ReplaceAll(c.ddl, "@", tbl.name)}},
			rand.New(rand.NewPCG(1, 0)))
		tr.messages[0].Options = &rkcyv1.ConcernOptions{Accept: []string{"overlooked"}}
		if c.ddl == "" {
			tr.messages[0].Options.Check = []*rkcyv1.Check{{Name: "invented", Expression: "c1 > 0"}}
		}
		trials = append(trials, tr)
	}
	for i, tr := range w.run(trials) {
		if tr.difference == nil || !strings.Contains(tr.difference.Error(), controls[i].want) {
			t.Errorf("%q: the difference is %v, want %q", controls[i].ddl, tr.difference, controls[i].want)
		}
	}
}

// world is a database in which several trials run side by side.
type world struct {
	t   *testing.T
	dsn string
	db  *pgxpool.Pool
}

// trial is the comparison for one schema.
type trial struct {
	*schema
	r        *rand.Rand
	messages []importer.Message
	// concerns holds the Concern of each table, by table name.
	concerns map[string]rkcyimpl.Concern
	// accepted counts the transactions that both sides accepted.
	accepted   int
	difference error
}

func newWorld(t *testing.T) *world {
	t.Helper()
	w := &world{t: t, dsn: platformtest.Database(t)}
	var err error
	w.db, err = pgxpool.New(t.Context(), w.dsn)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.db.Close)
	w.exec(`CREATE SCHEMA live; CREATE SCHEMA twin; CREATE EXTENSION citext;
		CREATE TYPE mood AS ENUM ('low', 'mid', 'high'); CREATE DOMAIN needed AS text NOT NULL;
CREATE COLLATION anycase (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
CREATE FUNCTION undo() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN OLD; END';
CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN NEW.extra = (TG_TABLE_SCHEMA = ''live'')::integer * interval ''1 hour''; RETURN NEW; END'`)
	return w
}

func (w *world) exec(sql string) {
	w.t.Helper()
	if _, err := w.db.Exec(w.t.Context(), sql); err != nil {
		w.t.Fatalf("%s: %v", sql, err)
	}
}

// both runs a statement in both namespaces, and reports whether PostgreSQL accepted it.
func (w *world) both(sql func(namespace string) string) bool {
	w.t.Helper()
	_, err := w.db.Exec(w.t.Context(), sql(twin)+";"+sql(live))
	if _, rejected := errors.AsType[*pgconn.PgError](err); err != nil && !rejected {
		w.t.Fatal(err)
	}
	return err == nil
}

// create creates the tables of a schema with a few rows, and imports them.
func (w *world) create(s *schema, r *rand.Rand) *trial {
	w.t.Helper()
	s.ddl = slices.DeleteFunc(s.ddl, func(ddl string) bool {
		return !w.both(func(namespace string) string { return "SET LOCAL search_path = " + namespace + ", public; " + ddl })
	})
	var tableNames []string
	for _, t := range s.tables {
		for range 6 {
			if op := randomOperation(r, t, txn.CommandCreate); !op.oddKey {
				w.both(op.sql)
			}
		}
		w.both(func(namespace string) string { return "UPDATE " + namespace + "." + t.name + " SET extra = '2 days'" })
		tableNames = append(tableNames, live+"."+t.name)
	}
	tables, err := importer.Read(w.t.Context(), w.dsn, tableNames...)
	if err != nil {
		w.t.Fatal(err)
	}
	return &trial{schema: s, r: r, messages: importer.Decide(tables, importer.Choices{})}
}

// run starts a platform for the trials, runs them, and returns them with their results.
func (w *world) run(trials []*trial) []*trial {
	w.t.Helper()
	if len(trials) == 0 {
		return nil
	}
	app := platform.Application{Name: "differential"}
	for _, tr := range trials {
		tr.concerns = map[string]rkcyimpl.Concern{}
		for _, d := range w.definitions(tr.messages) {
			tr.concerns[d.Mapping.Table], app.Concerns = d, append(app.Concerns, d)
		}
	}
	migration := "-- +goose Up\nSELECT;\n"
	for _, m := range node.Application(app).Mappings() {
		migration += pg.Schema(m)
	}
	app.Migrations = fstest.MapFS{"00001_indexes.sql": {Data: []byte(migration)}}
	p := platformtest.Start(w.t, platformtest.Config{
		DSN: w.dsn, Application: app, Partitions: 1, SessionTimeout: time.Minute, Timeout: patience,
	})
	var all sync.WaitGroup
	for _, tr := range trials {
		all.Go(func() {
			for i := 0; i < transactions && tr.difference == nil; i++ {
				tr.difference = w.apply(p, tr, randomTransaction(tr.r, tr.schema))
			}
		})
	}
	all.Wait()
	p.Idle()
	for _, tr := range trials {
		for _, t := range tr.tables {
			if tr.difference == nil {
				tr.difference = w.compare(t.name, tr.concerns[t.name].Name)
			}
		}
	}
	return trials
}

// definitions returns the Concerns that the generator would write for imported messages.
func (w *world) definitions(messages []importer.Message) (out []rkcyimpl.Concern) {
	w.t.Helper()
	dir := w.t.TempDir()
	file := filepath.Join(dir, messages[0].Table.Name+".proto")
	if err := os.WriteFile(file, []byte(importer.Proto(messages, "differential", "example.com/differential")), 0o600); err != nil {
		w.t.Fatal(err)
	}
	mapped, err := importer.Load(w.t.Context(), dir, file)
	if err != nil {
		w.t.Fatal(err)
	}
	for i, c := range mapped {
		d := rkcyimpl.Concern{
			Name: c.Mapping.Concern, New: c.Mapping.New, Mapping: c.Mapping, Fit: c.Fit,
			KeyOf: func(m proto.Message) string {
				return m.ProtoReflect().Get(m.ProtoReflect().Descriptor().Fields().Get(0)).String()
			},
			ValidateDelete: func(_ concern.Context, m proto.Message) error { return column.CheckDelete(m) },
		}
		for k, u := range messages[i].Options.GetUnique() {
			d.Unique = append(d.Unique, rkcyimpl.Unique{
				Field: strings.Join(u.GetColumn(), ", "), Index: u.GetName(), Value: column.Unique(d.New(), k),
			})
		}
		for k, r := range messages[i].Options.GetForeignKey() {
			parent := slices.IndexFunc(messages, func(m importer.Message) bool { return m.Name == r.GetConcern() })
			d.References = append(d.References, rkcyimpl.Reference{
				Concern: mapped[parent].Mapping.Concern, Key: column.Reference(d.New(), k),
			})
		}
		out = append(out, d)
	}
	return out
}

var errNoRow = errors.New("no row was affected")

// apply runs a transaction on both sides, and returns an error if only one accepts it.
func (w *world) apply(p *platformtest.Platform, tr *trial, ops []operation) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), patience)
	defer cancel()
	var steps []txn.Step
	var statements []string
	for _, op := range ops {
		steps, statements = append(steps, op.step(tr.concerns[op.table.name])), append(statements, op.sql(twin))
	}
	_, byPlatform := p.Run(ctx, txnfunc.List(steps...).Step)
	for txn.CodeOf(byPlatform) == errcode.Unavailable && ctx.Err() == nil { // a load timed out
		time.Sleep(100 * time.Millisecond)
		_, byPlatform = p.Run(ctx, txnfunc.List(steps...).Step)
	}
	switch code := txn.CodeOf(byPlatform); {
	case byPlatform == nil:
	case !slices.Contains([]errcode.Code{
		errcode.InvalidArgument, errcode.NotFound, errcode.AlreadyExists, errcode.FailedPrecondition,
	}, code):
		return fmt.Errorf("%s: %w", statements, byPlatform)
	case slices.ContainsFunc(ops, func(op operation) bool { return op.oddKey }), strings.Contains(byPlatform.Error(), "ValidateDelete"):
		return nil
	}
	bySQL := pgx.BeginFunc(ctx, w.db, func(tx pgx.Tx) error {
		for _, s := range statements {
			if tag, err := tx.Exec(ctx, s); err != nil {
				return err
			} else if tag.RowsAffected() != 1 {
				return errNoRow
			}
		}
		return nil
	})
	switch {
	case byPlatform == nil && bySQL != nil:
		return fmt.Errorf("only the platform accepts %s: %w", statements, bySQL)
	case byPlatform != nil && bySQL == nil:
		return fmt.Errorf("only SQL accepts %s: %w", statements, byPlatform)
	case byPlatform == nil:
		tr.accepted++
	}
	return nil
}

// compare returns an error unless both copies of a table have the same rows. Sequences have gaps, so of the
// column "number" it compares only whether its values are distinct.
func (w *world) compare(table, concern string) error {
	const rowsOf = `SELECT concat(string_agg((r - 'number')::text, E'\n' ORDER BY (r - 'number')::text), E'\n',
		count(DISTINCT r -> 'number'), ' numbers')
FROM (SELECT to_jsonb(t) FROM %s.%s AS t) AS s(r)`
	var have, want, rejected string
	err := w.db.QueryRow(w.t.Context(), fmt.Sprintf("SELECT ("+rowsOf+"), ("+rowsOf+
		"), concat((SELECT min(reason) FROM rkcy_rejected WHERE concern = $1))", live, table, twin, table), concern).
		Scan(&have, &want, &rejected)
	switch {
	case err != nil:
		return err
	case rejected != "":
		return fmt.Errorf("table %s rejected an acknowledged row: %s", table, rejected)
	case have != want:
		return fmt.Errorf("the rows differ in table %s: the platform has\n%s\nand SQL has\n%s", table, have, want)
	}
	return nil
}

package pg

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/goleak"
	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgstandby"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }

// migrations returns migrations that create the mappings' tables.
func migrations(mappings []rkcyimpl.Mapping) fstest.MapFS {
	var text strings.Builder
	text.WriteString("-- +goose Up\n")
	for _, m := range mappings {
		text.WriteString(Schema(m))
	}
	return fstest.MapFS{"00001_tables.sql": {Data: []byte(text.String())}}
}

func open(t *testing.T, cfg Config) *Target {
	t.Helper()
	target, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(target.Close)
	return target
}

// ready returns a target with its tables created in a fresh database.
func ready(t *testing.T, mappings []rkcyimpl.Mapping) *Target {
	t.Helper()
	return readyAt(t, Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: mappings})
}

func readyAt(t *testing.T, cfg Config) *Target {
	t.Helper()
	if _, err := pgmigrate.Up(t.Context(), cfg.DSN, migrations(cfg.Mappings), nil); err != nil {
		t.Fatal(err)
	}
	return open(t, cfg)
}

func execute(t *testing.T, dsn, sql string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatal(err)
	}
}

func batch(concern string, changes ...*rkcyv1.Change) storageapi.Batch {
	return storageapi.Batch{Partition: storageapi.Partition{Concern: concern, Generation: 1}, Changes: changes}
}

// update returns an update that adds one cut number.
func update(from uint64, concern string, changes ...*rkcyv1.Change) storageapi.Update {
	return storageapi.Update{
		From: from, To: storageapi.Position{CutNumber: from + 1}, Batches: []storageapi.Batch{batch(concern, changes...)},
	}
}

func TestConformance(t *testing.T) {
	storagetest.Run(t, func(t *testing.T, mappings []rkcyimpl.Mapping) storagetest.Target {
		target := ready(t, mappings)
		if err := target.CheckSchema(t.Context()); err != nil {
			t.Fatal(err)
		}
		return target
	})
}

func TestCloseLeaksNoGoroutines(t *testing.T) {
	ignore := goleak.IgnoreCurrent()
	target, err := Open(Config{DSN: devpostgres.Test(t).DSN()})
	if err != nil {
		t.Fatal(err)
	}
	if err := target.Ping(t.Context()); err != nil {
		t.Error(err)
	}
	target.Close()
	// If this test starts the shared server, the server adds a goroutine.
	goleak.VerifyNone(t, ignore, goleak.IgnoreAnyFunction("os/exec.(*Cmd).Wait"))
}

// Every table has version and time columns in addition to its mapped columns.
func TestVersionAndTime(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, storagetest.Put(k.Thing("a", nil), 7))); err != nil {
		t.Fatal(err)
	}
	var version int64
	var at time.Time
	var null bool
	err := target.pool.QueryRow(t.Context(), "SELECT rkcy_version, rkcy_time, part IS NULL AND maybe_raw IS NULL "+
		"AND words = '[]' FROM first").Scan(&version, &at, &null)
	if err != nil || version != 7 || at.UnixMilli() != 1_700_000_000_000 || !null {
		t.Errorf("version %d, time %v, null %v, %v", version, at, null, err)
	}
}

func TestLoad(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	for _, keys := range [][]string{nil, {"missing"}, {"", "nul\x00", "broken\xff"}, make([]string, 5000)} {
		if got, err := target.Load(t.Context(), storagetest.First, keys); err != nil || len(got) != 0 {
			t.Errorf("%d keys: got %v, %v", len(keys), got, err)
		}
	}
	if _, err := target.Load(t.Context(), "unknown", []string{"a"}); txn.CodeOf(err) != errcode.Unimplemented {
		t.Errorf("an unknown Concern gave %v", err)
	}
	// Rows that cannot be decoded.
	if err := storagetest.WriteAll(t.Context(), target, batch(storagetest.First, storagetest.Put(k.Thing("a", nil), 1))); err != nil {
		t.Fatal(err)
	}
	if _, err := target.pool.Exec(t.Context(), `UPDATE first SET words = '{"no":"list"}'`); err != nil {
		t.Fatal(err)
	}
	_, err := target.Load(t.Context(), storagetest.First, []string{"a"})
	if e := txn.AsError(err); e == nil || e.Code != errcode.Internal || e.Details[errdetail.Key] != "a" ||
		!strings.Contains(e.Message, "words") {
		t.Errorf("got %v", err)
	}
	// A migration invalidates the plan of the prepared statement.
	if _, err := target.pool.Exec(t.Context(),
		`UPDATE first SET words = '[]'; ALTER TABLE first ALTER COLUMN "order" TYPE bigint`); err != nil {
		t.Fatal(err)
	}
	if got, err := target.Load(t.Context(), storagetest.First, []string{"a"}); err != nil || len(got) != 1 {
		t.Errorf("got %v, %v", got, err)
	}
	if _, err := target.pool.Exec(t.Context(), `DROP TABLE first`); err != nil {
		t.Fatal(err)
	}
	if _, err := target.Load(t.Context(), storagetest.First, []string{"a"}); txn.CodeOf(err) != errcode.Internal ||
		!strings.Contains(err.Error(), pgclient.MigrateHint) {
		t.Errorf("got %v", err)
	}
}

func TestDatabaseUnavailable(t *testing.T) {
	server := devpostgres.Own(t)
	k := storagetest.NewKind()
	target := readyAt(t, Config{
		DSN: server.NewDatabase(t), Mappings: storagetest.Mappings(k), LoadTimeout: 10 * time.Second, BreakerPause: time.Millisecond,
	})
	ctx := t.Context()
	put := func(n uint64) error {
		return target.Apply(ctx, update(n, storagetest.First, storagetest.Put(k.Thing(fmt.Sprint(n), nil), 1)))
	}
	if err := put(0); err != nil {
		t.Fatal(err)
	}
	for round := uint64(1); round < 3; round++ {
		if err := server.Kill(); err != nil {
			t.Fatal(err)
		}
		if err := put(round); err == nil || errors.Is(err, storageapi.ErrPermanent) || errors.Is(err, storageapi.ErrStale) {
			t.Errorf("got %v", err)
		}
		if _, err := target.Load(ctx, storagetest.First, []string{"0"}); txn.CodeOf(err) != errcode.Unavailable {
			t.Errorf("got %v", err)
		}
		if _, err := target.Position(ctx); err == nil {
			t.Error("there is a position without a database")
		}
		if err := target.Ping(ctx); err == nil {
			t.Error("the database answers, though killed")
		}
		if err := server.Restart(ctx); err != nil {
			t.Fatal(err)
		}
		// All pooled connections are dead, so retry as a writer does.
		for err := put(round); err != nil; err = put(round) {
			if errors.Is(err, storageapi.ErrPermanent) || errors.Is(err, storageapi.ErrStale) || ctx.Err() != nil {
				t.Fatal(err)
			}
		}
		var got map[string]*rkcyv1.Instance
		var err error
		for ok := false; !ok; ok = err == nil {
			if got, err = target.Load(ctx, storagetest.First, []string{"0", fmt.Sprint(round)}); err != nil &&
				txn.CodeOf(err) != errcode.Unavailable {
				t.Fatal(err)
			}
		}
		if len(got) != 2 {
			t.Errorf("got %v", got)
		}
	}
}

// A single read succeeds after a restart, even though the pooled connections are dead.
func TestLoadAfterRestart(t *testing.T) {
	server := devpostgres.Own(t)
	k := storagetest.NewKind()
	target := readyAt(t, Config{DSN: server.NewDatabase(t), Mappings: storagetest.Mappings(k), LoadTimeout: time.Minute})
	var g errgroup.Group
	for range 20 { // so that the pool has several connections
		g.Go(func() error { _, err := target.Load(t.Context(), storagetest.First, []string{"0"}); return err })
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	if err := server.Shutdown(); err != nil {
		t.Fatal(err)
	}
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := target.Load(t.Context(), storagetest.First, []string{"0"}); err != nil {
		t.Error(err)
	}
}

// The database accepts connections but never responds.
func TestBlackHole(t *testing.T) {
	server := devpostgres.Own(t)
	k := storagetest.NewKind()
	target := readyAt(t, Config{
		DSN: server.NewDatabase(t), Mappings: storagetest.Mappings(k), LoadTimeout: time.Minute, BreakerPause: time.Hour,
	})
	now := time.Now()
	target.breaker.now = func() time.Time { return now }
	load := func() error { _, err := target.Load(t.Context(), storagetest.First, []string{"a"}); return err }
	if err := load(); err != nil {
		t.Fatal(err)
	}
	target.timeout = 200 * time.Millisecond
	if err := server.Pause(); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"in time", "is not responding", "is not responding"} {
		if err := load(); txn.CodeOf(err) != errcode.Unavailable || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	now = now.Add(2 * time.Hour)
	if err := load(); err == nil || !strings.Contains(err.Error(), "in time") {
		t.Errorf("the probe gave %v", err)
	}
	if err := server.Resume(); err != nil {
		t.Fatal(err)
	}
	if err := load(); err == nil {
		t.Error("a read before the pause was over")
	}
	target.timeout = time.Minute
	now = now.Add(2 * time.Hour)
	for range 2 {
		if err := load(); err != nil {
			t.Errorf("got %v", err)
		}
	}
}

// With connect_timeout in the DSN, loads succeed even if connecting always outlasts a load.
func TestLoadWithSlowConnect(t *testing.T) {
	t.Parallel()
	// A signal ends post_auth_delay early, and on a shared server every DROP DATABASE sends one.
	cfg := Config{DSN: devpostgres.Own(t).NewDatabase(t), Mappings: storagetest.Mappings(storagetest.NewKind())}
	readyAt(t, cfg)
	cfg.DSN += "&post_auth_delay=3" // in seconds
	if err := open(t, cfg).Ping(t.Context()); err == nil {
		t.Error("the default timeout allowed 3 s to connect")
	}
	cfg.DSN += "&connect_timeout=60"
	target := open(t, cfg)
	// A load can borrow a connection that is then discarded, so require several successes in a row.
	for successes, deadline := 0, time.Now().Add(time.Minute); successes < 5; time.Sleep(50 * time.Millisecond) {
		successes++
		if _, err := target.Load(t.Context(), storagetest.First, []string{"a"}); err != nil {
			if time.Now().After(deadline) {
				t.Fatal(err)
			}
			successes = 0
		}
	}
}

// A caller with a short deadline does not open the circuit breaker for other callers.
func TestShortDeadlineDoesNotOpenBreaker(t *testing.T) {
	server := devpostgres.Own(t)
	k := storagetest.NewKind()
	target := readyAt(t, Config{
		DSN: server.NewDatabase(t), Mappings: storagetest.Mappings(k), LoadTimeout: time.Minute, BreakerPause: time.Hour,
	})
	if err := server.Pause(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := target.Load(ctx, storagetest.First, []string{"a"}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("got %v", err)
	}
	if err := server.Resume(); err != nil {
		t.Fatal(err)
	}
	if _, err := target.Load(t.Context(), storagetest.First, []string{"a"}); err != nil {
		t.Error(err)
	}
}

// A standby may lag, so it is never read, regardless of its position in the DSN.
func TestStandbyIsSkipped(t *testing.T) {
	primary := devpostgres.Own(t)
	standby, err := pgstandby.Start(t.Context(), primary)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = standby.Stop() })
	k := storagetest.NewKind()
	dsn := primary.NewDatabase(t)
	readyAt(t, Config{DSN: dsn, Mappings: storagetest.Mappings(k)})
	alone := strings.Replace(dsn, primary.Addr(), standby.Addr(), 1)
	if _, err := open(t, Config{DSN: alone, Mappings: storagetest.Mappings(k)}).Load(t.Context(), storagetest.First,
		[]string{"a"}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("a read from a standby gave %v", err)
	}
	both := open(t, Config{
		DSN: strings.Replace(dsn, primary.Addr(), standby.Addr()+","+primary.Addr(), 1), Mappings: storagetest.Mappings(k),
	})
	if _, err := both.Load(t.Context(), storagetest.First, []string{"a"}); err != nil {
		t.Error(err)
	}
	if err := storagetest.WriteAll(t.Context(), both, batch(storagetest.First, storagetest.Put(k.Thing("a", nil), 1))); err != nil {
		t.Error(err)
	}
}

func TestOpenWhileDatabaseUnavailable(t *testing.T) {
	server := devpostgres.Own(t)
	k := storagetest.NewKind()
	dsn := server.NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, migrations(storagetest.Mappings(k)), nil); err != nil {
		t.Fatal(err)
	}
	if err := server.Shutdown(); err != nil {
		t.Fatal(err)
	}
	target := open(t, Config{DSN: dsn, Mappings: storagetest.Mappings(k)})
	if err := target.CheckSchema(t.Context()); err == nil {
		t.Error("the schema was checked without a database")
	}
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err == nil {
		t.Error("migrations ran without a database")
	}
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestBadConfig(t *testing.T) {
	const secret = "tr0ub4dor"
	k := storagetest.NewKind()
	good := "postgres://u:p@localhost/db"
	odd := k.Mapping("odd", "odd")
	odd.Columns[1].Type = "varchar(9)"
	for name, c := range map[string]struct {
		cfg  Config
		want []string
	}{
		"empty":        {Config{}, []string{"DSN is empty"}},
		"port":         {Config{DSN: "postgres://u:" + secret + "@localhost:port/db"}, []string{"port"}},
		"host":         {Config{DSN: "postgres://u:" + secret + "@[::1/db"}, []string{"IPv6"}},
		"escape":       {Config{DSN: "postgres://u:" + secret + "%zz@localhost/db"}, []string{"percent"}},
		"sslmode":      {Config{DSN: "postgres://u:" + secret + "@localhost/db?sslmode=perhaps"}, []string{"sslmode"}},
		"words":        {Config{DSN: "host=localhost password=" + secret + " sslmode=perhaps"}, []string{"sslmode"}},
		"quoted":       {Config{DSN: "host=localhost password='a b\\'" + secret + "' sslmode=perhaps"}, []string{"sslmode"}},
		"unterminated": {Config{DSN: "host=localhost password='a " + secret}, []string{"DSN"}},
		"nonsense":     {Config{DSN: "hello world"}, []string{"DSN"}},
		"in the query": {Config{DSN: "postgres://localhost:x/db?password=" + secret}, []string{"DSN"}},
		"at signs":     {Config{DSN: "postgres://u:p@" + secret + "@localhost:x/db"}, []string{"DSN"}},
		"limits":       {Config{DSN: good, MaxConns: -1}, []string{"negative"}},
		"twice": {Config{DSN: good, Mappings: []rkcyimpl.Mapping{k.Mapping("a", "t"), k.Mapping("a", "t")}},
			[]string{"Concern a has two mappings", "share the table t"}},
		"reserved": {Config{DSN: good, Mappings: []rkcyimpl.Mapping{k.Mapping("a", appliedOffsetTable)}}, []string{appliedOffsetTable}},
		"type": {Config{DSN: good, Mappings: []rkcyimpl.Mapping{odd, {}}},
			[]string{"odd", "user", "varchar(9)", "Encode and Decode are required"}},
	} {
		target, err := Open(c.cfg)
		if err == nil {
			target.Close()
			t.Errorf("%s: no error", name)
			continue
		}
		for _, w := range c.want {
			if !strings.Contains(err.Error(), w) {
				t.Errorf("%s: %q is not in: %v", name, w, err)
			}
		}
		if strings.Contains(err.Error(), secret) {
			t.Errorf("%s: the password is in: %v", name, err)
		}
	}
}

func TestRedact(t *testing.T) {
	for dsn, want := range map[string]string{
		"postgres://u:p@h:1/db":                "postgres://u:***@h:1/db",
		"postgres://u@h/db":                    "postgres://u@h/db",
		"postgres://u:a@b@h/db?sslpassword=xy": "postgres://u:***@h/db?sslpassword=***",
		"host=h password=p dbname=d":           "host=h password=*** dbname=d",
		"host=h password = 'p q' dbname=d":     "host=h password = *** dbname=d",
	} {
		if got := pgclient.Redact(dsn); got != want {
			t.Errorf("%s became %s, want %s", dsn, got, want)
		}
	}
}

// Server errors do not expose row values.
func TestNoValuesInErrors(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, storagetest.Mappings(k))
	if _, err := target.pool.Exec(t.Context(), `CREATE UNIQUE INDEX one_name ON first ("user")`); err != nil {
		t.Fatal(err)
	}
	private := map[string]any{"user": "private-matter"}
	bisect(t, target, batch(storagetest.First, storagetest.Put(k.Thing("a", private), 1), storagetest.Put(k.Thing("b", private), 1)))
	rows, err := target.RejectedRows(t.Context())
	if err != nil || len(rows) != 1 || !strings.Contains(rows[0].Reason, "one_name") || strings.Contains(rows[0].Reason, "private-matter") {
		t.Errorf("got %v, %v", rows, err)
	}
}

func BenchmarkApply(b *testing.B) {
	for _, rows := range []int{1, 100, 5000} {
		b.Run(fmt.Sprint(rows), func(b *testing.B) {
			k := storagetest.NewKind()
			mappings := storagetest.Mappings(k)
			dsn := devpostgres.Test(b).NewDatabase(b)
			if _, err := pgmigrate.Up(b.Context(), dsn, migrations(mappings), nil); err != nil {
				b.Fatal(err)
			}
			target, err := Open(Config{DSN: dsn, Mappings: mappings})
			if err != nil {
				b.Fatal(err)
			}
			defer target.Close()
			var changes []*rkcyv1.Change
			for i := range rows {
				changes = append(changes, storagetest.Put(k.Thing(fmt.Sprint(i), map[string]any{"user": "name"}), 1))
			}
			from := uint64(0)
			for b.Loop() {
				if err := target.Apply(b.Context(), update(from, storagetest.First, changes...)); err != nil {
					b.Fatal(err)
				}
				from++
			}
			b.ReportMetric(float64(from)*float64(rows)/b.Elapsed().Seconds(), "rows/s")
		})
	}
}

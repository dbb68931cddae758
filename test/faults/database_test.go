package faults

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// database makes PostgreSQL unavailable in several ways, including locks held by other clients.
// Transactions on cached instances must continue.
func database(t *testing.T) {
	s := devpostgres.Own(t)
	a := newArena(t, broker(t), s.DSN())
	proxy, through := a.throughPostgres()
	edge := a.launch("edge", edger)
	a.launch("processor", processor, through).await()
	a.launch("storage", storer, through).await()
	l := startLoad(t, edge)
	for _, f := range databaseFaults(a, s, proxy.link) {
		end := f.begin()
		began := time.Now()
		l.succeed(50)
		went := time.Since(began)
		if wait := 3*time.Second - went; wait > 0 {
			<-time.After(wait)
		}
		if f.struck != nil {
			testkit.Eventually(t, f.name, f.struck)
		}
		end()
		began = time.Now()
		rows(a, 15)
		t.Logf("%s: 50 operations succeeded in %v; after recovery, storage resumed within %v", f.name,
			went.Round(10*time.Millisecond), time.Since(began).Round(10*time.Millisecond))
	}
	l.stop()
	l.verify(a, 300, edge)
}

// databaseFault is a way to make the database unavailable.
type databaseFault struct {
	name  string
	begin func() (end func())
	// struck, if not nil, returns an error until the fault has had an effect. It is set for faults that depend on chance.
	struck func() error
}

// databaseFaults returns the faults of the server s. The processes must connect through the given links.
func databaseFaults(a *arena, s *devpostgres.Server, through ...*link) []databaseFault {
	t := a.t
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	// other acts as an unrelated database client: it begins a transaction, runs the statements, and
	// leaves the transaction open.
	other := func(sql ...string) (*pgx.Conn, pgx.Tx) {
		t.Helper()
		conn, err := pgx.Connect(ctx, a.directDSN)
		must(err)
		tx, err := conn.Begin(ctx)
		must(err)
		for _, q := range sql {
			_, err := tx.Exec(ctx, q)
			must(err)
		}
		return conn, tx
	}
	// Retry, because an outgoing connection may be using the server's port.
	restart := func() { testkit.RetryOn(t, "the port is taken", func() error { return s.Restart(ctx) }) }
	slow := func(d time.Duration) {
		for _, l := range through {
			l.slow(d)
		}
	}
	return []databaseFault{
		{name: "shut down", begin: func() func() { must(s.Shutdown()); return restart }},
		{name: "killed", begin: func() func() { must(s.Kill()); return restart }},
		{name: "frozen", begin: func() func() { must(s.Pause()); return func() { must(s.Resume()) } }},
		{name: "slow, 300 ms each way", begin: func() func() { slow(300 * time.Millisecond); return func() { slow(0) } }},
		{name: "a table locked by others", begin: func() func() {
			conn, tx := other("LOCK TABLE chaos_left IN ACCESS EXCLUSIVE MODE")
			return func() { must(errors.Join(tx.Rollback(ctx), conn.Close(ctx))) }
		}},
		{name: "deadlocks with others", begin: func() func() {
			var stop atomic.Bool
			var wg sync.WaitGroup
			wg.Go(func() {
				for !stop.Load() && ctx.Err() == nil {
					deadlock(ctx, a.directDSN)
				}
			})
			return func() { stop.Store(true); wg.Wait() }
		}, struck: func() error { return checkDeadlocked(ctx, a.directDSN) }},
	}
}

// deadlock tries to deadlock with the storage worker, by taking the same locks in the opposite
// order. It ignores errors, since PostgreSQL may abort either transaction.
func deadlock(ctx context.Context, dsn string) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return
	}
	defer func() { _ = conn.Close(ctx) }()
	_, _ = conn.Exec(ctx, "BEGIN; SELECT id FROM chaos_left FOR UPDATE; SELECT pg_sleep(0.2); "+
		"SELECT cut_number FROM rkcy_position FOR UPDATE; ROLLBACK")
}

// checkDeadlocked returns an error unless PostgreSQL has detected a deadlock in the database.
func checkDeadlocked(ctx context.Context, dsn string) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	var n int
	if err := conn.QueryRow(ctx, "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()").Scan(&n); err != nil {
		return err
	}
	if n == 0 {
		return errors.New("PostgreSQL has counted no deadlock")
	}
	return nil
}

// diskFull fills the database's file system, a small tmpfs, and then frees the space.
func diskFull(t *testing.T) {
	dir, err := os.MkdirTemp("", "rkcy-chaos-disk-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	mountSmall(t, dir, "size=160m,mode=755")
	s, err := devpostgres.Start(t.Context(), devpostgres.Config{DataDir: filepath.Join(dir, "pg")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Stop() })
	a := newArena(t, broker(t), s.DSN())
	edge := a.launch("edge", edger)
	a.launch("processor", processor).await()
	storage := a.launch("storage", storer).await()
	l := startLoad(t, edge)
	l.succeed(50)
	filler := filepath.Join(dir, "filler")
	if n := fill(t, filler); n < 1<<20 {
		t.Fatalf("%d bytes were free", n)
	}
	bulk := make(chan error, 1)
	go func() { bulk <- more(a, edge, 40, 100<<10) }() // write rows large enough to need new disk blocks
	testkit.Eventually(t, "the storage worker reports the full disk", func() error {
		if !storage.says("the storage target is unavailable") {
			return errors.New("no report in its log")
		}
		return nil
	})
	l.succeed(50)
	if err := <-bulk; err != nil {
		t.Error(err)
	}
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	testkit.Eventually(t, "the database is up", func() error {
		conn, err := pgx.Connect(t.Context(), a.directDSN)
		if err != nil {
			_ = s.Restart(t.Context()) // the full disk may have crashed PostgreSQL
			return err
		}
		return conn.Close(t.Context())
	})
	rows(a, 15)
	t.Logf("50 operations succeeded on the full disk; after space was freed, storage resumed within %v",
		time.Since(began).Round(10*time.Millisecond))
	l.stop()
	l.verify(a, 100, edge)
}

// fill writes to file until the disk is full, and returns the number of bytes written.
func fill(t *testing.T, file string) int {
	t.Helper()
	f, err := os.Create(file)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	block, n := make([]byte, 64<<10), 0
	for {
		m, err := f.Write(block)
		n += m
		switch {
		case errors.Is(err, syscall.ENOSPC) && len(block) > 512:
			block = block[:512]
		case errors.Is(err, syscall.ENOSPC):
			return n
		case err != nil:
			t.Fatal(err)
		}
	}
}

// more creates n additional list instances of about size bytes each, one at a time. The final
// verification includes them, because it compares the database with the whole change feed.
func more(a *arena, edge *process, n, size int) error {
	for i := range n {
		if err := bulky(a.t.Context(), edge, i, size); err != nil && status.Code(err) != codes.ResourceExhausted {
			return fmt.Errorf("list %d: %w", i, err)
		}
	}
	return nil
}

// bulky creates a list with about size bytes of poorly compressible entries.
func bulky(ctx context.Context, edge *process, i, size int) error {
	rng := source(uint64(100 + i))
	var b strings.Builder
	for b.Len() < size {
		fmt.Fprintf(&b, "0:%d ", rng.Int64N(1<<40))
	}
	_, err := call(ctx, edge.connect(), []step{{
		Concern: list, Key: fmt.Sprintf("bulk%d", i), Command: txn.CommandCreate, Entry: strings.TrimSpace(b.String()),
	}})
	return err
}

// memory is the scenario that keeps the database down until unflushed changes fill the processor's
// cache. Further writes must then be rejected with RESOURCE_EXHAUSTED, and no accepted write may be
// lost.
func memory(t *testing.T) {
	s := devpostgres.Own(t)
	a := newArena(t, broker(t), s.DSN())
	edge := a.launch("edge", edger)
	a.launch("processor", processor, func(s *site) { s.CacheBytes = 4 << 20 }).await()
	a.launch("storage", storer).await()
	l := startLoad(t, edge)
	l.succeed(50)
	const bulks = 12
	for i := range bulks {
		if _, err := call(t.Context(), edge.connect(), []step{{
			Concern: list, Key: fmt.Sprintf("bulk%d", i), Command: txn.CommandCreate, Entry: firstEntry(list),
		}}); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Shutdown(); err != nil {
		t.Fatal(err)
	}
	accepted, shed := 0, 0
	for i := range 8 * bulks { // each list grows to 800 KiB
		o, err := l.do(clients, edge.connect(), []step{{
			Concern: list, Key: fmt.Sprintf("bulk%d", i%bulks), Command: commandEnter, Entry: strings.Repeat("0", 100<<10),
		}})
		switch code := status.Code(o.err); {
		case err != nil:
			t.Fatal(err)
		case code == codes.OK && shed == 0:
			accepted++
		case code == codes.ResourceExhausted:
			shed++
		case code != codes.OK:
			t.Fatalf("entry %d: %v", i, o.err)
		}
	}
	if shed == 0 || accepted < 10 {
		t.Errorf("with a cache of 4 MiB %d entries of 100 KiB were accepted, and %d rejected", accepted, shed)
	}
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	rows(a, 5)
	t.Logf("%d entries of 100 KiB accepted, then %d shed; after recovery, storage resumed within %v",
		accepted, shed, time.Since(began).Round(10*time.Millisecond))
	l.succeed(50)
	l.stop()
	l.verify(a, 60, edge)
}

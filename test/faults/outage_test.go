package faults

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// ward is a platform on which one lasting outage is observed.
type ward struct {
	*arena
	edge, worker *process
	// brokers carries the traffic of all processes and of status, and database that of the worker.
	brokers, database *link
	clock             *clock // of the worker
}

// outages holds each of several faults until an alert fires and status names the cause. Both must clear once the fault
// has ended. The faults mostly wait, so several run at the same time, each on its own platform.
func outages(t *testing.T) {
	broker(t)
	var running errgroup.Group
	running.SetLimit(3) // with more, status times out on a busy machine
	defer func() { _ = running.Wait() }()
	for _, o := range []struct {
		name, alert, cause string
		begin              func(ward) (end func())
	}{
		{"locked-table", "requests_failing", "table chaos_left is locked by session", func(w ward) func() {
			return w.between("BEGIN; LOCK chaos_left", "ROLLBACK")
		}},
		{"missing-column", "requests_failing", `column "entries" does not exist`, func(w ward) func() {
			return w.between("ALTER TABLE chaos_left RENAME entries TO old", "ALTER TABLE chaos_left RENAME old TO entries")
		}},
		{"database-cut-off", "requests_failing", "the database is unavailable", func(w ward) func() {
			w.database.shut(true)
			return w.database.heal
		}},
		{"frozen-processor", "requests_failing", "does not respond", func(w ward) func() {
			w.worker.signal(syscall.SIGSTOP)
			return func() { w.worker.signal(syscall.SIGCONT) }
		}},
		{"wrong-clock", "requests_failing", "synchronize the clocks", func(w ward) func() {
			w.clock.jump(time.Hour)
			return func() { w.clock.jump(0) }
		}},
		{"no-brokers", "requests_failing", "no broker is reachable", func(w ward) func() {
			w.brokers.shut(true)
			return w.brokers.heal
		}},
		{"no-edge", "NoEdge", "no edge is running", func(w ward) func() {
			w.edge.kill()
			return func() { w.launch("edge-2", edger).await() }
		}},
	} {
		running.Go(func() error {
			t.Run(o.name, func(t *testing.T) {
				w := openWard(t)
				defer w.finish()
				stop := w.lookUp()
				defer stop()
				end := o.begin(w)
				testkit.Eventually(t, "the alert fires", func() error {
					time.Sleep(5 * time.Second)
					if n := w.oncall.Failing(); n < 8 { // a shorter outage would not be judged
						return fmt.Errorf("requests have failed for %d rounds", n)
					}
					if firing, _ := w.oncall.Paging(); !slices.Contains(firing, o.alert) {
						return fmt.Errorf("firing: %v", firing)
					}
					return nil
				})
				w.awaitStatus(o.cause)
				end()
				if o.alert == "NoEdge" { // the clients know only the old one
					stop()
				}
				w.awaitStatus("<nil>")
				testkit.Eventually(t, "the alerts clear", func() error {
					if firing, pending := w.oncall.Paging(); len(firing)+len(pending) > 0 {
						time.Sleep(5 * time.Second)
						return fmt.Errorf("firing: %v; pending: %v", firing, pending)
					}
					return nil
				})
			})
			return nil
		})
	}
}

func openWard(t *testing.T) ward {
	t.Helper()
	w := ward{arena: shared(t)}
	// These rows are for lookUp. Missing keys would need no load. The role keeps the write guard from reporting them.
	w.between("SET session_replication_role = replica",
		"INSERT INTO chaos_left SELECT 'cold-' || i, '', 1, now() FROM generate_series(1, 10000) i")()
	brokers, throughKafka := w.throughKafka()
	database, throughPostgres := w.throughPostgres()
	throughKafka(&w.site)
	w.brokers, w.database = brokers.link, database.link
	w.oncall.SetStatus(w.site.status)
	clock, clocked := w.clocked()
	w.clock = clock
	w.edge = w.launch("edge", edger)
	w.worker = w.launch("worker", both, throughPostgres, clocked).await()
	w.edge.await()
	w.awaitStatus("<nil>")
	return w
}

// finish removes the rows that openWard has inserted, and verifies the rest.
func (w ward) finish() {
	w.t.Helper()
	w.between("SET session_replication_role = replica", "DELETE FROM chaos_left WHERE id LIKE 'cold-%'")()
	w.verifyDatabase()
}

// between runs a statement, and returns a function that runs another one in the same session.
func (w ward) between(begin, end string) func() {
	conn, err := pgx.Connect(w.t.Context(), w.directDSN)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	execute := func(sql string) {
		if _, err := conn.Exec(w.t.Context(), sql); err != nil {
			w.t.Fatal(err)
		}
	}
	execute(begin)
	return func() { execute(end) }
}

// lookUp starts a client that reads instances that are not cached. It writes nothing, so no storage worker notices
// a fault, and it gives up before a processor's read from the database times out.
func (w ward) lookUp() (stop func()) {
	n := 0
	return w.repeat(1500*time.Millisecond, func(ctx context.Context, c *grpc.ClientConn) {
		n++
		_, _ = call(ctx, c, []step{{Concern: left, Key: fmt.Sprint("cold-", n), Command: commandLook}})
	})
}

// repeat calls send several times a second, with the given timeout. The test's oncall.Watch sees the errors.
func (w ward) repeat(timeout time.Duration, send func(context.Context, *grpc.ClientConn)) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	c := w.edge.connect()
	var client sync.WaitGroup
	client.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			limited, cancel := context.WithTimeout(ctx, timeout)
			send(limited, c)
			cancel()
		}
	})
	return func() { cancel(); client.Wait() }
}

// status returns the problems that status reports, or "<nil>".
func (w ward) status() string {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	return fmt.Sprint(w.site.status(ctx))
}

func (w ward) awaitStatus(want string) {
	w.t.Helper()
	testkit.Eventually(w.t, "status says "+want, func() error {
		got := w.status()
		if !strings.Contains(got, want) {
			time.Sleep(2 * time.Second)
			return fmt.Errorf("it says %s", got)
		}
		w.t.Logf("status: %s", got)
		return nil
	})
}

// hostile is the scenario in which clients provoke every error that they can, for longer than an edge needs to report
// failures. Neither status nor the alerts may blame the platform.
func hostile(t *testing.T) {
	w := openWard(t)
	defer w.finish()
	testkit.RetryOn(t, testkit.Outage, func() error {
		_, err := call(t.Context(), w.edge.connect(), []step{{Concern: counter, Key: key(0), Command: txn.CommandCreate}})
		if status.Code(err) == codes.AlreadyExists {
			return nil
		}
		return err
	})
	rng := source(40)
	defer w.repeat(opTimeout, func(ctx context.Context, c *grpc.ClientConn) {
		write := []step{{Concern: counter, Key: key(0), Command: commandMove, Entry: "0:1"}}
		for range 5 { // a patient retry shares the outcome of a hurried request
			keyed := metadata.AppendToOutgoingContext(ctx, edge.IdempotencyKey, uuid.NewString())
			hurried, cancel := context.WithTimeout(keyed, time.Duration(1+rng.IntN(3000))*time.Microsecond)
			_, _ = call(hurried, c, write)
			cancel()
			_, _ = call(keyed, c, write)
		}
		for _, s := range []step{
			{Concern: counter, Key: key(0), Command: commandPanic},
			{Concern: counter, Key: key(0), Command: commandEnter, Entry: "invalid"},
			{Concern: counter, Key: key(0), Command: commandEnter, Entry: "0:-1000000"},
			{Concern: counter, Key: key(0), Command: "Unknown"},
			{Concern: "unknown", Key: key(0), Command: commandLook},
		} {
			_, _ = call(ctx, c, []step{s})
		}
	})()
	during(t, 30*time.Second, func() {
		time.Sleep(5 * time.Second)
		firing, pending := w.oncall.Paging()
		if got := w.status(); strings.Contains(got, "requests are failing") ||
			slices.Contains(append(firing, pending...), "requests_failing") {
			t.Fatalf("status: %s; firing: %v; pending: %v", got, firing, pending)
		}
	})
	w.awaitStatus("<nil>")
}

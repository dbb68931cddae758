package faults

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgstandby"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// cutOff has the faults that only some processes see. Work must move to the others, unless they share the fault.
func cutOff(t *testing.T) {
	broker(t)
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { t.Run("edge", edgeLosesBrokers) })
	running.Go(func() { t.Run("all-edges", allEdgesLoseBrokers) })
	running.Go(func() { t.Run("processor", processorLosesDatabase) })
	running.Go(func() { t.Run("former-primary", formerPrimaryReturns) })
}

// awaitPage waits until the shipped rules page for a reason.
func (w ward) awaitPage(reason string) {
	w.t.Helper()
	testkit.Eventually(w.t, reason+" pages", func() error {
		time.Sleep(5 * time.Second)
		if firing, pending := w.oncall.Paging(); !slices.Contains(firing, reason) {
			return fmt.Errorf("firing: %v; pending: %v", firing, pending)
		}
		return nil
	})
}

// write starts a client that keeps creating instances.
func (w ward) write() (stop func()) {
	n := 0
	return w.repeat(opTimeout, func(ctx context.Context, c *grpc.ClientConn) {
		n++
		_, _ = call(ctx, c, []step{{Concern: counter, Key: fmt.Sprint("new-", n), Command: txn.CommandCreate}})
	})
}

// awaitRead waits until an instance can be read at an edge.
func (w ward) awaitRead(edge *process, concern, key string) {
	w.t.Helper()
	testkit.Eventually(w.t, key+" can be read", func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), opTimeout)
		defer cancel()
		_, err := call(ctx, edge.connect(), []step{{Concern: concern, Key: key, Command: commandLook}})
		return err
	})
}

// isReady asks an edge what a load balancer would.
func (w ward) isReady(edge *process) bool {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), patience)
	defer cancel()
	// On a busy machine, the first attempt to connect can time out.
	health, err := healthv1.NewHealthClient(edge.connect()).Check(ctx, &healthv1.HealthCheckRequest{}, grpc.WaitForReady(true))
	if err != nil {
		w.t.Fatal(err)
	}
	return health.GetStatus() == healthv1.HealthCheckResponse_SERVING
}

// replaceIfFenced returns an edge that is ready: the given one, or a new one if that has exited because it was fenced.
func (w ward) replaceIfFenced(edge *process, change ...func(*site)) *process {
	w.t.Helper()
	select {
	case <-edge.done:
		if !edge.says("fenced") {
			w.t.Fatalf("%s has exited without being fenced", edge.name)
		}
		edge = w.launch(edge.name, edger, change...).await()
	default:
	}
	testkit.Until(w.t, edge.name+" is ready", func() bool { return w.isReady(edge) })
	return edge
}

func edgeLosesBrokers(t *testing.T) {
	w := openWard(t)
	defer w.finish()
	own, throughOwn := w.throughKafka()
	withoutTunnel := func(s *site) { s.NoCluster = true }
	second := w.launch("second", edger, throughOwn, withoutTunnel).await()
	defer w.write()()

	own.link.shut(true)
	testkit.Until(t, "the edge is not ready", func() bool { return !w.isReady(second) })
	own.link.heal()
	testkit.Until(t, "the edge is ready again", func() bool { return w.isReady(second) })

	direct := w.launch("direct", edger, throughOwn).await()
	own.link.shut(true)
	testkit.Until(t, "the edge is not ready", func() bool { return !w.isReady(second) })
	w.awaitStatus("the brokers cannot be reached by") // the edge that has gossip
	w.awaitRead(direct, counter, "new-2")             // it is cached, so the response comes through the tunnel
	if !w.isReady(w.edge) || !w.isReady(direct) {
		t.Error("an edge that has the brokers, or the tunnel, is not ready")
	}
	viaTunnel := w
	viaTunnel.edge = direct
	stop := viaTunnel.lookUp()
	testkit.Until(t, "the edge is not ready once the tunnel is not enough", func() bool { return !w.isReady(direct) })
	stop()
	// The alert takes long, so it comes last: a fence would make the requests above fail for another reason.
	w.awaitPage("brokers_unreachable")
	own.link.heal()
	w.oncall.AwaitQuiet()
	// This outage can last two rounds of maintenance, which then fences the edges.
	second = w.replaceIfFenced(second, throughOwn, withoutTunnel)
	direct = w.replaceIfFenced(direct, throughOwn)

	own.link.shut(true)
	w.brokers.shut(true)
	w.awaitPage("brokers_unreachable")
	if !w.isReady(w.edge) || !w.isReady(second) || !w.isReady(direct) {
		t.Error("an outage that all edges share has taken one out")
	}
	w.awaitStatus("no broker is reachable")
	own.link.heal()
	w.brokers.heal()
}

// The database keeps advancing, because requests still arrive through the tunnel, but no edge is better off than another.
func allEdgesLoseBrokers(t *testing.T) {
	w := openWard(t)
	defer w.finish()
	w.edge.stop() // it reaches the brokers by the same link as the worker
	own, throughOwn := w.throughKafka()
	w.edge = w.launch("edge", edger, throughOwn).await()
	w.launch("second", edger, throughOwn).await()
	defer w.write()()
	w.awaitRead(w.edge, counter, "new-2")

	own.link.shut(true)
	defer own.link.heal()
	defer w.lookUp()() // its requests fail, so the tunnel is not enough
	w.awaitPage("brokers_unreachable")
	if !w.isReady(w.edge) {
		t.Error("an edge has left its requests to one that is no better off")
	}
}

func processorLosesDatabase(t *testing.T) {
	const handedOver = "handed over to a process"
	w := openWard(t)
	defer w.finish()
	own, throughOwn := w.throughPostgres()
	standby := w.launch("standby", both, throughOwn).await()
	defer w.lookUp()()

	own.link.shut(true)
	w.database.shut(true)
	w.awaitPage("requests_failing")
	if w.worker.says(handedOver) || standby.says(handedOver) {
		t.Fatal("a processor has handed over to one that is no better off")
	}

	own.link.heal()
	testkit.Until(t, "the active processor hands over", func() bool { return w.worker.says(handedOver) })
	w.awaitStatus("<nil>")
	w.oncall.AwaitQuiet()
	w.awaitRead(w.edge, left, "cold-9999")

	w.database.heal()
	standby.stop()
	w.awaitRead(w.edge, left, "cold-10000") // the first processor has come back
}

func formerPrimaryReturns(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	old, err := devpostgres.Start(t.Context(), devpostgres.Config{})
	must(err)
	t.Cleanup(func() { _ = old.Stop() })
	current, err := pgstandby.Start(t.Context(), old)
	must(err)
	t.Cleanup(func() { _ = current.Stop() })
	either := pgstandby.DSNOfEither(old, current)
	only := func(db *devpostgres.Server) func(*site) { return func(s *site) { s.DSN = db.DSN() } }
	w := ward{arena: newArena(t, broker(t), either)}
	w.between("ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")() // so that it can commit alone
	must(current.Promote(t.Context()))

	// The worker has missed the failover, so only the comparison with the current primary can reveal it.
	// The edge starts first, because it would refuse a database that is still new while a worker writes to another.
	w.launch("processor", processor).await()
	w.edge = w.launch("edge", edger, only(current.Server)).await()
	worker := w.launch("unaware", storer).await()
	only(current.Server)(&w.site)
	defer w.write()()
	w.awaitPage("database_not_advancing")
	w.awaitStatus("database_not_advancing")
	must(old.Kill())
	w.awaitStatus("<nil>")

	// A new worker has never seen the current primary, and still refuses the former one.
	worker.stop()
	must(old.Restart(t.Context()))
	worker = w.launch("misdirected", storer, only(old)).await()
	w.awaitStatus("former primary")
	w.awaitPage("database_unavailable")
	worker.stop()

	// One that has both addresses skips the first.
	w.launch("storage", storer, func(s *site) { s.DSN = either }).await()
	w.awaitStatus("<nil>")
	w.oncall.AwaitQuiet()
	w.verifyDatabase()
}

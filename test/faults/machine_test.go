package faults

import (
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

// The scenarios of this file lose one machine of a deployment that has all default settings. They print how long each
// loss delays requests.

var repeats = flag.Int("repeats", 1, "number of faults of each kind in the scenarios broker-loss and host-loss")

// longSession is the session of processors and storage workers that have gossip. A recovery that takes this long has
// waited for it. Any tighter limit would fail on a busy machine.
const longSession = 30 * time.Second

// deployment is a set of processes with all roles, under a light but contended load from Go clients that know all of them.
type deployment struct {
	*arena
	hosts []*host
	load  *load
	// slowest has the duration of the slowest request of each fault.
	slowest []time.Duration
}

// host runs one process after another, at the same address.
type host struct {
	*process
	name    string
	options []func(*site)
	kafka   *kafkaProxy // nil unless the scenario has asked for one
}

func asShipped(s *site) { s.Session, s.SendTimeout = defaults.SessionTimeout, defaultTimeouts }

// deploy starts n hosts and the load. If prepare is not nil, it may change each host before its first process starts.
func deploy(a *arena, n int, prepare func(*host)) *deployment {
	d := &deployment{arena: a}
	var addrs []string
	for i := range n {
		addr := freeAddr(a.t)
		h := &host{name: fmt.Sprint("host-", i+1), options: []func(*site){func(s *site) { s.GRPC = addr }}}
		if prepare != nil {
			prepare(h)
		}
		d.hosts, addrs = append(d.hosts, h), append(addrs, addr)
		d.boot(h)
	}
	d.load = newLoad(a.t, *seed, d.hosts[0].process)
	d.load.interval = 500 * time.Millisecond // the instances grow with each operation
	for range clients {
		c, err := edgeclient.New(edgeclient.Config{Addrs: addrs, Rebalance: 2 * time.Second})
		if err != nil {
			a.t.Fatal(err)
		}
		a.t.Cleanup(c.Close)
		d.load.own = append(d.load.own, c)
	}
	d.load.create()
	d.load.start()
	d.load.succeed(100)
	return d
}

func (d *deployment) boot(h *host) {
	h.process = d.launch(h.name, node.AllRoles(), h.options...).await()
}

// active returns the host that has all partitions.
func (d *deployment) active() (h *host) {
	testkit.Until(d.t, "one processor has all partitions", func() bool {
		owners := slices.DeleteFunc(slices.Clone(d.hosts), func(h *host) bool { return members(h.process) == 0 })
		if len(owners) == 1 {
			h = owners[0]
		}
		return h != nil
	})
	return h
}

// measure injects a fault, and records the slowest request until the platform serves requests and stores rows again.
func (d *deployment) measure(inject func()) {
	began := time.Now()
	inject()
	d.load.succeed(100)
	rows(d.arena, 3)
	stored := time.Since(began)
	d.load.awaitRunning()
	slowest := d.load.slowestSince(began).Round(100 * time.Millisecond)
	d.slowest = append(d.slowest, slowest)
	d.t.Logf("the slowest request took %v; 100 more had succeeded and were being stored after %v", slowest, stored.Round(time.Second))
	if slowest >= longSession-2*time.Second {
		d.t.Errorf("a request took %v, so the recovery has probably waited for the session to expire", slowest)
	}
}

// restores matches the log lines of a worker that begins to take partitions over, from another or from itself.
var restores = regexp.MustCompile(`msg="partitions assigned" partitions=[1-9]|msg="a commit failed`)

func (a *arena) takeovers() (n int) {
	for _, p := range a.processes {
		n += len(restores.FindAllString(p.log(64<<20), -1))
	}
	return n
}

func (d *deployment) finish() {
	d.load.stop()
	d.t.Logf("MEASURED %s: slowest requests %v; %d takeovers or failed commits",
		strings.TrimPrefix(d.t.Name(), "TestChaos/"), d.slowest, d.takeovers()-1)
	var edges []*process
	for _, h := range d.hosts {
		edges = append(edges, h.process)
	}
	d.load.verify(d.arena, 100, edges...)
}

// brokerRole says which broker a fault strikes.
type brokerRole string

const (
	// journalLeader leads the journal. In every other round, it also coordinates all groups.
	journalLeader brokerRole = "leader"
	// follower leads no partition.
	follower brokerRole = "follower"
	// activeController is the only one that has the role of the active controller.
	activeController brokerRole = "controller"
)

// brokerLoss is the scenario that kills and freezes one of three brokers. That must not cause a takeover.
func brokerLoss(t *testing.T) {
	t.Run("defaults", func(t *testing.T) { loseBrokers(t, apachekafka.DefaultTiming()) })
	t.Run("recommended", func(t *testing.T) { loseBrokers(t, apachekafka.RecommendedTiming()) })
	t.Run("storage-only", loseStorageBroker)
}

// loseStorageBroker kills the one of four brokers that has only storage partitions. No request needs those.
func loseStorageBroker(t *testing.T) {
	k := ownCluster(t, apachekafka.Config{Brokers: 4, HeapMB: 320, Properties: apachekafka.DefaultTiming()})
	a := newArena(t, k.Bootstrap(), devpostgres.Test(t).NewDatabase(t), asShipped)
	c, storage := a.cluster(), a.site.platform().Names().StorageTopic(counter)
	controller, err := k.ActiveController(t.Context())
	a.must(err)
	victim := (controller + 1) % 4
	id := int32(victim) + 1
	others := slices.DeleteFunc([]int32{1, 2, 3, 4}, func(other int32) bool { return other == id })
	testkit.Eventually(t, "the replicas are in place", func() error {
		all, err := c.placements(t.Context(), func(string) bool { return true })
		var wanted []placement
		for _, p := range all {
			if isStorage := p.topic == storage; isStorage != slices.Contains(p.replicas, id) {
				p.replicas = others
				if isStorage {
					p.replicas = []int32{id, others[0], others[1]}
				}
				p.leader = p.replicas[0]
				wanted = append(wanted, p)
			}
		}
		if err != nil || len(wanted) == 0 {
			return err
		}
		_, err = c.elect(t.Context(), wanted)
		time.Sleep(time.Second)
		return errors.Join(err, fmt.Errorf("%d partitions had other replicas", len(wanted)))
	})
	c.awaitInSync(t)
	edge := a.launch("host", node.AllRoles())
	l := startLoad(t, edge) // at full pace, so that thousands of batches wait for the flush
	l.succeed(100)
	began, before := time.Now(), l.ok.Load()
	a.must(k.KillBroker(victim))
	time.Sleep(6 * time.Second) // Kafka cannot have fenced the broker yet
	during := l.ok.Load() - before
	rows(a, 300)
	l.stop()
	t.Logf("MEASURED storage-only: %d requests succeeded in the first 6 s; the slowest took %v", during, l.slowestSince(began))
	if n := a.takeovers() - 1; n > 0 {
		t.Errorf("the loss of a broker has caused %d takeovers", n)
	}
	l.verify(a, 100, edge)
}

func loseBrokers(t *testing.T, timing map[string]string) {
	k := ownBrokers(t, "", timing)
	open := func(t *testing.T) (*deployment, cluster) {
		a := newArena(t, k.Bootstrap(), devpostgres.Test(t).NewDatabase(t), asShipped)
		a.deleteTopicsAfterwards()
		return deploy(a, 2, nil), a.cluster()
	}
	start := func(i int) error { return k.StartBroker(t.Context(), i) }
	for _, f := range []struct {
		role          brokerRole
		name          string
		lose, restore func(i int) error
	}{
		{journalLeader, "killed", k.KillBroker, start},
		{journalLeader, "frozen", k.PauseBroker, k.ResumeBroker},
		{journalLeader, "stopped", k.StopBroker, start},
		{follower, "killed", k.KillBroker, start},
		{follower, "frozen", k.PauseBroker, k.ResumeBroker},
		{activeController, "killed", k.KillBroker, start},
		{activeController, "frozen", k.PauseBroker, k.ResumeBroker},
	} {
		t.Run(fmt.Sprint(f.role, "-", f.name), func(t *testing.T) {
			d, c := open(t)
			for round := range *repeats {
				i := d.arrange(k, c, f.role, round)
				d.measure(func() { d.must(f.lose(i)) })
				d.must(f.restore(i))
				c.awaitInSync(t)
			}
			if n := d.takeovers() - 1; n > 0 {
				t.Errorf("the loss of a broker has caused %d takeovers", n)
			}
			d.finish()
		})
	}
	t.Run("with-active-processor", func(t *testing.T) {
		d, c := open(t)
		for round := range *repeats {
			i, h := d.arrange(k, c, journalLeader, round), d.active()
			d.measure(func() {
				h.signal(syscall.SIGSTOP)
				d.must(k.PauseBroker(i))
			})
			h.kill()
			d.must(k.ResumeBroker(i))
			c.awaitInSync(t)
			d.boot(h)
		}
		d.finish()
	})
}

// arrange moves the leaders so that some broker has a role, and returns its index.
func (d *deployment) arrange(k *apachekafka.Cluster, c cluster, role brokerRole, round int) int {
	ctx, journal := d.t.Context(), d.site.platform().Names().JournalTopic()
	var victim int32
	testkit.Eventually(d.t, "the leaders are in place", func() error {
		controller, err := k.ActiveController(ctx)
		if err != nil {
			return err
		}
		victim = int32(controller) + 1 // the ids of brokers start at 1
		if role != activeController {
			victim = victim%3 + 1
		}
		all, err := c.placements(ctx, func(topic string) bool { return d.owns(topic) || topic == offsetsTopic })
		if err != nil {
			return err
		}
		var wanted []placement
		for i, p := range all {
			leader := int32((i+round)%3 + 1)
			switch {
			case role == follower && leader == victim, role == journalLeader && p.topic == offsetsTopic && round%2 == 1:
				leader = victim%3 + 1
			case role == journalLeader && (p.topic == journal || p.topic == offsetsTopic):
				leader = victim
			}
			if p.leader != leader {
				p.leader = leader
				wanted = append(wanted, p)
			}
		}
		if len(wanted) == 0 {
			return nil
		}
		if _, err := c.elect(ctx, wanted); err != nil {
			return err
		}
		time.Sleep(time.Second)
		return fmt.Errorf("%d partitions had another leader", len(wanted))
	})
	// The moves must not count as part of the fault.
	d.load.succeed(60)
	d.load.awaitRunning()
	return int(victim) - 1
}

// hostLoss is the scenario in which the active processor's host fails in several ways. Its clients must move too.
func hostLoss(t *testing.T) {
	freeze := func(h *host) { h.signal(syscall.SIGSTOP) }
	// replace runs a fault after which a new process starts on the host.
	replace := func(fault func(*host), change ...func(*site)) func(*testing.T) {
		return func(t *testing.T) {
			d := deploy(shared(t, append(change, asShipped)...), 2, nil)
			for range *repeats {
				h := d.active()
				d.measure(func() { fault(h) })
				h.kill()
				d.boot(h)
				d.load.succeed(150) // the clients return to it
			}
			d.finish()
		}
	}
	t.Run("killed", replace((*host).kill))
	t.Run("frozen", replace(freeze))
	t.Run("frozen-without-gossip", replace(freeze, func(s *site) { s.NoCluster = true }))
	t.Run("frozen-again", func(t *testing.T) { // each process is still in the other's holdoff
		d := deploy(shared(t, asShipped), 2, nil)
		const firstFreezes = 2
		for range firstFreezes + *repeats {
			h := d.active()
			d.measure(func() { freeze(h) })
			h.signal(syscall.SIGCONT)
			d.load.succeed(150)
		}
		d.slowest = d.slowest[firstFreezes:]
		d.finish()
	})
	t.Run("without-brokers", func(t *testing.T) { // it still gossips
		a := shared(t, asShipped)
		d := deploy(a, 2, func(h *host) {
			proxy, through := a.throughKafka()
			h.kafka, h.options = proxy, append(h.options, through)
		})
		for range *repeats {
			h := d.active()
			d.measure(func() {
				h.kafka.link.cut(true, true)
				other := d.hosts[1-slices.Index(d.hosts, h)]
				ownsAll(other.process)
				h.kill() // or its clients would wait for its readiness check, which the scenario cut-off covers
			})
			h.kafka.link.heal()
			d.boot(h)
			d.load.succeed(150)
		}
		d.finish()
	})
	t.Run("restarted-alone", func(t *testing.T) {
		d := deploy(shared(t, asShipped), 1, nil)
		for range *repeats {
			d.measure(func() {
				began := time.Now()
				d.hosts[0].kill()
				d.boot(d.hosts[0])
				t.Logf("the new process was ready after %v", time.Since(began).Round(100*time.Millisecond))
			})
		}
		d.finish()
	})
	t.Run("storage-frozen", storageFrozen)
	t.Run("gossip-split", gossipSplit)
}

// storageFrozen freezes each of two storage workers, which have no tunnel. The other one must remove it.
func storageFrozen(t *testing.T) {
	a := shared(t, asShipped)
	edge := a.launch("edge", node.Roles{Edge: true, Processor: true})
	workers := []*process{a.launch("storage-1", storer).await(), a.launch("storage-2", storer).await()}
	l := startLoad(t, edge)
	for _, p := range workers {
		rows(a, 3)
		began := time.Now()
		p.signal(syscall.SIGSTOP)
		testkit.Until(t, "the frozen worker is removed", func() bool { return a.hasRemoved(p) })
		rows(a, 3)
		t.Logf("MEASURED storage-frozen: rows after %v", time.Since(began).Round(100*time.Millisecond))
		p.signal(syscall.SIGCONT)
		l.succeed(100)
	}
	l.stop()
	l.verify(a, 200, edge)
}

// gossipSplit cuts the gossip between two healthy processes. Each declares the other failed, but they must not keep
// removing each other.
func gossipSplit(t *testing.T) {
	d := deploy(shared(t, asShipped), 2, func(h *host) {
		addr := netip.MustParseAddrPort(freeAddr(t))
		h.options = append(h.options, func(s *site) { s.Gossip = addr })
	})
	d.measure(func() {
		for _, h := range d.hosts {
			h.signal(syscall.SIGWINCH)
		}
		for _, h := range d.hosts {
			testkit.Until(t, h.name+" declares the other failed", func() bool { return h.says("event=fail") })
		}
		time.Sleep(2 * defaults.SessionTimeout) // any removal has happened by then
	})
	if n := d.takeovers() - 1; n > 2 { // the second needs two removals at the same moment
		t.Errorf("the processes have caused %d takeovers", n)
	}
	d.finish()
}

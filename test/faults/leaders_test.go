package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// replicated returns an arena on the shared cluster, and checks that its topics have three replicas.
func replicated(t *testing.T) (*arena, cluster) {
	t.Helper()
	if onEmbeddedBroker() {
		t.Skip("the embedded broker has no replicas")
	}
	a := shared(t, allActive)
	c := a.cluster()
	var all []placement
	testkit.Eventually(t, "the topics are known", func() (err error) {
		if all, err = c.placements(t.Context(), a.owns); err == nil && len(all) == 0 {
			err = errors.New("there are none")
		}
		return err
	})
	for _, p := range all {
		if len(p.replicas) != 3 {
			t.Fatalf("%s[%d] has %d replicas; this scenario needs three brokers", p.topic, p.partition, len(p.replicas))
		}
	}
	return a, c
}

// leaderMover moves partition leaders between brokers in the background. After each move it waits
// until some operations have succeeded, so that a slow machine has time to recover. It skips that
// wait during a burst (see the burst method).
type leaderMover struct {
	cluster cluster
	arena   *arena
	rng     *rand.Rand // used only by the goroutine that moves the leaders
	stop    func()

	burstEnd atomic.Int64 // in Unix milliseconds
	moved    atomic.Int64 // number of leader changes
	lastErr  atomic.Pointer[error]
}

func startLeaderMover(a *arena, c cluster, l *load, rng *rand.Rand) *leaderMover {
	ctx, cancel := context.WithCancel(a.t.Context())
	var wg sync.WaitGroup
	m := &leaderMover{cluster: c, arena: a, rng: rng, stop: func() { cancel(); wg.Wait() }}
	a.t.Cleanup(m.stop)
	wg.Go(func() {
		var took time.Duration // duration of the previous move
		for due := l.ok.Load(); ; {
			select {
			case <-ctx.Done():
				return
			case <-time.After(took + time.Duration(100+m.rng.IntN(400))*time.Millisecond):
			}
			if l.ok.Load() < due && time.Now().UnixMilli() > m.burstEnd.Load() {
				continue
			}
			began := time.Now()
			if err := m.move(ctx); err != nil {
				m.lastErr.Store(&err)
			}
			took, due = min(time.Since(began), session), l.ok.Load()+30
		}
	})
	return m
}

// burst makes the mover keep moving leaders for slightly longer than the session timeout, even if
// no operation succeeds. That is long enough for a new process to take over the partitions of a
// dead one.
func (m *leaderMover) burst() { m.burstEnd.Store(time.Now().Add(session + time.Second).UnixMilli()) }

// move gives a quarter of the platform's partitions a new leader, and sometimes moves group coordinators too.
func (m *leaderMover) move(ctx context.Context) error {
	coordinators := m.rng.IntN(8) == 0
	all, err := m.cluster.placements(ctx, func(topic string) bool { return m.arena.owns(topic) || coordinators && topic == offsetsTopic })
	if err != nil {
		return err
	}
	var wanted []placement
	for _, p := range all {
		if n := m.rng.IntN(8); n < 2 {
			p.leader = p.replicas[(slices.Index(p.replicas, p.leader)+1+n)%len(p.replicas)]
			wanted = append(wanted, p)
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	moved, err := m.cluster.elect(ctx, wanted)
	if err != nil {
		return err
	}
	m.moved.Add(int64(moved))
	return m.cluster.awaitMetadata(ctx, wanted[len(wanted)-1])
}

// awaitMove waits until the total number of leader changes exceeds the given count.
func (m *leaderMover) awaitMove(before int64) {
	m.arena.t.Helper()
	testkit.Eventually(m.arena.t, "leaders move", func() error {
		if m.moved.Load() > before {
			return nil
		}
		if err := m.lastErr.Load(); err != nil {
			return *err
		}
		return errors.New("no election has succeeded")
	})
}

// leaders is the scenario that moves partition leaders continuously while it replaces, kills and
// freezes processes in a random order determined by the seed. The goal is that new producers make
// their first write while a leader is moving.
func leaders(t *testing.T) {
	a, c := replicated(t)
	// Raise the send timeout. On a slow machine a leader move can take longer than the suite's
	// default, and every timeout forces a worker to restore its partitions.
	a.site.SendTimeout = 20 * time.Second
	started := 0
	launch := func(name string, roles node.Roles) *process {
		started++
		return a.launch(fmt.Sprint(name, "-", started), roles)
	}
	edges := []*process{launch("edge", edger), launch("edge", edger)}
	workers := []*process{launch("worker", both), launch("worker", both)}
	for _, p := range workers {
		p.await()
	}
	l := startLoad(t, edges...)
	l.succeed(40)
	mover := startLeaderMover(a, c, l, source(30))
	rng := source(31)
	replaceEdge := func(i int) {
		edges[i] = launch("edge", edger)
		l.replace(i, edges[i])
	}
	faults := []struct {
		name   string
		inject func(i int)
	}{
		{"replace a worker", func(i int) {
			old := workers[i]
			workers[i] = launch("worker", both)
			old.stop()
		}},
		{"replace an edge", func(i int) {
			old := edges[i]
			replaceEdge(i)
			old.stop()
		}},
		{"kill a worker", func(i int) {
			workers[i].kill()
			workers[i] = launch("worker", both)
		}},
		{"kill an edge", func(i int) {
			edges[i].kill()
			replaceEdge(i)
		}},
		{"freeze a worker", func(i int) {
			workers[i].signal(syscall.SIGSTOP)
			time.Sleep(session/2 + time.Duration(rng.Int64N(int64(session)))) // half of the time, its session expires
			workers[i].signal(syscall.SIGCONT)
		}},
	}
	injected := 0
	for end := time.Now().Add(*duration); injected < len(faults) || time.Now().Before(end); injected++ {
		if injected%len(faults) == 0 {
			rng.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
		}
		fault, i, began := faults[injected%len(faults)], rng.IntN(2), time.Now()
		moved := mover.moved.Load()
		mover.burst()
		fault.inject(i)
		mover.awaitMove(moved)
		workers[i].await()
		l.succeed(40)
		t.Logf("%s: 40 operations succeeded after %v", fault.name, time.Since(began).Round(10*time.Millisecond))
	}
	mover.stop()
	l.stop()
	t.Logf("%d faults, %d leaders moved", injected, mover.moved.Load())
	l.verify(a, 40*injected, edges...)
}

// implicitAck is the scenario in which librdkafka reports a message as delivered although no broker
// wrote it. That happens when the proxy rejects a producer's first request for a partition and the
// broker accepts the second. The processor runs with the safeguard failpoint.FirstRecord disabled,
// so it behaves as if the brokers had forgotten its producers.
func implicitAck(t *testing.T) {
	a, c := replicated(t)
	a.setRouting(topology.RoutingLog) // processors otherwise rarely write to the process topics
	names := a.site.platform().Names()
	isProcessTopic := func(topic string) bool {
		return slices.ContainsFunc(concerns[:], func(c string) bool { return names.ProcessTopic(c) == topic })
	}
	// Put the process topics and the journals on different brokers. Responses on one connection
	// arrive in order, so on a shared broker the delayed rejection would also keep the processor
	// from committing its next batch.
	testkit.Eventually(t, "process topics have a broker to themselves", func() error {
		all, err := c.placements(t.Context(), a.owns)
		if err != nil {
			return err
		}
		var wanted []placement
		for _, p := range all {
			leader := slices.Max(p.replicas)
			if isProcessTopic(p.topic) {
				leader = slices.Min(p.replicas)
			}
			if p.leader != leader {
				p.leader = leader
				wanted = append(wanted, p)
			}
		}
		if len(wanted) == 0 {
			return nil
		}
		_, err = c.elect(t.Context(), wanted)
		return errors.Join(err, fmt.Errorf("%d partitions have another leader", len(wanted)))
	})
	edge := a.launch("edge", edger)
	a.launch("steady", both).await()
	proxy, through := a.throughKafka()
	l := startLoad(t, edge)
	l.succeed(30)
	const noticed = "no broker confirmed the record"
	rounds := 0
	testkit.Eventually(t, "a processor notices a false acknowledgement", func() error {
		rounds++
		rejected := rejectFirstRequests(proxy, isProcessTopic)
		victim := a.launch("victim", processor, through, func(s *site) { s.Off = []failpoint.Switch{failpoint.FirstRecord} }).await()
		hit := soon(func() bool { return victim.says(noticed) })
		proxy.judge(nil, nil)
		if !hit {
			victim.stop()
			return fmt.Errorf("%d requests were rejected in round %d", rejected.Load(), rounds)
		}
		return nil
	})
	l.succeed(100)
	l.stop()
	t.Logf("a false acknowledgement was noticed in round %d", rounds)
	l.verify(a, 130, edge)
}

// rejectFirstRequests makes the proxy reject each producer's first request for each partition of
// the matching topics. The proxy delays the rejection until it has forwarded the producer's second
// request, or until two seconds after the first. Responses on a connection are in order, so delays that began with the
// responses would add up, and the producer would time out.
func rejectFirstRequests(proxy *kafkaProxy, match func(topic string) bool) (rejected *atomic.Int64) {
	type stream struct {
		producer  int64
		topic     string
		partition int32
	}
	streamOf := func(r *request) stream {
		partition := r.produce.Topics[0].Partitions[0]
		var batch kmsg.RecordBatch
		_ = batch.ReadFrom(partition.Records) // the broker rejects a malformed batch
		return stream{batch.ProducerID, r.topics[0], partition.Partition}
	}
	var mu sync.Mutex
	release := map[stream]chan struct{}{}
	allow := func(c chan struct{}) {
		select {
		case c <- struct{}{}:
		default:
		}
	}
	rejected = new(atomic.Int64)
	proxy.judge(func(r *request) verdict {
		if r.key != kmsg.Produce || !match(r.topics[0]) {
			return forward
		}
		mu.Lock()
		defer mu.Unlock()
		s := streamOf(r)
		if c := release[s]; c != nil {
			allow(c)
			return forward
		}
		c := make(chan struct{}, 1)
		release[s] = c
		time.AfterFunc(2*time.Second, func() { allow(c) })
		rejected.Add(1)
		return notLeader
	}, func(r *request) {
		if r.verdict != notLeader {
			return
		}
		mu.Lock()
		c := release[streamOf(r)]
		mu.Unlock()
		<-c
	})
	return rejected
}

package faults

import (
	"context"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// removed is what a process logs when it has removed another from a group.
const removed = "removed a process from a group"

func (a *arena) countLogged(text string) (n int) {
	for _, p := range a.processes {
		n += strings.Count(p.log(64<<20), text)
	}
	return n
}

// crashVerdicts counts the removals of processes that seemed to have died, and not only to be slow.
func (a *arena) crashVerdicts() int {
	return a.countLogged(removed + ", because " + string(peers.TunnelClosed))
}

// hasRemoved reports whether some process has removed p from a group.
func (a *arena) hasRemoved(p *process) bool {
	return slices.ContainsFunc(a.processes, func(other *process) bool {
		for line := range strings.Lines(other.log(64 << 20)) {
			if strings.Contains(line, removed) && strings.HasSuffix(line, fmt.Sprintf(":%d\n", p.cmd.Process.Pid)) {
				return true
			}
		}
		return false
	})
}

func defaultSession(s *site) { s.Session = defaults.SessionTimeout }

// tunnelReset is the scenario in which two standbys wrongly suspect the owner, whose tunnel resets and refuses their
// connections. A client keeps reading from that owner what it has written through another edge.
func tunnelReset(t *testing.T) {
	t.Run("defaults", func(t *testing.T) { resetTunnel(t, anyOrder) })
	t.Run("slow-standbys", func(t *testing.T) { resetTunnel(t, ownerFirst) })
	// With the default lease, a takeover on a busy machine outlasts the lease even if it does not wait.
	t.Run("unaware-owner", func(t *testing.T) { resetTunnel(t, standbysFirst, func(s *site) { s.Lease = 5 * time.Second }) })
	t.Run("without-"+string(failpoint.LeaseWait), func(t *testing.T) {
		resetTunnel(t, standbysFirst, func(s *site) {
			s.Off = []failpoint.Switch{failpoint.LeaseWait}
			s.Lease = patience // nobody waits for it, and it must outlast the slowest takeover
		})
	})
	t.Run("without-"+string(failpoint.LeaseCheck), func(t *testing.T) {
		resetTunnel(t, standbysFirst, func(s *site) { s.Off = []failpoint.Switch{failpoint.LeaseCheck} })
	})
}

// rejoinOrder says who reacts first to the removal of the owner.
type rejoinOrder int

const (
	anyOrder rejoinOrder = iota
	// ownerFirst slows the standbys down, so that the owner takes part in the rebalance, and may get its partitions back.
	ownerFirst
	// standbysFirst holds up the brokers' responses to the owner, so that it learns of its removal only after the takeover.
	standbysFirst
)

// resetTunnel runs one variant of tunnelReset.
func resetTunnel(t *testing.T, order rejoinOrder, change ...func(*site)) {
	a := shared(t, append(change, defaultSession)...)
	negativeControl := len(a.site.Off) > 0
	brokers, throughProxy := a.throughKafka()
	owner := a.launch("owner", node.Roles{Edge: true, Processor: true}, throughProxy, func(s *site) {
		s.Tunnel = netip.MustParseAddrPort(freeAddr(t))
		if negativeControl { // either timeout would make it close its partitions, perhaps before a slow takeover has ended
			s.Session, s.SendTimeout = patience, patience
		}
	}).await()
	if negativeControl {
		owner.oncall = nil // with such a session, status cannot notice that its requests fail
	}
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	standbyBrokers, throughStandbyProxy := a.throughKafka()
	standbys := []*process{a.launch("standby-1", processor, throughStandbyProxy), a.launch("standby-2", processor, throughStandbyProxy)}
	for _, p := range standbys {
		p.await()
	}
	l := startLoad(t, edge, owner)
	probe := newReadProbe(l, edge, owner)
	l.succeed(200)
	testkit.Until(t, "the owner serves direct reads", probe.step)

	assignments := a.countLogged(`msg="partitions assigned"`)
	brokers.link.cut(false, order == standbysFirst)
	if order == ownerFirst {
		standbyBrokers.link.slow(300 * time.Millisecond)
	}
	owner.signal(syscall.SIGWINCH)
	testkit.Until(t, "the partitions are assigned again", func() bool {
		probe.step()
		return a.countLogged(`msg="partitions assigned"`) > assignments
	})
	standbyBrokers.link.slow(0)
	for range 5 {
		probe.step()
	}
	if negativeControl {
		testkit.Eventually(t, "the removed owner serves a stale read", func() error {
			probe.step()
			return l.findStaleRead()
		})
	}
	brokers.link.heal()
	testkit.Until(t, "each partition has one owner", func() bool {
		return members(owner)+members(standbys[0])+members(standbys[1]) == len(concerns)*partitions
	})
	t.Logf("the removed owner has got %d partitions back", members(owner))
	testkit.Until(t, "its edge serves direct reads again", probe.step)
	for end := time.Now().Add(*duration); time.Now().Before(end); time.Sleep(5 * pace) {
		probe.step()
	}
	l.succeed(50)
	l.stop()

	if !a.hasRemoved(owner) {
		t.Error("no standby has removed the owner")
	}
	if moves := a.countLogged(`msg="partitions assigned"`) - assignments; moves != 1 {
		t.Errorf("the partitions were assigned %d times, want once", moves)
	}
	owner.stop() // it must still be running
	if negativeControl {
		noError(t, l.findStaleRead()) // the history is complete only now
		return
	}
	l.verify(a, 250, edge)
}

// readProbe is one more client of a load. It appends to an instance through one edge, and reads it from another.
type readProbe struct {
	load           *load
	writer, reader *process
}

// probeKey is the key of the probe's counter. An owner that is cut off refuses to read the instances that its last batch
// has changed, so those of the other clients would rarely show a stale value.
const probeKey = "probe"

func newReadProbe(l *load, writer, reader *process) *readProbe {
	l.t.Helper()
	create := step{Concern: counter, Key: probeKey, Command: txn.CommandCreate, Entry: firstEntry(counter)}
	if _, err := call(l.t.Context(), writer.connect(), []step{create}); err != nil {
		l.t.Fatal(err)
	}
	return &readProbe{load: l, writer: writer, reader: reader}
}

// step writes once, and then reads. It reports whether the read was leased.
func (p *readProbe) step() (leased bool) {
	p.write()
	return p.read(300 * time.Millisecond)
}

func (p *readProbe) write() {
	_, err := p.load.do(clients, p.writer.connect(), []step{{Concern: counter, Key: probeKey, Command: commandEnter, Entry: "1"}})
	if err != nil {
		p.load.t.Fatal(err)
	}
}

func (p *readProbe) read(timeout time.Duration) (leased bool) {
	ctx, cancel := context.WithTimeout(p.load.t.Context(), timeout)
	defer cancel()
	return p.load.read(ctx, p.reader.connect(), isolation.Object{Concern: counter, Key: probeKey})
}

// findStaleRead returns an error unless the isolation checker finds that a read has missed an earlier write.
func (l *load) findStaleRead() error {
	l.t.Helper()
	report, err := isolation.Check(l.recorder.History())
	if err != nil {
		l.t.Fatal(err)
	}
	if !strings.Contains(fmt.Sprint(report.Kinds()), "G-single-realtime") {
		return fmt.Errorf("the checker has found no stale read, only %v", report.Kinds())
	}
	return nil
}

// frozenOwner is the scenario in which an owner resumes after a takeover, and finds reads that began after its successor's
// writes. The brokers do not tell it of its removal until it has answered them. It can still notice by itself that its
// session has expired, so the negative control is in tunnelReset.
func frozenOwner(t *testing.T) {
	a := shared(t)
	brokers, throughProxy := a.throughKafka()
	owner := a.launch("owner", node.Roles{Edge: true, Processor: true}, throughProxy).await()
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	standby := a.launch("standby", processor).await()
	l := newLoad(t, *seed, edge)
	l.create()
	probe := newReadProbe(l, edge, owner)
	testkit.Until(t, "the owner serves direct reads", probe.step)

	owner.signal(syscall.SIGSTOP)
	brokers.link.cut(false, true)
	l.start() // only now, because the timeout of a commit would make the owner close its partitions at once
	ownsAll(standby)
	l.succeed(50)
	probe.write()
	var reads sync.WaitGroup
	for range 10 {
		reads.Go(func() { probe.read(3 * time.Second) })
	}
	l.succeed(10) // meanwhile the reads reach the owner's socket
	owner.signal(syscall.SIGCONT)
	reads.Wait()
	brokers.link.heal()
	l.succeed(20)
	l.stop()
	l.verify(a, 100, edge)
}

// starved is the scenario that runs an owner and a standby next to eight busy loops. Slowness must not look like a crash.
func starved(t *testing.T) {
	a := shared(t, defaultSession)
	edge := a.launch("edge", edger)
	a.launch("first", both).await()
	a.launch("second", both).await()
	l := newLoad(t, *seed, edge)
	l.interval = time.Second // the instances grow with each operation
	l.create()
	l.start()
	var loops []*process
	for range 8 {
		loops = append(loops, start(t, "busy loop", exec.CommandContext(t.Context(), "sh", "-c", "while :; do :; done"), nil))
	}
	time.Sleep(*duration)
	for _, p := range loops {
		p.kill()
	}
	l.succeed(20)
	l.stop()
	if n := a.crashVerdicts(); n > 0 {
		t.Errorf("%d healthy processors were removed from the group", n)
	}
	l.verify(a, 20, edge)
}

package faults

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	"github.com/rocketcycle/rocketcycle/test/isolation"
)

// removed is what a process logs when it has removed another from the processors' group.
const removed = "removed a processor whose tunnel has closed"

func (a *arena) countLogged(text string) (n int) {
	for _, p := range a.processes {
		n += strings.Count(p.log(64<<20), text)
	}
	return n
}

func (a *arena) removals() int { return a.countLogged(removed) }

// hasRemoved reports whether some process has removed p from the processors' group.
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
	longLease := func(s *site) { s.Lease = 5 * time.Second }
	t.Run("unaware-owner", func(t *testing.T) { resetTunnel(t, standbysFirst, longLease) })
	t.Run("without-"+string(failpoint.LeaseWait), func(t *testing.T) {
		resetTunnel(t, standbysFirst, longLease, func(s *site) { s.Off = []failpoint.Switch{failpoint.LeaseWait} })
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
	brokers, throughProxy := a.throughKafka()
	owner := a.launch("owner", node.Roles{Edge: true, Processor: true}, throughProxy, func(s *site) {
		s.Tunnel = netip.MustParseAddrPort(freeAddr(t))
	}).await()
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	standbyBrokers, throughStandbyProxy := a.throughKafka()
	standbys := []*process{a.launch("standby-1", processor, throughStandbyProxy), a.launch("standby-2", processor, throughStandbyProxy)}
	for _, p := range standbys {
		p.await()
	}
	l := startLoad(t, edge, owner)
	probe := &readProbe{load: l, writer: edge, reader: owner}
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
	if guarded := len(a.site.Off) == 0; guarded != (probe.stale == nil) {
		t.Errorf("the successor waits for the lease: %v; stale reads: %v", guarded, probe.stale)
	}
	owner.stop() // it must still be running
	l.verify(a, 250, edge)
}

// readProbe is one more client of a load. It appends to an instance through one edge, and reads it from another.
type readProbe struct {
	load           *load
	writer, reader *process
	// last and previous are the entries of the two latest acknowledged writes.
	last, previous string
	stale          error
}

// step writes once, and then reads at each level that allows a direct read. It reports whether both reads were direct.
func (p *readProbe) step() (direct bool) {
	o, err := p.load.do(clients, p.writer.connect(), []step{{Concern: counter, Key: key(0), Command: commandEnter, Entry: "1"}})
	if err != nil {
		p.load.t.Fatal(err)
	}
	if o.outcome == isolation.OK {
		p.previous = p.last
		p.last = o.steps[0].Entry
	}
	session := p.read(edgev1.Consistency_CONSISTENCY_SESSION, p.last)
	eventual := p.read(edgev1.Consistency_CONSISTENCY_EVENTUAL, p.previous) // may be one commit old
	return session && eventual
}

func (p *readProbe) read(level edgev1.Consistency, want string) (direct bool) {
	ctx, cancel := context.WithTimeout(p.load.t.Context(), 300*time.Millisecond)
	defer cancel()
	out, err := edgev1.NewReadServiceClient(p.reader.connect()).Read(ctx,
		&edgev1.ReadRequest{Concern: counter, Keys: []string{key(0)}, Consistency: level})
	got := newInstance()
	if err != nil || out.GetResults()[0].GetInstance().UnmarshalTo(got) != nil {
		return false
	}
	if want != "" && !slices.Contains(got.GetPaths(), want) {
		p.stale = errors.Join(p.stale, fmt.Errorf("a read with %v lacks the entry %s", level, want))
	}
	return !out.GetResults()[0].GetThroughLog()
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
	if n := a.removals(); n > 0 {
		t.Errorf("%d healthy processors were removed from the group", n)
	}
	l.verify(a, 20, edge)
}

package faults

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// lateAppend kills a processor while a journal append is in transit, and delivers that append after
// the takeover. The late batch must have no effect.
func lateAppend(t *testing.T) {
	a := shared(t, allActive)
	edge := a.launch("edge", edger)
	steady := a.launch("steady", both).await()
	proxy, through := a.throughKafka()
	l := startLoad(t, edge)
	rng := source(4)
	for round := range 4 {
		victim := a.launch("victim", processor, through).await()
		l.succeed(30 + rng.IntN(30))
		lost := loseAppends(a, proxy)
		var late lostAppend
		select {
		case late = <-lost:
		case <-time.After(patience):
			t.Fatal("no journal append was intercepted")
		}
		victim.kill()
		proxy.judge(nil, nil)
		ownsAll(steady)
		l.succeed(20)
		code, err := deliver(late.request)
		if err != nil {
			t.Error(err)
		}
		t.Logf("round %d: the broker responded to the late batch with code %d", round, code)
		l.succeed(20)
	}
	l.stop()
	l.verify(a, 200, edge)
}

// lostAppend is a journal append that a proxy has dropped.
type lostAppend struct {
	proxy   *kafkaProxy
	request *request
}

// loseAppends makes the first of the proxies that sees a journal append drop it, and all later ones. The returned
// channel receives that append.
func loseAppends(a *arena, proxies ...*kafkaProxy) <-chan lostAppend {
	journal := a.site.platform().Names().JournalTopic()
	var first atomic.Pointer[kafkaProxy]
	lost := make(chan lostAppend, 1)
	for _, proxy := range proxies {
		proxy.judge(func(r *request) verdict {
			if r.key != kmsg.Produce || !slices.Contains(r.topics, journal) {
				return forward
			}
			if first.CompareAndSwap(nil, proxy) {
				lost <- lostAppend{proxy, r}
			}
			if first.Load() != proxy {
				return forward
			}
			return lose // also drop the retries
		}, nil)
	}
	return lost
}

// unguarded is the suite's negative control. With one safety mechanism disabled, the usual faults
// must cause a loss or a duplicate that the suite detects.
func unguarded(t *testing.T) {
	for _, c := range []struct {
		off    failpoint.Switch
		point  failpoint.Name
		freeze bool
	}{
		{failpoint.JournalOrder, failpoint.CommitBefore, true},
		{failpoint.JournalSeal, failpoint.CommitBefore, true},
		{failpoint.MessageSequence, failpoint.CommitSent, false},
	} {
		t.Run("without-"+string(c.off), func(t *testing.T) {
			a := shared(t, allActive)
			without := func(s *site) { s.Off = []failpoint.Switch{c.off} }
			edge := a.launch("edge", edger)
			steady := a.launch("steady", processor, without).await()
			l := startKeylessLoad(t, edge) // idempotency keys could hide the duplicates that this scenario must find
			rng := source(6)
			// Repeat the fault until it causes a violation. Most rounds cause none, because no
			// message happens to be in transit between the processes.
			var f *feed
			for rounds := 0; f == nil || len(f.faults) == 0 && rounds < 60; rounds++ {
				victim := a.launch("victim", processor, without, func(s *site) {
					at := map[failpoint.Name]int{c.point: 5 + rng.IntN(20)}
					if c.freeze {
						s.FreezeAt = at
					} else {
						s.KillAt = at
					}
				})
				fired := func() bool { return victim.firedAt(c.point) == nil }
				if rounds == 0 { // nothing is damaged yet, so the trap must fire
					testkit.Eventually(t, "the trap fires", func() error { return victim.firedAt(c.point) })
				} else if !within(patience, fired) {
					// The damage of an earlier round can stop the platform. The judge must then find it.
					t.Logf("round %d: failpoint %s was not reached", rounds, c.point)
					break
				}
				ownsAll(steady)
				at := l.ok.Load()
				soon(func() bool { return l.ok.Load() > at+20 })
				victim.signal(syscall.SIGCONT)
				soon(func() bool { return l.ok.Load() > at+60 })
				victim.kill()
				f = a.feed()
			}
			l.stop()
			wrong := l.judge(a.feed())
			if len(wrong) == 0 {
				t.Error("the suite found no violation with the mechanism disabled")
			}
			t.Logf("found %d violations, as expected, e.g. %s", len(wrong), strings.Join(wrong[:min(len(wrong), 3)], "\n"))
		})
	}
}

// embeddedBroker repeatedly kills the embedded broker under load.
func embeddedBroker(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	at := site{Embedded: t.TempDir(), Bootstrap: "127.0.0.1:0"}
	broker := launch(t, exe, "broker", at).await()
	at.Bootstrap = broker.at.Kafka
	a := newArena(t, at.Bootstrap, devpostgres.Test(t).NewDatabase(t), allActive)
	edge := a.launch("edge", edger)
	a.launch("processor-1", both).await()
	a.launch("processor-2", both).await()
	l := startLoad(t, edge)
	rng := source(7)
	var worst time.Duration
	for range 8 {
		l.succeed(10 + rng.IntN(50))
		broker.kill()
		broker = launch(t, exe, "broker", at).await()
		worst = max(worst, l.succeed(5))
	}
	l.stop()
	t.Logf("8 kills; at most %v until operations succeeded again", worst.Round(10*time.Millisecond))
	l.verify(a, 100, edge)
}

// feed reads the storage topics.
func (a *arena) feed() *feed {
	a.t.Helper()
	f, err := readFeed(a.t.Context(), a.stream(), a.site)
	if err != nil {
		a.t.Fatal(err)
	}
	return f
}

// firedAt returns an error unless the process has killed or frozen itself at the failpoint.
func (p *process) firedAt(point failpoint.Name) error {
	if !p.says("chaos: killed at "+string(point)) && !p.says("chaos: frozen at "+string(point)) {
		return fmt.Errorf("%s has not reached failpoint %s", p.name, point)
	}
	return nil
}

// soon reports whether a condition becomes true within 15 s.
func soon(holds func() bool) bool { return within(15*time.Second, holds) }

// within reports whether a condition becomes true within the given time.
func within(limit time.Duration, holds func() bool) bool {
	for range limit / (100 * time.Millisecond) {
		if holds() {
			return true
		}
		time.Sleep(100 * time.Millisecond)
	}
	return false
}

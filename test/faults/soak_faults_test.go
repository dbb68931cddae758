package faults

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// soakFault is a fault that the soak scenario can draw. A target has at most one fault at a time.
type soakFault struct {
	name string
	// victims lists the processes that can be the target. If there are none, target names it.
	victims []*resident
	target  string
	// stalls is true if no operation may succeed while the fault lasts, even without other faults.
	stalls bool
	// silences is true if the fault can keep a live victim from the brokers, or all processes if it has no victim. That
	// explains a takeover.
	silences bool
	// spring is set for a trap, which is a fault that strikes at a certain point in a worker's code. It arms the trap
	// in all victims, and returns the one in which it has fired. A trap needs a working platform, so it is always the
	// first fault of its episode. Other faults overlap with the recovery from it.
	spring func(victims []*resident) *resident
	// begin injects the fault. Neither it nor end may wait for the platform to make progress, because
	// other faults may be in effect.
	begin func(victim *resident) (end func())
}

func (a *arena) must(err error) {
	a.t.Helper()
	if err != nil {
		a.t.Fatal(err)
	}
}

func (s *soakRun) processFaults() []soakFault {
	kill := func(r *resident) func() {
		r.down = true
		r.kill()
		return func() { s.restart(r) }
	}
	stop := func(r *resident) func() {
		r.down = true
		r.signal(syscall.SIGINT)
		return func() { r.awaitExit(); s.restart(r) }
	}
	freeze := func(r *resident) func() {
		r.down = true
		r.signal(syscall.SIGSTOP)
		return func() { r.signal(syscall.SIGCONT); r.down = false }
	}
	mortal := s.workers[1:]
	faults := []soakFault{
		{name: "worker killed", victims: mortal, begin: kill},
		{name: "worker stopped", victims: mortal, begin: stop},
		{name: "worker frozen", victims: s.workers, silences: true, begin: freeze},
		{name: "edge killed", victims: s.edges[1:], begin: kill},
		{name: "edge stopped", victims: s.edges[1:], begin: stop},
		{name: "edge frozen", victims: s.edges, begin: freeze},
		{name: "worker joins and is killed", target: "newcomer", begin: func(*resident) func() { return s.launch("newcomer", both).kill }},
		{name: "clock jumps by an hour", victims: slices.Concat(s.workers, s.edges), stalls: true, begin: func(r *resident) func() {
			r.clock.jump([]time.Duration{-time.Hour, time.Hour}[s.rng.IntN(2)])
			return func() { r.clock.jump(0) }
		}},
		s.lateAppend(mortal),
	}
	for _, point := range failpointtest.Points() {
		at := map[failpoint.Name]int{point: 3}
		faults = append(faults,
			soakFault{
				name: "worker killed at " + string(point), victims: mortal, begin: kill,
				spring: func(victims []*resident) *resident {
					r := s.spring(victims, trap{KillAt: at})
					if !within(patience, func() bool { return r.metricsAddr() == "" }) {
						s.t.Fatalf("%s has survived its trap", r.name)
					}
					return r
				},
			},
			soakFault{
				name: "worker frozen at " + string(point), victims: s.workers, silences: true, begin: freeze,
				spring: func(victims []*resident) *resident {
					r := s.spring(victims, trap{FreezeAt: at})
					// The worker stops itself after it has claimed the trap. If it were stopped and resumed
					// in between, it would then stop for good.
					var status syscall.WaitStatus
					if _, err := syscall.Wait4(r.cmd.Process.Pid, &status, syscall.WUNTRACED, nil); err != nil || !status.Stopped() {
						s.t.Fatalf("%s has not stopped in its trap: status %#x, error %v", r.name, status, err)
					}
					return r
				},
			},
		)
	}
	return faults
}

// lateAppend returns the trap that kills a worker during a journal append, and delivers the append afterwards.
func (s *soakRun) lateAppend(victims []*resident) soakFault {
	var late lostAppend
	spring := func(victims []*resident) *resident {
		var proxies []*kafkaProxy
		for _, r := range victims {
			proxies = append(proxies, r.kafka)
		}
		lost := loseAppends(s.arena, proxies...)
		s.awaitTrap(victims, func() bool { return len(lost) > 0 })
		late = <-lost
		victim := victims[slices.Index(proxies, late.proxy)]
		victim.kill()
		for _, p := range proxies {
			p.judge(nil, nil)
		}
		return victim
	}
	return soakFault{
		name: "worker killed, its journal append arrives late", victims: victims, spring: spring,
		begin: func(r *resident) func() {
			return func() {
				_, _ = deliver(late.request) // the broker may be down, or no longer the leader
				s.restart(r)
			}
		},
	}
}

// spring arms a trap in all victims, and returns the one in which it has fired. The consumer groups decide which
// workers commit and which one writes to the database, so a worker chosen in advance might never reach the failpoint.
// The others need not be disarmed, because they can no longer claim the trap.
func (s *soakRun) spring(victims []*resident, t trap) *resident {
	t.Claim = filepath.Join(filepath.Dir(s.trapFile), fmt.Sprint("claim-", s.traps))
	text, err := json.Marshal(t)
	s.must(err)
	s.must(os.WriteFile(s.trapFile+".next", text, 0o600))
	s.must(os.Rename(s.trapFile+".next", s.trapFile))
	for _, r := range victims {
		r.signal(syscall.SIGUSR2)
	}
	claimant := func() int {
		pid, _ := os.Readlink(t.Claim) // empty until the trap has fired
		return slices.IndexFunc(victims, func(r *resident) bool { return strconv.Itoa(r.cmd.Process.Pid) == pid })
	}
	s.awaitTrap(victims, func() bool { return claimant() >= 0 })
	return victims[claimant()]
}

// awaitTrap waits until a trap has fired in one of its victims, and fails the test if it does not.
func (s *soakRun) awaitTrap(victims []*resident, fired func() bool) {
	s.traps++
	if spared := s.workers[0]; !slices.Contains(victims, spared) && !within(soakSession, fired) {
		// The worker that is never killed may be the only one that does this work. Make a victim take over.
		spared.signal(syscall.SIGSTOP)
		defer spared.signal(syscall.SIGCONT)
		s.handovers++
		s.silenced[spared.name] = true
	}
	if !within(patience, fired) {
		s.t.Fatalf("the trap did not fire within %v", patience)
	}
	s.fired++
}

func (s *soakRun) networkFaults() (faults []soakFault) {
	for _, f := range linkFaults() {
		kafka := func(r *resident) func() { f.inject(r.kafka.link); return r.kafka.link.heal }
		faults = append(faults,
			soakFault{name: "worker cut off from the brokers: " + f.name, victims: s.workers, silences: true, begin: kafka},
			soakFault{name: "edge cut off from the brokers: " + f.name, victims: s.edges, begin: kafka},
			soakFault{name: "worker cut off from the database: " + f.name, victims: s.workers, begin: func(r *resident) func() {
				f.inject(r.postgres.link)
				return r.postgres.link.heal
			}},
		)
	}
	return append(faults, soakFault{
		name: "responses to writes are lost", victims: slices.Concat(s.workers, s.edges), begin: func(r *resident) func() {
			var writes atomic.Int64
			r.kafka.judge(func(r *request) verdict {
				if r.key == kmsg.Produce && writes.Add(1)%20 == 0 {
					return loseAnswer
				}
				return forward
			}, nil)
			return func() { r.kafka.judge(nil, nil) }
		},
	})
}

func (s *soakRun) brokerFaults() []soakFault {
	kill := func(i int) func() {
		s.must(s.brokers.KillBroker(i))
		return func() {
			// Retry, because an outgoing connection may be using the broker's port.
			testkit.RetryOn(s.t, "is in use by another process|BindException", func() error {
				ctx, cancel := context.WithTimeout(s.t.Context(), 5*patience) // a JVM starts slowly on a busy machine
				defer cancel()
				return s.brokers.StartBroker(ctx, i)
			})
		}
	}
	freeze := func(i int) func() {
		s.must(s.brokers.PauseBroker(i))
		return func() { s.must(s.brokers.ResumeBroker(i)) }
	}
	return []soakFault{
		{name: "broker killed", target: "brokers", begin: func(*resident) func() { return kill(s.rng.IntN(3)) }},
		{name: "broker frozen", target: "brokers", begin: func(*resident) func() { return freeze(s.rng.IntN(3)) }},
		{name: "broker killed, another frozen", target: "brokers", stalls: true, silences: true, begin: func(*resident) func() {
			i := s.rng.Perm(3)
			resume, restart := freeze(i[0]), kill(i[1])
			return func() { resume(); restart() }
		}},
		{name: "leaders move", target: "leaders", begin: func(*resident) func() {
			m := startLeaderMover(s.arena, s.cluster, s.load(), source(s.rng.Uint64()))
			m.burst()
			s.elections++
			return func() { m.stop(); s.moved += int(m.moved.Load()) }
		}},
		{name: "group coordinators move", target: "leaders", begin: func(*resident) func() {
			ctx, cancel := context.WithTimeout(s.t.Context(), 3*session)
			defer cancel()
			// Ignore errors, since brokers may be down. The summary shows how many leaders moved.
			all, _ := s.cluster.placements(ctx, func(topic string) bool { return topic == offsetsTopic })
			for i, p := range all {
				all[i].leader = p.replicas[(slices.Index(p.replicas, p.leader)+1)%len(p.replicas)]
			}
			moved, _ := s.cluster.elect(ctx, all)
			s.elections, s.moved = s.elections+1, s.moved+moved
			return func() {}
		}},
	}
}

func (s *soakRun) databaseFaults(server *devpostgres.Server) (faults []soakFault) {
	var links []*link
	for _, r := range s.workers {
		links = append(links, r.postgres.link)
	}
	for _, f := range databaseFaults(s.arena, server, links...) {
		faults = append(faults, soakFault{
			name: "database: " + f.name, target: "database", begin: func(*resident) func() { return f.begin() },
		})
	}
	return faults
}

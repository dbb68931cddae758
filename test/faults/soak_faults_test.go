package faults

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
)

// soakFault is a fault that the soak scenario can draw. A target has at most one fault at a time.
type soakFault struct {
	name string
	// victims lists the processes that can be the target. If there are none, target names it.
	victims []*resident
	target  string
	// stalls is true if no operation may succeed while the fault lasts, even without other faults.
	stalls bool
	// begin injects the fault. Neither it nor end may wait for the platform to make progress, because
	// other faults may be in effect.
	begin func(victim *resident) (end func())
}

func (s *soakRun) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *soakRun) processFaults() []soakFault {
	kill := func(r *resident) func() { r.kill(); return func() { s.restart(r) } }
	stop := func(r *resident) func() {
		r.signal(syscall.SIGINT)
		return func() { r.awaitExit(); s.restart(r) }
	}
	freeze := func(r *resident) func() {
		r.signal(syscall.SIGSTOP)
		return func() { r.signal(syscall.SIGCONT) }
	}
	mortal := s.workers[1:]
	faults := []soakFault{
		{name: "worker killed", victims: mortal, begin: kill},
		{name: "worker stopped", victims: mortal, begin: stop},
		{name: "worker frozen", victims: s.workers, begin: freeze},
		{name: "edge killed", victims: s.edges[1:], begin: kill},
		{name: "edge stopped", victims: s.edges[1:], begin: stop},
		{name: "edge frozen", victims: s.edges, begin: freeze},
		{name: "worker joins and is killed", target: "visitor", begin: func(*resident) func() { return s.launch("visitor", both).kill }},
		{name: "clock jumps by an hour", victims: slices.Concat(s.workers, s.edges), stalls: true, begin: func(r *resident) func() {
			r.clock.jump([]time.Duration{-time.Hour, time.Hour}[s.rng.IntN(2)])
			return func() { r.clock.jump(0) }
		}},
		{name: "worker killed, its journal append arrives late", victims: mortal, begin: func(r *resident) func() {
			var late *request
			select {
			case late = <-loseAppends(s.arena, r.kafka):
			case <-time.After(session):
				s.missed++
			}
			r.kill()
			r.kafka.judge(nil, nil)
			return func() {
				if late != nil {
					_, _ = deliver(late) // the broker may be down, or no longer the leader
				}
				s.restart(r)
			}
		}},
	}
	for _, point := range failpoint.Points() {
		at := map[failpoint.Name]int{point: 3}
		faults = append(faults,
			soakFault{name: "worker killed at " + string(point), victims: mortal, begin: func(r *resident) func() {
				s.spring(r, trap{KillAt: at})
				return kill(r)
			}},
			soakFault{name: "worker frozen at " + string(point), victims: s.workers, begin: func(r *resident) func() {
				s.spring(r, trap{FreezeAt: at})
				return freeze(r)
			}},
		)
	}
	return faults
}

// spring arms a trap in a process and waits briefly for it to fire. If it does not, spring disarms it.
func (s *soakRun) spring(r *resident, t trap) {
	set := func(t trap) {
		text, err := json.Marshal(t)
		s.must(err)
		s.must(os.WriteFile(r.trapFile+".next", text, 0o600))
		s.must(os.Rename(r.trapFile+".next", r.trapFile))
		r.signal(syscall.SIGUSR2)
	}
	log, err := os.Open(r.logFile)
	s.must(err)
	defer log.Close()
	_, err = log.Seek(0, io.SeekEnd)
	s.must(err)
	var since bytes.Buffer // what the process has logged since then
	fired := func() bool {
		_, err := since.ReadFrom(log)
		s.must(err)
		return bytes.HasPrefix(since.Bytes(), []byte("chaos: ")) || bytes.Contains(since.Bytes(), []byte("\nchaos: "))
	}
	set(t)
	s.traps++
	for end := time.Now().Add(session); !fired(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			s.missed++
			never := map[failpoint.Name]int{} // a count of 0 is never reached
			for _, point := range failpoint.Points() {
				never[point] = 0
			}
			set(trap{KillAt: never})
			return
		}
	}
}

func (s *soakRun) networkFaults() (faults []soakFault) {
	for _, f := range linkFaults() {
		kafka := func(r *resident) func() { f.inject(r.kafka.link); return r.kafka.link.heal }
		faults = append(faults,
			soakFault{name: "worker cut off from the brokers: " + f.name, victims: s.workers, begin: kafka},
			soakFault{name: "edge cut off from the brokers: " + f.name, victims: s.edges, begin: kafka},
			soakFault{name: "worker cut off from the database: " + f.name, victims: s.workers, begin: func(r *resident) func() {
				f.inject(r.postgres.link)
				return r.postgres.link.heal
			}},
		)
	}
	return append(faults, soakFault{name: "responses to writes are lost", victims: slices.Concat(s.workers, s.edges), begin: func(r *resident) func() {
		var writes atomic.Int64
		r.kafka.judge(func(r *request) verdict {
			if r.key == kmsg.Produce && writes.Add(1)%20 == 0 {
				return loseAnswer
			}
			return forward
		}, nil)
		return func() { r.kafka.judge(nil, nil) }
	}})
}

func (s *soakRun) brokerFaults() []soakFault {
	kill := func(i int) func() {
		s.must(s.brokers.KillBroker(i))
		return func() {
			// Retry, because an outgoing connection may be using the broker's port.
			eventually(s.t, fmt.Sprintf("broker %d restarts", i+1), func() error {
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
		{name: "broker killed, another frozen", target: "brokers", stalls: true, begin: func(*resident) func() {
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
		faults = append(faults, soakFault{name: "database: " + f.name, target: "database", begin: func(*resident) func() { return f.begin() }})
	}
	return faults
}

package faults

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// killRoles kills and restarts the processes of every role in turn.
func killRoles(t *testing.T) {
	a := shared(t, twoActive)
	roles := []struct {
		name  string
		roles node.Roles
	}{{"processor-1", processor}, {"processor-2", processor}, {"storage", storer}, {"edge-1", edger}, {"edge-2", edger}}
	running := make([]*process, len(roles))
	for i, r := range roles {
		running[i] = a.launch(r.name, r.roles)
	}
	for _, p := range running {
		p.await()
	}
	l := startLoad(t, running[3], running[4])
	a.awaitCrossing()
	rng := source(1)
	kills, succeeded := 0, 0
	var worst time.Duration
	for end := time.Now().Add(*duration); kills < len(roles) || time.Now().Before(end); {
		before := 1 + rng.IntN(20)
		l.succeed(before)
		i := kills % len(roles)
		running[i].kill()
		kills++
		running[i] = a.launch(roles[i].name, roles[i].roles)
		if i >= 3 {
			l.replace(i-3, running[i])
		}
		worst = max(worst, l.succeed(5))
		succeeded += before + 5
	}
	l.stop()
	for _, p := range running {
		p.await()
	}
	t.Logf("%d kills; at most %v until operations succeeded again", kills, worst)
	l.verify(a, succeeded, running[3], running[4])
}

// standbys runs one active processor and two standbys, and ends the active one in turn with SIGKILL and
// SIGINT. Each time, a new standby joins, which must not disturb the new active processor.
func standbys(t *testing.T) {
	a := shared(t)
	edge := a.launch("edge", edger)
	a.launch("storage", storer)
	running := []*process{a.launch("first", processor).await(), a.launch("second", processor).await()}
	l := startLoad(t, edge)
	const rounds = 4
	for round := range rounds {
		var active *process
		testkit.Eventually(t, "one processor owns every partition", func() error {
			i := slices.IndexFunc(running, func(p *process) bool { return members(p) == len(concerns)*partitions })
			if i < 0 {
				return errors.New("none does")
			}
			active = running[i]
			return nil
		})
		joined := time.Now()
		running = append(running, a.launch(fmt.Sprintf("standby-%d", round), processor).await())
		l.succeed(1000)
		t.Logf("a standby joins: the slowest operation took %v", l.slowestSince(joined).Round(10*time.Millisecond))
		if active.says("lost=false") { // on an overloaded machine, its session may expire, which logs lost=true
			t.Fatal("a standby has interrupted the active processor")
		}
		running = slices.DeleteFunc(running, func(p *process) bool { return p == active })
		signal, began := []syscall.Signal{syscall.SIGKILL, syscall.SIGINT}[round%2], time.Now()
		active.signal(signal)
		<-active.done
		l.succeed(200)
		t.Logf("%v: the slowest operation took %v", signal, l.slowestSince(began).Round(10*time.Millisecond))
		if killed := signal == syscall.SIGKILL; a.hasRemoved(active) != killed {
			t.Errorf("%v: a standby must remove a killed processor from the group, and no other", signal)
		}
	}
	l.stop()
	l.verify(a, 200*rounds, edge)
}

// killAtPoints tests every failpoint in turn, with a process that kills itself after reaching the
// failpoint a random number of times.
func killAtPoints(t *testing.T) {
	a := shared(t, twoActive)
	steady := a.launch("processor", processor)
	edge := a.launch("edge", edger)
	writer := a.launch("storage", storer)
	steady.await()
	writer.await()
	l := startLoad(t, edge)
	rng := source(2)
	for _, point := range failpointtest.Points() {
		database := point == failpoint.DatabaseBeforeCommit || point == failpoint.DatabaseAfterCommit
		victim := a.launch(string(point), both, func(s *site) {
			s.KillAt = map[failpoint.Name]int{point: 5 + rng.IntN(20)}
		})
		if database {
			// Kill the other storage worker, so that the victim does all the database writes and
			// reaches the failpoint.
			writer.kill()
		}
		select {
		case <-victim.done:
		case <-time.After(patience):
			t.Fatalf("failpoint %s was not reached", point)
		}
		if !victim.says("chaos: killed at " + string(point)) {
			t.Fatalf("%s: %v", point, victim.cmd.ProcessState)
		}
		if state, _ := victim.cmd.ProcessState.Sys().(syscall.WaitStatus); state.Signal() != syscall.SIGKILL {
			t.Fatalf("%s: %v", point, victim.cmd.ProcessState)
		}
		if database {
			writer = a.launch("storage", storer)
		}
		t.Logf("%s: operations succeed again after %v", point, l.succeed(20).Round(10*time.Millisecond))
	}
	l.stop()
	l.verify(a, 100, edge)
}

// zombie freezes a process at each failpoint, in the middle of a journal commit or a database
// transaction. It resumes the process after another one has taken over.
func zombie(t *testing.T) {
	a := shared(t, twoActive)
	steady := a.launch("steady", processor)
	edge := a.launch("edge", edger)
	writer := a.launch("storage", storer)
	steady.await()
	writer.await()
	l := startLoad(t, edge)
	rng := source(3)
	for _, point := range failpointtest.Points() {
		database := point == failpoint.DatabaseBeforeCommit || point == failpoint.DatabaseAfterCommit
		victim := a.launch(string(point), both, func(s *site) {
			s.FreezeAt = map[failpoint.Name]int{point: 5 + rng.IntN(20)}
		})
		if database { // only one storage worker is active, and it must be the victim
			writer.kill()
		}
		testkit.Eventually(t, "the victim freezes", func() error { return victim.firedAt(point) })
		began := time.Now()
		if database {
			writer = a.launch("storage", storer)
		}
		// Before resuming the victim, wait until the other processes have taken over its partitions
		// and its database writes.
		ownsAll(steady)
		l.succeed(60)
		logs := time.Since(began)
		rows(a, 15)
		t.Logf("%s: frozen; operations resumed after %v, storage after %v",
			point, logs.Round(10*time.Millisecond), time.Since(began).Round(10*time.Millisecond))
		before := strings.Count(victim.log(64<<20), "partitions revoked")
		victim.signal(syscall.SIGCONT)
		testkit.Eventually(t, "the zombie gives up its partitions", func() error {
			if strings.Count(victim.log(64<<20), "partitions revoked") == before {
				return fmt.Errorf("nothing was revoked")
			}
			return nil
		})
		l.succeed(20)
		victim.kill()
	}
	l.stop()
	l.verify(a, 300, edge)
}

// ownsAll waits until p owns every partition.
func ownsAll(p *process) {
	p.t.Helper()
	testkit.Eventually(p.t, "others take over", func() error {
		if n := members(p); n != len(concerns)*partitions {
			return fmt.Errorf("the other one has %d partitions", n)
		}
		return nil
	})
}

// members returns the number of partitions that p owns, according to its log.
func members(p *process) int {
	n := 0
	for line := range strings.Lines(p.log(64 << 20)) {
		for message, sign := range map[string]int{"assigned": 1, "revoked": -1} {
			if _, rest, ok := strings.Cut(line, `msg="partitions `+message+`" partitions=`); ok {
				count, _ := strconv.Atoi(strings.Fields(rest)[0])
				n += sign * count
			}
		}
	}
	return n
}

// rows waits until the database has applied n more changes of every Concern.
func rows(a *arena, n int64) {
	a.t.Helper()
	var start map[string]int64
	testkit.Eventually(a.t, fmt.Sprintf("%d more changes of every Concern reach the database", n), func() error {
		conn, err := pgx.Connect(a.t.Context(), a.directDSN)
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close(a.t.Context()) }()
		found, err := conn.Query(a.t.Context(), "SELECT concern, sum(last_number)::bigint FROM rkcy_applied_offset GROUP BY concern")
		if err != nil {
			return err
		}
		now := map[string]int64{}
		var name string
		var sum int64
		if _, err := pgx.ForEachRow(found, []any{&name, &sum}, func() error { now[name] = sum; return nil }); err != nil {
			return err
		}
		if start == nil {
			start = now
		}
		for _, c := range concerns {
			if got := now[c] - start[c]; got < n {
				return fmt.Errorf("%s has %d", c, got)
			}
		}
		return nil
	})
}

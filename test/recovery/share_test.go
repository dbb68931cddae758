package recovery

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// shareOf returns the number of partitions that the process owns, according to its log.
func shareOf(p *programtest.Process) (share int) {
	for line := range strings.Lines(p.Log()) {
		for message, sign := range map[string]int{"assigned": 1, "revoked": -1} {
			if _, after, found := strings.Cut(line, `msg="partitions `+message+`" partitions=`); found {
				var n int
				if _, err := fmt.Sscan(after, &n); err != nil {
					p.T.Fatal(err)
				}
				share += sign * n
			}
		}
	}
	return share
}

// Two processes started by hand share the partitions; one is killed under load,
// and the other takes over.
func TestServersTakeover(t *testing.T) {
	t.Parallel()
	s := programtest.NewServers(t, programtest.AllActive)
	n := trades(t, 3_000)
	first := s.Start()
	all := 0 // partitions of all Concerns
	testkit.Eventually(t, "the first process has all", func() error {
		if all = shareOf(first); all < 4*programtest.Partitions {
			return fmt.Errorf("it has %d", all)
		}
		return nil
	})
	second := s.Start()
	for _, p := range []*programtest.Process{first, second} {
		testkit.Eventually(t, "both have their share", func() error {
			if got := shareOf(p); got <= 0 || got >= all {
				return fmt.Errorf("it has %d, of %d before", got, all)
			}
			return nil
		})
	}
	w := newWorkload(t, first.Client(), 40, n)
	// Both edges serve every key, whichever process owns it.
	for _, p := range []*programtest.Process{first, second} {
		for _, id := range w.ids {
			if _, err := p.Client().ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: id}); err != nil {
				t.Fatal(err)
			}
		}
		w.edges.add(p.Client())
	}
	done := make(chan error, 1)
	go func() { done <- w.run(0, n) }()
	w.after(n / 3)
	w.edges.remove(first.Client())
	first.Kill()
	w.after(2 * n / 3) // meanwhile, the surviving process owns all partitions
	third := s.Start() // a third process joins and takes some of them over
	w.edges.add(third.Client())
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	w.verify(s, n/2, second.Client(), third.Client())
	second.Stop()
	w.verify(s, n/2, third.Client())
	third.Stop()
}

// A process that is frozen for longer than its session loses its partitions. When it resumes, it
// must not corrupt anything, and must rejoin.
func TestServersZombie(t *testing.T) {
	if testing.Short() {
		t.Skip("waits under load for a session to expire")
	}
	t.Parallel()
	s := programtest.NewServers(t, programtest.AllActive)
	n := trades(t, 3_000)
	owner := s.Start() // owns everything
	w := newWorkload(t, owner.Client(), 40, n)
	w.edges.add(owner.Client())
	done := make(chan error, 1)
	go func() { done <- w.run(0, n) }()
	w.after(n / 4)

	w.edges.remove(owner.Client())
	owner.Signal(syscall.SIGSTOP)
	heir := s.Start() // ready once it serves all partitions
	w.edges.add(heir.Client())
	// Keep the freeze short even on a slow machine, because a process that does not acknowledge the
	// configuration for minutes is fenced and exits.
	w.after(int(w.done.Load()) + n/20)
	owner.Signal(syscall.SIGCONT)
	w.after(3 * n / 4)
	w.edges.add(owner.Client())
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	w.verify(s, n/2, owner.Client(), heir.Client())
	heir.Stop()
	w.verify(s, n/2, owner.Client())
	owner.Stop()
}

package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// share returns the number of partitions that the process owns, according to its log.
func (p *process) share() (share int) {
	for line := range strings.Lines(p.log()) {
		for message, sign := range map[string]int{"assigned": 1, "revoked": -1} {
			if _, after, found := strings.Cut(line, `msg="partitions `+message+`" partitions=`); found {
				var n int
				if _, err := fmt.Sscan(after, &n); err != nil {
					p.t.Fatal(err)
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
	s := newServers(t, allActive)
	n := trades(t, 3_000)
	first := s.start()
	all := 0 // partitions of all Concerns
	testkit.Eventually(t, "the first process has all", func() error {
		if all = first.share(); all < 4*partitions {
			return fmt.Errorf("it has %d", all)
		}
		return nil
	})
	second := s.start()
	for _, p := range []*process{first, second} {
		testkit.Eventually(t, "both have their share", func() error {
			if got := p.share(); got <= 0 || got >= all {
				return fmt.Errorf("it has %d, of %d before", got, all)
			}
			return nil
		})
	}
	w := newWorkload(t, first.client(), 40, n)
	// Both edges serve every key, whichever process owns it.
	for _, p := range []*process{first, second} {
		for _, id := range w.ids {
			if _, err := p.client().ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: id}); err != nil {
				t.Fatal(err)
			}
		}
		w.edges.add(p.client())
	}
	done := make(chan error, 1)
	go func() { done <- w.run(0, n) }()
	w.after(n / 3)
	w.edges.remove(first.client())
	first.kill()
	w.after(2 * n / 3) // meanwhile, the surviving process owns all partitions
	third := s.start() // a third process joins and takes some of them over
	w.edges.add(third.client())
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	w.verify(s, n/2, second.client(), third.client())
	second.stop()
	w.verify(s, n/2, third.client())
	third.stop()
}

// A process that is frozen for longer than its session loses its partitions. When it resumes, it
// must not corrupt anything, and must rejoin.
func TestServersZombie(t *testing.T) {
	if testing.Short() {
		t.Skip("waits under load for a session to expire")
	}
	t.Parallel()
	s := newServers(t, allActive)
	n := trades(t, 3_000)
	owner := s.start() // owns everything
	w := newWorkload(t, owner.client(), 40, n)
	w.edges.add(owner.client())
	done := make(chan error, 1)
	go func() { done <- w.run(0, n) }()
	w.after(n / 4)

	w.edges.remove(owner.client())
	owner.signal(syscall.SIGSTOP)
	heir := s.start() // ready once it serves all partitions
	w.edges.add(heir.client())
	// Keep the freeze short even on a slow machine, because a process that does not acknowledge the
	// configuration for minutes is fenced and exits.
	w.after(int(w.done.Load()) + n/20)
	owner.signal(syscall.SIGCONT)
	w.after(3 * n / 4)
	w.edges.add(owner.client())
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	w.verify(s, n/2, owner.client(), heir.client())
	heir.stop()
	w.verify(s, n/2, owner.client())
	owner.stop()
}

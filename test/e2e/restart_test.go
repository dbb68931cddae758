package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
)

// A restart on the same data directory recovers all data, after either a graceful stop or a kill.
func TestEmbeddedRestart(t *testing.T) {
	t.Parallel()
	s := newEmbedded(t)
	p := s.start()
	for i := range 20 {
		create(t, p.client(), fmt.Sprintf("p%02d", i))
	}
	p.stop()
	p = s.start()
	for i := range 20 {
		if got := revision(t, p.client(), fmt.Sprintf("p%02d", i)); got != "first" {
			t.Errorf("p%02d is %q", i, got)
		}
		revise(t, p.client(), fmt.Sprintf("p%02d", i), "second")
	}
	p.kill()
	p = s.start()
	for i := range 20 {
		id := fmt.Sprintf("p%02d", i)
		if got := revision(t, p.client(), id); got != "second" {
			t.Errorf("%s is %q", id, got)
		}
		s.awaitPlayer(id, "second", 2)
	}
	p.stop()
}

// Only one process at a time can use a data directory.
func TestEmbeddedDirectoryInUse(t *testing.T) {
	if testing.Short() {
		t.Skip("initializes a PostgreSQL server for one rare case")
	}
	t.Parallel()
	s := newEmbedded(t)
	p := s.start()
	create(t, p.client(), "p1")
	second := s.launch()
	if code := second.exit(); code != 3 {
		t.Errorf("exit code %d, want 3", code)
	}
	for _, want := range []string{s.dataDir, "in use", "--data-dir"} {
		if !strings.Contains(second.log(), want) {
			t.Errorf("the message lacks %q: %s", want, second.log())
		}
	}
	if got := revision(t, p.client(), "p1"); got != "first" {
		t.Errorf("p1 is %q", got)
	}
	p.stop()
}

// No child process outlives rpg, however it exits.
func TestEmbeddedNoOrphans(t *testing.T) {
	if testing.Short() {
		t.Skip("initializes two PostgreSQL servers")
	}
	t.Parallel()
	for name, end := range map[string]func(*process){"interrupt": (*process).stop, "kill": (*process).kill} {
		t.Run(name, func(t *testing.T) {
			s := newEmbedded(t)
			p := s.start()
			postmaster := s.postmaster()
			if err := syscall.Kill(postmaster, 0); err != nil {
				t.Fatalf("the database (pid %d) does not run: %v", postmaster, err)
			}
			end(p)
			testkit.Eventually(t, "the database ends", func() error {
				if !errors.Is(syscall.Kill(postmaster, 0), syscall.ESRCH) {
					return fmt.Errorf("pid %d is still running", postmaster)
				}
				return nil
			})
		})
	}
}

// postmaster returns the process id of the embedded database.
func (s *system) postmaster() int {
	s.t.Helper()
	text, err := os.ReadFile(filepath.Join(s.dataDir, "postgres", "data", "postmaster.pid"))
	if err != nil {
		s.t.Fatal(err)
	}
	line, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(line)
	if err != nil {
		s.t.Fatal(err)
	}
	return pid
}

// startHeld starts a process, freezes the database, and starts a read that misses the cache, so that the request blocks.
// The returned channel receives its result.
func startHeld(t *testing.T, s *system) (*process, <-chan error) {
	t.Helper()
	s.addUncachedPlayer("outsider")
	p := s.start()
	if err := s.database.Pause(); err != nil {
		t.Fatal(err)
	}
	answer := make(chan error, 1)
	go func() {
		_, err := p.client().ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "outsider"})
		answer <- err
	}()
	return p, answer
}

// The first interrupt lets in-flight requests finish.
func TestServersInterruptDrains(t *testing.T) {
	t.Parallel()
	s := newServersOwnDatabase(t)
	s.routeThroughLog()
	p, answer := startHeld(t, s)
	testkit.Eventually(t, "the request is under way", func() error { return s.processed("player", 1) })
	p.interrupt()
	select {
	case err := <-answer:
		// Expect the error that the processor returns when its database read times out.
		if !audit.IsSlowLoad(err) {
			t.Errorf("the request under way got %v, want the processor's own answer", err)
		}
	case <-time.After(patience):
		t.Fatal("the request under way got no answer")
	}
	if err := s.database.Resume(); err != nil {
		t.Fatal(err)
	}
	if code := p.exit(); code != 0 {
		t.Errorf("exit code %d", code)
	}
}

// A second interrupt stops the process immediately.
func TestServersInterruptTwice(t *testing.T) {
	t.Parallel()
	s := newServersOwnDatabase(t)
	s.routeThroughLog()
	p, answer := startHeld(t, s)
	testkit.Eventually(t, "the request is under way", func() error { return s.processed("player", 1) })
	// Keep sending SIGINT, because a second signal is lost if it arrives before the first has been
	// handled.
	testkit.Eventually(t, "it ends", func() error {
		p.interrupt()
		if !p.ended() {
			return errors.New("it runs")
		}
		return nil
	})
	if code := p.exit(); code != -1 {
		t.Errorf("exit code %d, want the end by a signal", code)
	}
	if err := <-answer; status.Code(err) != codes.Unavailable {
		t.Errorf("the request under way got %v, want %v", err, codes.Unavailable)
	}
	if err := s.database.Resume(); err != nil {
		t.Fatal(err)
	}
}

// routeThroughLog publishes "routing: log", so that every request is in a process topic.
func (s *system) routeThroughLog() {
	s.t.Helper()
	file, err := os.ReadFile(s.file)
	if err != nil {
		s.t.Fatal(err)
	}
	s.write("routing: log\n" + string(file))
	s.prepare()
}

// processed returns an error if the Concern's process topic contains fewer than n records.
func (s *system) processed(concern string, n int) error {
	ends, err := s.ends(s.names().ProcessTopic(concern))
	if err == nil && ends < n {
		err = fmt.Errorf("%d of %d records", ends, n)
	}
	return err
}

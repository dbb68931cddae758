package recovery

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
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// A restart on the same data directory recovers all data, after either a graceful stop or a kill.
func TestEmbeddedRestart(t *testing.T) {
	t.Parallel()
	s := programtest.NewEmbedded(t)
	p := s.Start()
	for i := range 20 {
		programtest.CreatePlayer(t, p.Client(), fmt.Sprintf("p%02d", i))
	}
	p.Stop()
	p = s.Start()
	for i := range 20 {
		if got := programtest.Revision(t, p.Client(), fmt.Sprintf("p%02d", i)); got != "first" {
			t.Errorf("p%02d is %q", i, got)
		}
		programtest.Revise(t, p.Client(), fmt.Sprintf("p%02d", i), "second")
	}
	p.Kill()
	p = s.Start()
	for i := range 20 {
		id := fmt.Sprintf("p%02d", i)
		if got := programtest.Revision(t, p.Client(), id); got != "second" {
			t.Errorf("%s is %q", id, got)
		}
		s.AwaitPlayer(id, "second", 2)
	}
	p.Stop()
}

// Only one process at a time can use a data directory.
func TestEmbeddedDirectoryInUse(t *testing.T) {
	if testing.Short() {
		t.Skip("initializes a PostgreSQL server for one rare case")
	}
	t.Parallel()
	s := programtest.NewEmbedded(t)
	p := s.Start()
	programtest.CreatePlayer(t, p.Client(), "p1")
	second := s.Launch()
	if code := second.Exit(); code != 3 {
		t.Errorf("exit code %d, want 3", code)
	}
	for _, want := range []string{s.DataDir, "in use", "--data-dir"} {
		if !strings.Contains(second.Log(), want) {
			t.Errorf("the message lacks %q: %s", want, second.Log())
		}
	}
	if got := programtest.Revision(t, p.Client(), "p1"); got != "first" {
		t.Errorf("p1 is %q", got)
	}
	p.Stop()
}

// No child process outlives rpg, however it exits.
func TestEmbeddedNoOrphans(t *testing.T) {
	if testing.Short() {
		t.Skip("initializes two PostgreSQL servers")
	}
	t.Parallel()
	for name, end := range map[string]func(*programtest.Process){
		"interrupt": (*programtest.Process).Stop, "kill": (*programtest.Process).Kill,
	} {
		t.Run(name, func(t *testing.T) {
			s := programtest.NewEmbedded(t)
			p := s.Start()
			postmaster := postmasterPID(s)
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

// postmasterPID returns the process id of the embedded database.
func postmasterPID(s *programtest.Platform) int {
	s.T.Helper()
	text, err := os.ReadFile(filepath.Join(s.DataDir, "postgres", "data", "postmaster.pid"))
	if err != nil {
		s.T.Fatal(err)
	}
	line, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(line)
	if err != nil {
		s.T.Fatal(err)
	}
	return pid
}

// startHeld starts a process, freezes the database, and starts a read that misses the cache, so that the request blocks.
// The returned channel receives its result.
func startHeld(t *testing.T, s *programtest.Platform) (*programtest.Process, <-chan error) {
	t.Helper()
	s.AddUncachedPlayer("outsider")
	p := s.Start()
	if err := s.Database.Pause(); err != nil {
		t.Fatal(err)
	}
	answer := make(chan error, 1)
	go func() {
		_, err := p.Client().ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "outsider"})
		answer <- err
	}()
	return p, answer
}

// The first interrupt lets in-flight requests finish.
func TestServersInterruptDrains(t *testing.T) {
	t.Parallel()
	s := programtest.NewServersOwnDatabase(t)
	routeThroughLog(s)
	p, answer := startHeld(t, s)
	testkit.Eventually(t, "the request is under way", func() error { return processed(s, "player", 1) })
	p.Interrupt()
	select {
	case err := <-answer:
		// Expect the error that the processor returns when its database read times out.
		if !audit.IsSlowLoad(err) {
			t.Errorf("the request under way got %v, want the processor's own answer", err)
		}
	case <-time.After(programtest.Patience):
		t.Fatal("the request under way got no answer")
	}
	if err := s.Database.Resume(); err != nil {
		t.Fatal(err)
	}
	if code := p.Exit(); code != 0 {
		t.Errorf("exit code %d", code)
	}
}

// A second interrupt stops the process immediately.
func TestServersInterruptTwice(t *testing.T) {
	t.Parallel()
	s := programtest.NewServersOwnDatabase(t)
	routeThroughLog(s)
	p, answer := startHeld(t, s)
	testkit.Eventually(t, "the request is under way", func() error { return processed(s, "player", 1) })
	// Keep sending SIGINT, because a second signal is lost if it arrives before the first has been
	// handled.
	testkit.Eventually(t, "it ends", func() error {
		p.Interrupt()
		if !p.Ended() {
			return errors.New("it runs")
		}
		return nil
	})
	if code := p.Exit(); code != -1 {
		t.Errorf("exit code %d, want the end by a signal", code)
	}
	if err := <-answer; status.Code(err) != codes.Unavailable {
		t.Errorf("the request under way got %v, want %v", err, codes.Unavailable)
	}
	if err := s.Database.Resume(); err != nil {
		t.Fatal(err)
	}
}

// routeThroughLog publishes "routing: log", so that every request is in a process topic.
func routeThroughLog(s *programtest.Platform) {
	s.T.Helper()
	file, err := os.ReadFile(s.File)
	if err != nil {
		s.T.Fatal(err)
	}
	s.WriteFile("routing: log\n" + string(file))
	s.Prepare()
}

// processed returns an error if the Concern's process topic contains fewer than n records.
func processed(s *programtest.Platform, concern string, n int) error {
	ends, err := s.Ends(s.Names().ProcessTopic(concern))
	if err == nil && ends < n {
		err = fmt.Errorf("%d of %d records", ends, n)
	}
	return err
}

package programtest

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// Result holds a command's exit code and output.
type Result struct {
	Code           int
	Stdout, Stderr string
}

// RPG runs a command to completion.
func RPG(t testing.TB, env []string, args ...string) Result {
	t.Helper()
	return RunProgram(t, BuildRPG(t), env, args...)
}

// RunProgram is like RPG for another application.
func RunProgram(t testing.TB, path string, env []string, args ...string) Result {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Env = append(os.Environ(), env...)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	cmd.SysProcAttr = childproc.Attributes(false)
	err := cmd.Run()
	if _, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		t.Fatal(err)
	}
	return Result{cmd.ProcessState.ExitCode(), out.String(), errOut.String()}
}

// Want checks the exit code, and that the output contains all the words.
func (r Result) Want(t testing.TB, code int, words ...string) Result {
	t.Helper()
	if r.Code != code {
		t.Errorf("exit code %d, want %d\nstdout: %s\nstderr: %s", r.Code, code, r.Stdout, r.Stderr)
	}
	for _, w := range words {
		if !strings.Contains(r.Stdout+r.Stderr, w) {
			t.Errorf("the output lacks %q\nstdout: %s\nstderr: %s", w, r.Stdout, r.Stderr)
		}
	}
	return r
}

// Command runs a command of rpg on the platform.
func (s *Platform) Command(args ...string) Result {
	s.T.Helper()
	return RPG(s.T, s.Env(), append(args, "-f", s.File)...)
}

// EditByHand runs statements that bypass the write guard.
func (s *Platform) EditByHand(sql string) {
	s.T.Helper()
	s.Command("db", "sql", "--write", "SET LOCAL rkcy.writer = 'on'; "+sql).Want(s.T, 0)
}

// Repartition applies a changed number of partitions.
func (s *Platform) Repartition() {
	s.T.Helper()
	s.Command("platform", "update").Want(s.T, 0)
}

// WantRed requires that status fails and names the remedy.
func (s *Platform) WantRed(remedy string) {
	s.T.Helper()
	if r := s.Command("status"); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, remedy) {
		s.T.Fatalf("status has exit code %d, want a failure that names %q:\n%s%s", r.Code, remedy, r.Stdout, r.Stderr)
	}
}

// AwaitRed waits until status fails and names the remedy.
func (s *Platform) AwaitRed(remedy string) (r Result) {
	s.T.Helper()
	testkit.Eventually(s.T, "status names "+remedy, func() error {
		if r = s.Command("status"); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, remedy) {
			return fmt.Errorf("exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	return r
}

// OfflineCommand runs a command that requires a stopped platform, once the sessions of killed processes have expired.
// It also returns the duration of the last attempt.
func (s *Platform) OfflineCommand(args ...string) (r Result, took time.Duration) {
	s.T.Helper()
	testkit.Eventually(s.T, "no process is running", func() error {
		began := time.Now()
		if r = s.Command(args...); strings.Contains(r.Stderr, "still running") {
			return fmt.Errorf("exit code %d: %s", r.Code, r.Stderr)
		}
		took = time.Since(began)
		return nil
	})
	return r, took
}

// TryRecover runs "log recover" as an OfflineCommand, and adds the duration of a recovery to s.RemedyTime.
// It accepts any loss, because each drill checks what remains.
func (s *Platform) TryRecover(args ...string) Result {
	s.T.Helper()
	r, took := s.OfflineCommand(append([]string{"log", "recover", "--accept-loss"}, args...)...)
	if r.Code == 0 && !slices.Contains(args, "--dry-run") {
		s.RemedyTime += took
	}
	return r
}

// RunRecover is like TryRecover, but requires success.
func (s *Platform) RunRecover(args ...string) Result {
	s.T.Helper()
	r := s.TryRecover(args...)
	if r.Code != 0 {
		s.T.Fatalf("recover has exit code %d:\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	return r
}

// Backup runs "db backup", requires success, and returns the directory.
func (s *Platform) Backup(args ...string) string {
	s.T.Helper()
	dir := filepath.Join(s.T.TempDir(), "backup")
	if r := s.Command(append([]string{"db", "backup", dir}, args...)...); r.Code != 0 {
		s.T.Fatalf("backup has exit code %d:\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	return dir
}

// Restore runs "db restore", and requires success.
func (s *Platform) Restore(args ...string) {
	s.T.Helper()
	began := time.Now()
	if r := s.Command(append([]string{"db", "restore"}, args...)...); r.Code != 0 {
		s.T.Fatalf("db restore has exit code %d:\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	s.RemedyTime += time.Since(began)
}

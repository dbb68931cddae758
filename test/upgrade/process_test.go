package upgrade

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// process is a program that runs in the background, at most until the test ends.
type process struct {
	t       testing.TB
	cmd     *exec.Cmd
	logFile string
	done    chan struct{} // closed when it has exited
}

func spawn(t testing.TB, cmd *exec.Cmd) *process {
	t.Helper()
	p := &process{t: t, cmd: cmd, logFile: filepath.Join(t.TempDir(), "log"), done: make(chan struct{})}
	log, err := os.Create(p.logFile)
	check(t, err)
	cmd.Stdout, cmd.Stderr = log, log
	check(t, cmd.Start())
	go func() {
		_ = cmd.Wait() // the exit code is in ProcessState
		_ = log.Close()
		close(p.done)
	}()
	t.Cleanup(func() {
		p.end(syscall.SIGINT) // which also stops embedded servers
		if log := p.log(); t.Failed() {
			t.Logf("%v: %v\n%s", cmd, cmd.ProcessState, log[max(0, len(log)-8<<10):])
		}
	})
	return p
}

// launch starts the command "run" of an application.
func launch(t testing.TB, cmd *exec.Cmd) (p *process, readyFile string) {
	t.Helper()
	readyFile = filepath.Join(t.TempDir(), "ready.json")
	cmd.Args = append(cmd.Args, "--ready-file", readyFile, "--set", "edge.grpc=127.0.0.1:0", "--portal", "127.0.0.1:0")
	return spawn(t, cmd), readyFile
}

// serve is like launch, and waits until the application is ready. It returns the URL of its edge.
func serve(t testing.TB, cmd *exec.Cmd) (p *process, url string) {
	t.Helper()
	p, readyFile := launch(t, cmd)
	var ready struct{ HTTP string }
	p.await("the application is ready", func() bool {
		text, err := os.ReadFile(readyFile)
		return err == nil && json.Unmarshal(text, &ready) == nil
	})
	return p, "http://" + ready.HTTP
}

// await waits for a condition, and fails the test at once if the process exits without it.
func (p *process) await(what string, holds func() bool) {
	p.t.Helper()
	testkit.Until(p.t, what, func() bool {
		exited := p.exited()
		if holds() {
			return true
		}
		if exited {
			p.t.Fatalf("%s has exited before %s", p.cmd.Path, what)
		}
		return false
	})
}

func (p *process) log() string { return readFile(p.t, p.logFile) }

func (p *process) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// end sends a signal, and waits until the process has exited.
func (p *process) end(signal syscall.Signal) {
	p.t.Helper()
	_ = p.cmd.Process.Signal(signal) // it may have exited
	select {
	case <-p.done:
	case <-time.After(testkit.Timeout):
		p.t.Errorf("%s ignores the signal %q", p.cmd.Path, signal)
		_ = p.cmd.Process.Kill()
		<-p.done
	}
}

// stop expects a graceful exit.
func (p *process) stop() {
	p.t.Helper()
	p.end(syscall.SIGINT)
	if !p.cmd.ProcessState.Success() {
		p.t.Fatalf("%s after an interrupt: %v", p.cmd.Path, p.cmd.ProcessState)
	}
}

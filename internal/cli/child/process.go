// Package child runs an application's program in child processes, for "run --runner process" and for "rkcy dev".
// rkcy builds without cgo, so this package must not depend on Kafka.
package child

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/parentdeath"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
)

const (
	// drainWait is the time that a child gets for a graceful shutdown.
	drainWait = 45 * time.Second
	// The delay before restarting a child doubles from minRestartDelay to maxRestartDelay. It is
	// reset once the child has run for stableRunTime.
	minRestartDelay, maxRestartDelay, stableRunTime = 100 * time.Millisecond, 5 * time.Second, time.Minute
)

// "rkcy dev" and the program that it runs agree on these names.
const (
	// PreparedLine is what the program prints to have its predecessor stopped.
	PreparedLine = "the tables and the platform are up to date"
	// DraftName is the name of the migrations that the program drafts.
	DraftName = "dev"
)

// Config describes a child process.
type Config struct {
	// Program is the path of the executable, and Name its name in the list of processes.
	Program, Name string
	Args, Env     []string
	// Dir, if set, is the working directory, in which a relative Program is found.
	Dir string
	// RestartArgs, if set, returns further arguments for restarts, given the fields of the first ready line.
	RestartArgs func(ready map[string]string) []string
	// Role prefixes each line in Outputs, in the ANSI color Color.
	Role    string
	Color   int
	Outputs *Outputs
	Logger  *slog.Logger
}

// Process is a child process, with its restarts. It outlives the context that started it, until Halt is called.
type Process struct {
	cfg    Config
	output *output

	prepared     chan struct{}
	markPrepared func()
	ready        chan struct{}
	readyFields  map[string]string // set before ready is closed
	once         sync.Once

	stop context.CancelFunc
	done chan struct{}
	err  error // set before done is closed
}

// Start runs a child once.
func Start(ctx context.Context, cfg Config) *Process {
	return start(ctx, cfg, func(ctx context.Context, c *Process) { c.err = c.run(ctx) })
}

// Supervise runs a child, and restarts it whenever it exits after having been ready.
func Supervise(ctx context.Context, cfg Config) *Process {
	return start(ctx, cfg, func(ctx context.Context, c *Process) { c.supervise(ctx) })
}

func start(ctx context.Context, cfg Config, run func(context.Context, *Process)) *Process {
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	c := &Process{
		cfg: cfg, output: &output{all: cfg.Outputs, role: cfg.Role, color: cfg.Color}, stop: stop,
		prepared: make(chan struct{}), ready: make(chan struct{}), done: make(chan struct{}),
	}
	c.markPrepared = sync.OnceFunc(func() { close(c.prepared) })
	go func() {
		run(ctx, c)
		close(c.done)
	}()
	return c
}

// Prepared is closed when the child has printed PreparedLine.
func (c *Process) Prepared() <-chan struct{} { return c.prepared }

// Ready is closed when the child has printed its first ready line.
func (c *Process) Ready() <-chan struct{} { return c.ready }

// ReadyFields returns the fields of that line. Call it only after Ready is closed.
func (c *Process) ReadyFields() map[string]string { return c.readyFields }

// Done is closed when the child has exited for good.
func (c *Process) Done() <-chan struct{} { return c.done }

// Err returns the reason for that. Call it only after Done is closed.
func (c *Process) Err() error { return c.err }

// Await waits until a child has reached a stage. If it returns an error, the child has exited.
func (c *Process) Await(ctx context.Context, stage <-chan struct{}) error {
	select {
	case <-stage:
		return nil
	case <-c.done:
	case <-ctx.Done():
	}
	c.Halt()
	return fmt.Errorf("the %s did not start: %w", c.cfg.Role, errors.Join(c.err, ctx.Err()))
}

// Halt stops a child, if there is one, and waits until it has exited.
func (c *Process) Halt() {
	if c != nil {
		c.stop()
		<-c.done
	}
}

// Killed reports whether a child, which must have exited, was ended by SIGKILL.
func (c *Process) Killed() bool {
	exit, ok := errors.AsType[*exec.ExitError](c.err)
	if !ok {
		return false
	}
	status, ok := exit.Sys().(syscall.WaitStatus)
	return ok && status.Signal() == syscall.SIGKILL
}

// Exited reports whether there is a child, and it has exited.
func (c *Process) Exited() bool {
	if c == nil {
		return false
	}
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// supervise runs the child's process and restarts it whenever it exits, until ctx is done. It gives
// up if the process exits by itself before it has ever been ready.
func (c *Process) supervise(ctx context.Context) {
	backoff := supervise.Backoff{Min: minRestartDelay, Max: maxRestartDelay}
	for {
		began := time.Now()
		err := c.run(ctx)
		if ctx.Err() != nil {
			if err != nil {
				c.cfg.Logger.Warn("child did not shut down cleanly", "error", err)
				return
			}
			c.cfg.Logger.Info("child stopped")
			return
		}
		exit, ok := errors.AsType[*exec.ExitError](err)
		if !c.wasReady() && (!ok || exit.ExitCode() >= 0) {
			switch {
			case ok:
				c.err = &edgecmd.ExitError{
					Code: max(exit.ExitCode(), edgecmd.ExitOther),
					Err:  fmt.Errorf("the child process %q exited before it was ready; see above", c.cfg.Role),
				}
			case err != nil:
				c.err = &edgecmd.ExitError{
					Code: edgecmd.ExitOther, Err: fmt.Errorf("the child process %q exited before it was ready: %w", c.cfg.Role, err),
				}
			default:
				c.err = &edgecmd.ExitError{
					Code: edgecmd.ExitOther, Err: fmt.Errorf("the child process %q exited before it was ready", c.cfg.Role),
				}
			}
			return
		}
		if time.Since(began) > stableRunTime {
			backoff.Reset()
		}
		pause := backoff.Next()
		c.cfg.Logger.Error("child exited; restarting it", "error", err, "pause", pause)
		if supervise.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func (c *Process) wasReady() bool {
	select {
	case <-c.ready:
		return true
	default:
		return false
	}
}

// run runs one process until it exits. When ctx is done, the process is interrupted, and killed
// after drainWait.
func (c *Process) run(ctx context.Context) error {
	runtime.LockOSThread() // for parentdeath
	defer runtime.UnlockOSThread()
	cmd := exec.Command(c.cfg.Program, c.cfg.Args...)
	cmd.Args[0] = c.cfg.Name
	cmd.Env = c.cfg.Env
	cmd.Dir = c.cfg.Dir
	// In a separate process group, the child gets no Ctrl-C. This process stops its children in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	lease, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	release, err := parentdeath.Start(cmd, syscall.SIGKILL)
	if err != nil {
		return err
	}
	c.cfg.Logger.Info("child started", "pid", cmd.Process.Pid)
	var copying, ending sync.WaitGroup
	copying.Go(func() { c.output.copy(stdout, false, c.watchForReady) })
	copying.Go(func() { c.output.copy(stderr, true, nil) })
	gone := make(chan struct{})
	ending.Go(func() { c.end(ctx, cmd.Process, gone) })
	copying.Wait() // read to EOF first, because Wait closes the pipes
	err = cmd.Wait()
	release()
	_ = lease.Close()
	close(gone)
	ending.Wait()
	if err == nil && ctx.Err() == nil {
		err = errors.New("unexpected exit with status 0")
	}
	return err
}

// end interrupts p once ctx is done, and kills it if it has not exited after drainWait.
func (c *Process) end(ctx context.Context, p *os.Process, gone <-chan struct{}) {
	select {
	case <-gone:
		return
	case <-ctx.Done():
	}
	_ = p.Signal(syscall.SIGINT)
	select {
	case <-gone:
	case <-time.After(drainWait):
		c.cfg.Logger.Error("child did not stop in time; killing it", "pid", p.Pid)
		_ = p.Kill()
	}
}

// watchForReady checks whether a line of the child's output announces a stage of its startup.
func (c *Process) watchForReady(line string) {
	if line == PreparedLine {
		c.markPrepared()
	}
	words := strings.Fields(line)
	if len(words) == 0 || words[0] != "ready" {
		return
	}
	c.once.Do(func() {
		c.readyFields = map[string]string{}
		for _, w := range words[1:] {
			name, value, _ := strings.Cut(w, "=")
			c.readyFields[name] = value
		}
		if c.cfg.RestartArgs != nil {
			c.cfg.Args = slices.Concat(c.cfg.Args, c.cfg.RestartArgs(c.readyFields)) // later flags override earlier ones
		}
		close(c.ready)
	})
}

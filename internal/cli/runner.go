package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
)

const (
	// drainWait is the time that a child gets for a graceful shutdown.
	drainWait = 45 * time.Second
	// The delay before restarting a child doubles from minRestartDelay to maxRestartDelay. It is
	// reset once the child has run for stableRunTime.
	minRestartDelay, maxRestartDelay, stableRunTime = 100 * time.Millisecond, 5 * time.Second, time.Minute
)

// child is a role that runs in a supervised child process.
type child struct {
	// name is the program's name in the list of processes.
	name   string
	role   string
	args   []string
	env    []string
	output *output
	logger *slog.Logger
	// prepared, if not nil, is closed when the child prints preparedLine.
	prepared chan struct{}
	// ready is closed when the role becomes ready for the first time.
	ready chan struct{}
	// readyFields holds the fields of the first ready line. It is set before ready is closed.
	readyFields map[string]string
	once        sync.Once
	// stop starts a graceful shutdown.
	stop context.CancelFunc
	// done is closed when the supervisor has returned.
	done chan struct{}
	// startErr is the reason why the child never became ready. It is set before done is closed.
	startErr error
}

// runChildren runs each role in a child process until ctx is done. It then stops them one by one,
// the edge first, so that accepted requests can finish.
func runChildren(ctx context.Context, s serveConfig, errOut io.Writer) error {
	program, err := os.Executable()
	if err != nil {
		return fmt.Errorf("--runner process: %w", err)
	}
	out := newOutputs(s.out, errOut, s.flags.logs.format)
	roles := []string{roleAdmin, roleStorage, roleProcess, roleEdge}
	if !s.flags.portal.off() {
		roles = append([]string{rolePortal}, roles...)
	}
	children := make([]*child, len(roles))
	for i, role := range roles {
		children[i] = &child{
			name: os.Args[0], role: role, args: childArgs(role, s), env: childEnv(s), output: out.of(role),
			logger: s.node.Logger.With("role", role), ready: make(chan struct{}), done: make(chan struct{}),
		}
	}
	// Children stop in reverse order.
	stopAll := func() {
		for i := len(children) - 1; i >= 0; i-- {
			children[i].halt()
		}
	}
	defer stopAll()
	ended := make(chan *child, len(children))
	for _, c := range children {
		own, stop := context.WithCancel(context.WithoutCancel(ctx))
		c.stop = stop
		go func() {
			c.supervise(own, program)
			close(c.done)
			ended <- c
		}()
	}
	for _, c := range children {
		select {
		case <-c.ready:
		case bad := <-ended:
			return bad.startErr
		case <-ctx.Done():
			return nil
		}
	}
	edge := children[len(children)-1].readyFields
	at := Addresses{HTTP: edge["http"], GRPC: edge["grpc"]}
	if first := children[0]; first.role == rolePortal {
		at.Portal, at.PortalGRPC = portalAddr(first.readyFields), first.readyFields["portal_grpc"]
	}
	if err := s.announce(at); err != nil {
		if ctx.Err() != nil {
			return nil //nolint:nilerr // an interrupt is not an error
		}
		return err
	}
	select {
	case bad := <-ended:
		return bad.startErr
	case <-ctx.Done():
		return nil
	}
}

// childArgs returns the command line of a role's process. Other users can read it, so it must not reveal
// anything that is not on this process's command line.
func childArgs(role string, s serveConfig) []string {
	args := []string{"run", "--role", role, "--until-stdin-ends", "--log-level", s.flags.logs.level, "--log-format", s.flags.logs.format}
	args = append(args, s.flags.telemetry.args(role)...)
	args = append(args, s.flags.cluster.args(role)...)
	if s.flags.file.file != "" {
		args = append(args, "--file", s.flags.file.file)
	}
	if s.flags.embedded {
		args = append(args, "--parent-servers")
	}
	args = append(args, s.flags.waivers.args()...)
	for _, set := range s.flags.file.set {
		args = append(args, "--set", set)
	}
	switch role {
	case rolePortal:
		return append(args, s.flags.portal.args()...)
	case roleEdge:
		args = append(args, "--store-dir", s.node.Store.Dir, "--store-size", s.flags.store.size)
		if s.cfg.GetEdge().GetAdminApi() {
			args = append(args, "--set", "edge.admin_api=true")
		}
		if s.flags.devKey != "" {
			args = append(args, "--dev-key", s.flags.devKey)
		}
		return args
	}
	return append(args, "--session-timeout", s.flags.session.String())
}

// childEnv returns the children's environment, which carries the server addresses.
func childEnv(s serveConfig) []string {
	primary := s.cfg.Primary()
	return append(os.Environ(), platformfile.EnvKafkaBootstrap+"="+s.cfg.GetKafka().GetBootstrap(),
		platformfile.EnvPostgresDSN+"="+primary.GetDsn())
}

// supervise runs the child's process and restarts it whenever it exits, until ctx is done. It gives
// up if the process exits by itself before it has ever been ready.
func (c *child) supervise(ctx context.Context, program string) {
	backoff := supervise.Backoff{Min: minRestartDelay, Max: maxRestartDelay}
	for {
		began := time.Now()
		err := c.run(ctx, program)
		if ctx.Err() != nil {
			if err != nil {
				c.logger.Warn("child did not shut down cleanly", "error", err)
				return
			}
			c.logger.Info("child stopped")
			return
		}
		exit, ok := errors.AsType[*exec.ExitError](err)
		if !c.wasReady() && (!ok || exit.ExitCode() >= 0) {
			switch {
			case ok:
				c.startErr = &edgecmd.ExitError{
					Code: max(exit.ExitCode(), edgecmd.ExitOther),
					Err:  fmt.Errorf("the child process %q exited before it was ready; see above", c.role),
				}
			case err != nil:
				c.startErr = &edgecmd.ExitError{
					Code: edgecmd.ExitOther, Err: fmt.Errorf("the child process %q exited before it was ready: %w", c.role, err),
				}
			default:
				c.startErr = &edgecmd.ExitError{
					Code: edgecmd.ExitOther, Err: fmt.Errorf("the child process %q exited before it was ready", c.role),
				}
			}
			return
		}
		if time.Since(began) > stableRunTime {
			backoff.Reset()
		}
		pause := backoff.Next()
		c.logger.Error("child exited; restarting it", "error", err, "pause", pause)
		if supervise.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func (c *child) wasReady() bool {
	select {
	case <-c.ready:
		return true
	default:
		return false
	}
}

// run runs one process until it exits. When ctx is done, the process is interrupted, and killed
// after drainWait.
func (c *child) run(ctx context.Context, program string) error {
	// Pdeathsig fires when the thread that started the child exits, not the process, so keep that
	// thread alive.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := exec.Command(program, c.args...) //nolint:gosec,noctx // runs this program, and shuts it down gracefully
	cmd.Args[0] = c.name
	cmd.Env = c.env
	cmd.SysProcAttr = endWithParent()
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
	if err := cmd.Start(); err != nil {
		return err
	}
	c.logger.Info("child started", "pid", cmd.Process.Pid)
	var copying, ending sync.WaitGroup
	copying.Go(func() { c.output.copy(stdout, false, c.watchForReady) })
	copying.Go(func() { c.output.copy(stderr, true, nil) })
	gone := make(chan struct{})
	ending.Go(func() { c.end(ctx, cmd.Process, gone) })
	copying.Wait() // read to EOF first, because Wait closes the pipes
	err = cmd.Wait()
	_ = lease.Close()
	close(gone)
	ending.Wait()
	if err == nil && ctx.Err() == nil {
		err = errors.New("unexpected exit with status 0")
	}
	return err
}

// end interrupts p once ctx is done, and kills it if it has not exited after drainWait.
func (c *child) end(ctx context.Context, p *os.Process, gone <-chan struct{}) {
	select {
	case <-gone:
		return
	case <-ctx.Done():
	}
	_ = p.Signal(syscall.SIGINT)
	select {
	case <-gone:
	case <-time.After(drainWait):
		c.logger.Error("child did not stop in time; killing it", "pid", p.Pid)
		_ = p.Kill()
	}
}

// watchForReady checks whether a line of the child's output is its ready line. It adds the
// addresses from the first ready line to the child's arguments, so that a restarted process listens
// on the same ports.
func (c *child) watchForReady(line string) {
	if line == preparedLine && c.prepared != nil {
		close(c.prepared)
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
		// Later flags override earlier ones.
		switch c.role {
		case rolePortal:
			c.args = append(c.args, "--portal", portalAddr(c.readyFields), "--portal-grpc", c.readyFields["portal_grpc"])
		case roleEdge:
			c.args = append(c.args, "--set", "edge.http="+c.readyFields["http"], "--set", "edge.grpc="+c.readyFields["grpc"])
		}
		if addr := c.readyFields["metrics"]; addr != "" {
			c.args = append(c.args, "--metrics-listen", addr)
		}
		close(c.ready)
	})
}

// outputs merges the children's output into one standard output and one standard error.
type outputs struct {
	mu          sync.Mutex
	out, errOut io.Writer
	// plain omits the role prefix, which would break JSON logs.
	plain              bool
	colorOut, colorErr bool
}

func newOutputs(out, errOut io.Writer, format string) *outputs {
	return &outputs{out: out, errOut: errOut, plain: format == "json", colorOut: hasColor(out), colorErr: hasColor(errOut)}
}

// hasColor reports whether w is a terminal on which color is allowed.
func hasColor(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && os.Getenv("NO_COLOR") == "" && term.IsTerminal(int(f.Fd())) //nolint:gosec // a file descriptor fits in an int
}

// output forwards the output of one child to the shared outputs.
type output struct {
	all   *outputs
	role  string
	color int
}

func (o *outputs) of(role string) *output {
	return &output{
		all: o, role: role,
		color: map[string]int{roleProcess: 36, roleStorage: 33, roleEdge: 35, rolePortal: 34, roleAdmin: 32}[role],
	}
}

func (o *output) prefix(color bool) string {
	name := fmt.Sprintf("%-7s | ", o.role)
	if color {
		return fmt.Sprintf("\x1b[%dm%s\x1b[0m", o.color, name)
	}
	return name
}

// copy forwards lines from the reader until EOF. If the notice callback is not nil, it is called
// with each line first.
func (o *output) copy(from io.Reader, toErr bool, notice func(string)) {
	to, color := o.all.out, o.all.colorOut
	if toErr {
		to, color = o.all.errOut, o.all.colorErr
	}
	prefix := o.prefix(color)
	lines := bufio.NewReader(from)
	for {
		line, err := lines.ReadString('\n')
		if line != "" {
			line = strings.TrimSuffix(line, "\n")
			if notice != nil {
				notice(line)
			}
			o.all.mu.Lock()
			switch {
			case !o.all.plain:
				_, _ = io.WriteString(to, prefix+terminal.Lines(line)+"\n")
			case toErr: // forward only the JSON logs, not the children's ready lines
				_, _ = io.WriteString(to, line+"\n")
			}
			o.all.mu.Unlock()
		}
		if err != nil {
			return
		}
	}
}

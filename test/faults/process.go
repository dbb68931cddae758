package faults

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

// patience is how long the suite waits for any expected condition before it fails the test.
const patience = testkit.Timeout

// envLogs names the environment variable with a directory for the logs of failed scenarios.
const envLogs = "RKCY_CHAOS_LOGS"

// process is a child process that the test has started.
type process struct {
	t       testing.TB
	name    string
	cmd     *exec.Cmd
	stdin   io.Closer
	logFile string
	started time.Time
	// served is closed when the child has printed its address. done is closed when the child has
	// exited.
	served, done chan struct{}
	at           ready
	conn         *grpc.ClientConn
	shared       *edgeclient.Client
	// oncall sees the requests that are sent to the process. It may be nil.
	oncall *oncall.Watch
}

// launch starts program, usually the test binary itself, as a child. It does not wait.
func launch(t testing.TB, program, name string, s site) *process {
	t.Helper()
	cmd, stdin, err := childproc.Command(program, envChild, s)
	if err != nil {
		t.Fatal(err)
	}
	return start(t, name, cmd, stdin)
}

// start starts a command and does not wait for it.
func start(t testing.TB, name string, cmd *exec.Cmd, stdin io.Closer) *process {
	t.Helper()
	p := &process{
		t: t, name: name, cmd: cmd, stdin: stdin, logFile: filepath.Join(t.TempDir(), "log"), started: time.Now(),
		served: make(chan struct{}), done: make(chan struct{}),
	}
	log, err := os.Create(p.logFile)
	if err != nil {
		t.Fatal(err)
	}
	p.cmd.Env = append(p.cmd.Env, "GOMAXPROCS=2")
	p.cmd.Stderr = log
	p.cmd.SysProcAttr = endWithTest()
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		r := bufio.NewReader(out)
		if line, err := r.ReadBytes('\n'); err == nil && json.Unmarshal(line, &p.at) == nil {
			close(p.served)
		}
		_, _ = io.Copy(io.Discard, r)
		_ = p.cmd.Wait() // the exit status is in ProcessState
		_ = log.Close()
		close(p.done)
	}()
	t.Cleanup(p.cleanup)
	return p
}

// await waits until the process is serving.
func (p *process) await() *process {
	p.t.Helper()
	select {
	case <-p.served:
	case <-p.done:
		p.t.Fatalf("%s exited before it was ready: %v\n%s", p.name, p.cmd.ProcessState, p.log(4<<10))
	case <-time.After(patience):
		p.t.Fatalf("%s did not become ready\n%s", p.name, p.log(4<<10))
	}
	return p
}

// connect returns a connection to the process's edge.
func (p *process) connect() *grpc.ClientConn {
	p.t.Helper()
	if p.conn == nil {
		p.await()
		var err error
		p.conn, err = grpc.NewClient(p.at.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()), p.oncall.DialOption(),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, MaxDelay: time.Second},
				MinConnectTimeout: 5 * time.Second, // otherwise the first attempt gets only BaseDelay
			}))
		if err != nil {
			p.t.Fatal(err)
		}
	}
	return p.conn
}

// share returns a client whose calls share a stream. It does not retry, so the scenario sees every failure.
func (p *process) share() grpc.ClientConnInterface {
	p.t.Helper()
	if p.shared == nil {
		p.await()
		var err error
		p.shared, err = edgeclient.New(edgeclient.Config{
			Addrs: []string{p.at.GRPC}, Attempts: 1, Backoff: 50 * time.Millisecond, MaxBackoff: time.Second, Rebalance: 2 * time.Second,
		})
		if err != nil {
			p.t.Fatal(err)
		}
	}
	return p.oncall.Conn(p.shared)
}

// metricsAddr returns the address of the process's metrics, or "" if it is not serving.
func (p *process) metricsAddr() string {
	select {
	case <-p.done: // another process may have its port
		return ""
	default:
	}
	select {
	case <-p.served:
		return p.at.Metrics
	default:
		return ""
	}
}

// scrape returns the process's metrics, or nil if it is not serving.
func (p *process) scrape(ctx context.Context) []byte {
	addr := p.metricsAddr()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/metrics", nil)
	if addr == "" || err != nil {
		return nil
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil
	}
	defer func() { _ = response.Body.Close() }()
	text, _ := io.ReadAll(response.Body)
	return text
}

func (p *process) signal(s syscall.Signal) {
	if err := p.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.t.Error(err)
	}
}

// kill sends SIGKILL to the process and waits for it to exit.
func (p *process) kill() {
	p.signal(syscall.SIGKILL)
	<-p.done
}

// stop interrupts the process and expects a graceful exit.
func (p *process) stop() {
	p.t.Helper()
	p.signal(syscall.SIGINT)
	p.awaitExit()
}

// awaitExit expects a graceful exit of a process that has been interrupted.
func (p *process) awaitExit() {
	p.t.Helper()
	select {
	case <-p.done:
		if code := p.cmd.ProcessState.ExitCode(); code != 0 {
			p.t.Errorf("%s: exit code %d after an interrupt\n%s", p.name, code, p.log(4<<10))
		}
	case <-time.After(patience):
		p.t.Errorf("%s did not exit after an interrupt", p.name)
		p.kill()
	}
}

// crashed matches log lines that report a crash or a data race.
var crashed = regexp.MustCompile(`(?m)^(panic: |fatal error: |SIG[A-Z]+: |WARNING: DATA RACE)|Assertion .* failed`)

// log returns the end of the process's log, truncated to the given number of bytes.
func (p *process) log(most int) string {
	text, err := os.ReadFile(p.logFile)
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-most):])
}

// says reports whether the process's log contains text.
func (p *process) says(text string) bool { return strings.Contains(p.log(64<<20), text) }

func (p *process) cleanup() {
	if p.conn != nil {
		_ = p.conn.Close()
	}
	if p.shared != nil {
		p.shared.Close()
	}
	p.kill()
	log := []byte(p.log(64 << 20))
	if at := crashed.FindIndex(log); at != nil {
		p.t.Errorf("%s crashed:\n%s", p.name, log[max(0, at[0]-1000):min(len(log), at[0]+6000)])
	}
	if !p.t.Failed() {
		return
	}
	if dir := os.Getenv(envLogs); dir != "" {
		file := filepath.Join(dir, fmt.Sprintf("%s-%s-%d.log", strings.ReplaceAll(p.t.Name(), "/", "-"), p.name, p.cmd.Process.Pid))
		_ = os.WriteFile(file, log, 0o600) //nolint:gosec // the test chooses the path
	}
	var kept [][]byte
	for line := range bytes.Lines(log) {
		if bytes.Contains(line, []byte("level=WARN")) || bytes.Contains(line, []byte("level=ERROR")) ||
			bytes.HasPrefix(line, []byte("chaos:")) || bytes.HasPrefix(line, []byte(envChild)) { // the latter is why it has exited
			kept = append(kept, line)
		}
	}
	if len(kept) > 0 {
		p.t.Logf("%s (pid %d): the last warnings:\n%s", p.name, p.cmd.Process.Pid, bytes.Join(kept[max(0, len(kept)-12):], nil))
	}
}

package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

// patience is how long a test waits for any expected condition before it fails.
const patience = testkit.Timeout

// addresses is the content of a ready file.
type addresses struct {
	HTTP, GRPC, Metrics, Kafka, Postgres string
	PID                                  int
}

// process is a running "rpg run".
type process struct {
	t         testing.TB
	cmd       *exec.Cmd
	readyFile string
	logFile   string
	at        addresses
	done      chan struct{} // closed when the process has exited
	conn      *grpc.ClientConn
	rpc       rpgv1.RpgServiceClient // uses conn; also identifies the edge
	oncall    *oncall.Watch          // sees the requests on conn; nil outside drills
}

// launchProgram starts the "run" command of an application, without waiting until it is ready. If the test fails,
// it prints the end of the process's log.
func launchProgram(t testing.TB, path string, env []string, args ...string) *process {
	t.Helper()
	return launchCommand(t, path, env, "run", args...)
}

// launchCommand is like launchProgram for another command that serves, such as "run --role edge".
func launchCommand(t testing.TB, path string, env []string, command string, args ...string) *process {
	t.Helper()
	readyFile := filepath.Join(t.TempDir(), "ready.json")
	args = slices.Concat(strings.Fields(command), []string{
		"--ready-file", readyFile, "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0", "--log-level", "info",
	}, args)
	if !strings.HasSuffix(path, "rpg") { // which needs no waiver on loopback
		args = append(args, "--allow-unauthenticated")
	}
	cmd := exec.Command(path, args...)
	cmd.Env = append(os.Environ(), env...)
	p := spawn(t, cmd)
	p.readyFile = readyFile
	return p
}

// spawn starts a command, which is interrupted when the test ends.
func spawn(t testing.TB, cmd *exec.Cmd) *process {
	t.Helper()
	p := &process{t: t, cmd: cmd, logFile: filepath.Join(t.TempDir(), "log"), done: make(chan struct{})}
	log, err := os.Create(p.logFile)
	if err != nil {
		t.Fatal(err)
	}
	p.cmd.Stdout, p.cmd.Stderr = log, log
	p.cmd.SysProcAttr = endWithTest()
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = p.cmd.Wait() // the exit code is in ProcessState
		_ = log.Close()
		close(p.done)
	}()
	t.Cleanup(p.cleanup)
	return p
}

func (p *process) cleanup() {
	if p.conn != nil {
		_ = p.conn.Close()
	}
	if !p.ended() {
		p.signal(syscall.SIGCONT)
		p.interrupt()
		select {
		case <-p.done:
		case <-time.After(patience):
			p.t.Errorf("rpg (pid %d) did not stop after an interrupt", p.cmd.Process.Pid)
			p.kill()
		}
	}
	log := p.log()
	crash := crashed.FindStringIndex(log)
	if crash != nil {
		p.t.Error("there is a data race or a crash in the log of rpg")
	}
	if !p.t.Failed() {
		return
	}
	const most = 16 << 10
	if crash != nil {
		log = log[max(0, crash[0]-most/4):]
		log = log[:min(len(log), most)]
	}
	p.t.Logf("log of %s, pid %d, %v:\n%s", filepath.Base(p.cmd.Path), p.cmd.Process.Pid, p.cmd.ProcessState, log[max(0, len(log)-most):])
}

// crashed matches log lines that report a crash or a data race.
var crashed = regexp.MustCompile(`(?m)^(panic: |fatal error: |SIG[A-Z]+: |WARNING: DATA RACE)|Assertion .* failed`)

// log returns the process's output.
func (p *process) log() string {
	text, err := os.ReadFile(p.logFile)
	if err != nil {
		p.t.Error(err)
	}
	return string(text)
}

func (p *process) ended() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// awaitReady waits until the process is serving.
func (p *process) awaitReady() *process {
	p.t.Helper()
	testkit.Eventually(p.t, "rpg is ready", func() error {
		raw, err := os.ReadFile(p.readyFile)
		switch {
		case errors.Is(err, fs.ErrNotExist) && p.ended():
			p.t.Fatalf("rpg ended before it was ready: %v", p.cmd.ProcessState)
		case err != nil:
			return err
		}
		return json.Unmarshal(raw, &p.at)
	})
	allRoles := p.cmd.Args[1] == "run" && !slices.Contains(p.cmd.Args, "--role") // an edge alone reports no database
	if p.at.HTTP == "" || p.at.GRPC == "" || p.at.Kafka == "" || allRoles && p.at.Postgres == "" || p.at.PID != p.cmd.Process.Pid {
		p.t.Fatalf("the ready file lacks something: %+v", p.at)
	}
	return p
}

// announced returns the content of the ready file, or no addresses if there is none. Any goroutine may call it.
func (p *process) announced() (at addresses) {
	if raw, err := os.ReadFile(p.readyFile); err == nil {
		_ = json.Unmarshal(raw, &at) // awaitReady reports the error
	}
	return at
}

// client returns a client of the process's gRPC edge.
func (p *process) client() rpgv1.RpgServiceClient {
	p.t.Helper()
	if p.conn == nil {
		var err error
		p.conn, err = grpc.NewClient(p.at.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()), p.oncall.DialOption(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16<<20)))
		if err != nil {
			p.t.Fatal(err)
		}
		p.rpc = rpgv1.NewRpgServiceClient(p.conn)
	}
	return p.rpc
}

func (p *process) signal(s syscall.Signal) {
	if err := p.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.t.Error(err)
	}
}

func (p *process) interrupt() { p.signal(syscall.SIGINT) }

// kill sends SIGKILL to the process and waits for it to exit.
func (p *process) kill() {
	p.signal(syscall.SIGKILL)
	<-p.done
}

// exit waits for the process to exit and returns its exit code, or -1 if a signal killed it.
func (p *process) exit() int {
	p.t.Helper()
	select {
	case <-p.done:
	case <-time.After(patience):
		p.t.Fatal("rpg does not end")
	}
	return p.cmd.ProcessState.ExitCode()
}

// stop interrupts the process and expects a graceful exit.
func (p *process) stop() {
	p.t.Helper()
	p.interrupt()
	if code := p.exit(); code != 0 {
		p.t.Fatalf("exit code %d after an interrupt, want 0", code)
	}
}

// result holds a command's exit code and output.
type result struct {
	code           int
	stdout, stderr string
}

// rpg runs a command to completion.
func rpg(t testing.TB, env []string, args ...string) result {
	t.Helper()
	return runProgram(t, program(t), env, args...)
}

// runProgram is like rpg for another application.
func runProgram(t testing.TB, path string, env []string, args ...string) result {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), path, args...)
	cmd.Env = append(os.Environ(), env...)
	var out, errOut bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errOut
	cmd.SysProcAttr = endWithTest()
	err := cmd.Run()
	if _, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		t.Fatal(err)
	}
	return result{cmd.ProcessState.ExitCode(), out.String(), errOut.String()}
}

// want checks the exit code, and that the output contains all the words.
func (r result) want(t testing.TB, code int, words ...string) result {
	t.Helper()
	if r.code != code {
		t.Errorf("exit code %d, want %d\nstdout: %s\nstderr: %s", r.code, code, r.stdout, r.stderr)
	}
	for _, w := range words {
		if !strings.Contains(r.stdout+r.stderr, w) {
			t.Errorf("the output lacks %q\nstdout: %s\nstderr: %s", w, r.stdout, r.stderr)
		}
	}
	return r
}

package programtest

import (
	"context"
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
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/oncall"
)

// Patience is how long a test waits for any expected condition before it fails.
const Patience = testkit.Timeout

// Addresses is the content of a ready file.
type Addresses struct {
	HTTP, GRPC, Metrics, Kafka, Postgres string
	APIKey                               string `json:"api_key"`
	PID                                  int
}

// Process is a running "rpg run".
type Process struct {
	T         testing.TB
	Cmd       *exec.Cmd
	ReadyFile string
	LogFile   string
	Addresses Addresses
	Done      chan struct{} // closed when the process has exited
	Conn      *grpc.ClientConn
	rpc       rpgv1.RpgServiceClient // uses Conn; also identifies the edge
	oncall    *oncall.Watch          // sees the requests on Conn; nil outside drills
}

// LaunchProgram starts the "run" command of an application, without waiting until it is ready. If the test fails,
// it prints the end of the process's log.
func LaunchProgram(t testing.TB, path string, env []string, args ...string) *Process {
	t.Helper()
	return LaunchCommand(t, path, env, "run", args...)
}

// LaunchCommand is like LaunchProgram for another command that serves, such as "run --role edge".
func LaunchCommand(t testing.TB, path string, env []string, command string, args ...string) *Process {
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
	p := Spawn(t, cmd)
	p.ReadyFile = readyFile
	return p
}

// Spawn starts a command, which is interrupted when the test ends.
func Spawn(t testing.TB, cmd *exec.Cmd) *Process {
	t.Helper()
	p := &Process{T: t, Cmd: cmd, LogFile: filepath.Join(t.TempDir(), "log"), Done: make(chan struct{})}
	log, err := os.Create(p.LogFile)
	if err != nil {
		t.Fatal(err)
	}
	p.Cmd.Stdout, p.Cmd.Stderr = log, log
	p.Cmd.SysProcAttr = childproc.Attributes(false)
	if err := p.Cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = p.Cmd.Wait() // the exit code is in ProcessState
		_ = log.Close()
		close(p.Done)
	}()
	t.Cleanup(p.cleanup)
	return p
}

func (p *Process) cleanup() {
	if p.Conn != nil {
		_ = p.Conn.Close()
	}
	if !p.Ended() {
		p.Signal(syscall.SIGCONT)
		p.Interrupt()
		select {
		case <-p.Done:
		case <-time.After(Patience):
			p.T.Errorf("rpg (pid %d) did not stop after an interrupt", p.Cmd.Process.Pid)
			p.Kill()
		}
	}
	log := p.Log()
	crash := crashed.FindStringIndex(log)
	if crash != nil {
		p.T.Error("there is a data race or a crash in the log of rpg")
	}
	if !p.T.Failed() {
		return
	}
	const most = 16 << 10
	if crash != nil {
		log = log[max(0, crash[0]-most/4):]
		log = log[:min(len(log), most)]
	}
	p.T.Logf("log of %s, pid %d, %v:\n%s", filepath.Base(p.Cmd.Path), p.Cmd.Process.Pid, p.Cmd.ProcessState, log[max(0, len(log)-most):])
}

// crashed matches log lines that report a crash or a data race.
var crashed = regexp.MustCompile(`(?m)^(panic: |fatal error: |SIG[A-Z]+: |WARNING: DATA RACE)|Assertion .* failed`)

// Log returns the process's output.
func (p *Process) Log() string {
	text, err := os.ReadFile(p.LogFile)
	if err != nil {
		p.T.Error(err)
	}
	return string(text)
}

// Ended reports whether the process has exited.
func (p *Process) Ended() bool {
	select {
	case <-p.Done:
		return true
	default:
		return false
	}
}

// AwaitReady waits until the process is serving.
func (p *Process) AwaitReady() *Process {
	p.T.Helper()
	testkit.Eventually(p.T, "rpg is ready", func() error {
		raw, err := os.ReadFile(p.ReadyFile)
		switch {
		case errors.Is(err, fs.ErrNotExist) && p.Ended():
			p.T.Fatalf("rpg ended before it was ready: %v", p.Cmd.ProcessState)
		case err != nil:
			return err
		}
		return json.Unmarshal(raw, &p.Addresses)
	})
	allRoles := p.Cmd.Args[1] == "run" && !slices.Contains(p.Cmd.Args, "--role") // an edge alone reports no database
	at := p.Addresses
	if at.HTTP == "" || at.GRPC == "" || at.Kafka == "" || allRoles && at.Postgres == "" || at.PID != p.Cmd.Process.Pid {
		p.T.Fatalf("the ready file lacks something: %+v", p.Addresses)
	}
	return p
}

// announced returns the content of the ready file, or no addresses if there is none. Any goroutine may call it.
func (p *Process) announced() (at Addresses) {
	if raw, err := os.ReadFile(p.ReadyFile); err == nil {
		_ = json.Unmarshal(raw, &at) // AwaitReady reports the error
	}
	return at
}

// Client returns a client of the process's gRPC edge.
func (p *Process) Client() rpgv1.RpgServiceClient {
	p.T.Helper()
	if p.Conn == nil {
		var err error
		p.Conn, err = grpc.NewClient(p.Addresses.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()), p.oncall.DialOption(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16<<20)), grpc.WithPerRPCCredentials(apiKey(p.Addresses.APIKey)))
		if err != nil {
			p.T.Fatal(err)
		}
		p.rpc = rpgv1.NewRpgServiceClient(p.Conn)
	}
	return p.rpc
}

// apiKey sends the development key with each call, unless it is empty.
type apiKey string

func (k apiKey) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	if k == "" {
		return map[string]string{}, nil
	}
	return map[string]string{"x-api-key": string(k)}, nil
}

func (apiKey) RequireTransportSecurity() bool { return false }

// Signal sends a signal, unless the process has exited.
func (p *Process) Signal(s syscall.Signal) {
	if err := p.Cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.T.Error(err)
	}
}

// Interrupt sends SIGINT.
func (p *Process) Interrupt() { p.Signal(syscall.SIGINT) }

// Kill sends SIGKILL to the process and waits for it to exit.
func (p *Process) Kill() {
	p.Signal(syscall.SIGKILL)
	<-p.Done
}

// Exit waits for the process to exit and returns its exit code, or -1 if a signal killed it.
func (p *Process) Exit() int {
	p.T.Helper()
	select {
	case <-p.Done:
	case <-time.After(Patience):
		p.T.Fatal("rpg does not end")
	}
	return p.Cmd.ProcessState.ExitCode()
}

// Stop interrupts the process and expects a graceful exit.
func (p *Process) Stop() {
	p.T.Helper()
	p.Interrupt()
	if code := p.Exit(); code != 0 {
		p.T.Fatalf("exit code %d after an interrupt, want 0", code)
	}
}

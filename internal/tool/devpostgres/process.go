package devpostgres

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/parentdeath"
)

var (
	errPortTaken   = errors.New("the port is taken")
	errMemoryInUse = errors.New("processes of an earlier server have not ended yet")
)

// process is one run of the server.
type process struct {
	cmd     *exec.Cmd
	dataDir string
	done    chan struct{} // closed when the postmaster has exited
	err     error         // exit status; valid once done is closed
}

// command returns a command that runs a PostgreSQL program. If this process is root, the program runs as the
// unprivileged user s.owner.
func (s *Server) command(ctx context.Context, program string, args ...string) *exec.Cmd {
	closeFilesOnExec()
	cmd := exec.CommandContext(ctx, filepath.Join(s.binaries.dir, program), args...)
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), "LC_ALL=C", "TZ=UTC")
	attributes := &syscall.SysProcAttr{
		// Keep Ctrl-C from reaching the server, so that this process controls when it stops.
		Setpgid: true,
	}
	if s.owner != nil {
		attributes.Credential = &syscall.Credential{Uid: s.owner.uid, Gid: s.owner.gid}
	}
	cmd.SysProcAttr = attributes
	return cmd
}

// closeFilesOnExec marks this process's file descriptors close-on-exec. librdkafka's pipes are
// inheritable, and PostgreSQL refuses to start if it inherits hundreds of them.
func closeFilesOnExec() {
	dir, err := os.Open("/dev/fd")
	if err != nil {
		return
	}
	// Unlike os.ReadDir, this examines no entry, which could fail for a descriptor that has just been closed.
	names, _ := dir.Readdirnames(0)
	_ = dir.Close()
	for _, name := range names {
		if fd, err := strconv.Atoi(name); err == nil && fd > 2 {
			syscall.CloseOnExec(fd)
		}
	}
}

// launch starts the postmaster and returns when it accepts connections.
func (s *Server) launch(ctx context.Context, addr string) (*process, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	logPath := filepath.Join(s.dir, "server.log")
	if err := os.Rename(logPath, logPath+".old"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	logFile, err := os.OpenFile(logPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer func() { _ = logFile.Close() }()
	if err := s.owner.own(logPath); err != nil {
		return nil, err
	}
	settings := map[string]string{
		"listen_addresses": host, "port": port,
		// A Unix socket could be left behind, or exceed the path length limit.
		"unix_socket_directories": "",
		"max_connections":         "200",
		"logging_collector":       "off",
		"log_timezone":            "UTC", "timezone": "UTC",
	}
	if s.temporary {
		// Commits still survive Kill, but not an operating system crash.
		settings["fsync"], settings["full_page_writes"] = "off", "off"
	}
	if s.cfg.Secure != nil {
		maps.Copy(settings, s.secureSettings())
	}
	for k, v := range s.cfg.Settings {
		settings[k] = v
	}
	args := []string{"-D", s.dataDir()}
	for k, v := range settings {
		args = append(args, "-c", k+"="+v)
	}
	// The server must outlive the startup context.
	cmd := s.command(context.WithoutCancel(ctx), "postgres", args...)
	cmd.Stdout, cmd.Stderr = logFile, logFile
	p := &process{cmd: cmd, dataDir: s.dataDir(), done: make(chan struct{})}
	if err := p.start(); err != nil {
		return nil, err
	}
	for tick := time.NewTicker(5 * time.Millisecond); ; {
		pid, status := postmaster(p.dataDir)
		if pid == p.pid() && status == "ready" {
			tick.Stop()
			return p, nil
		}
		select {
		case <-p.done:
			tick.Stop()
			return nil, startError(logPath, p.err)
		case <-ctx.Done():
			tick.Stop()
			return nil, errors.Join(ctx.Err(), p.shutdown(5*time.Second),
				startError(logPath, errors.New("the server was not ready in time")))
		case <-tick.C:
		}
	}
}

// start runs the command, which gets the signal for a fast shutdown if this process dies.
func (p *process) start() error {
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // for parentdeath
		defer runtime.UnlockOSThread()
		release, err := parentdeath.Start(p.cmd, syscall.SIGINT)
		started <- err
		if err != nil {
			return
		}
		p.err = p.cmd.Wait()
		release()
		close(p.done)
	}()
	return <-started
}

func startError(logPath string, cause error) error {
	text, _ := os.ReadFile(logPath)
	switch {
	case bytes.Contains(text, []byte("could not bind")), bytes.Contains(text, []byte("Address already in use")):
		cause = errors.Join(errPortTaken, cause)
	case bytes.Contains(text, []byte("pre-existing shared memory block")):
		cause = errors.Join(errMemoryInUse, cause)
	}
	if len(text) > 4096 {
		text = text[len(text)-4096:]
	}
	return fmt.Errorf("postgres did not start: %w; %s says:\n%s", cause, logPath, text)
}

// postmaster returns the process ID and status from a data directory's postmaster.pid file.
func postmaster(dataDir string) (pid int, status string) {
	text, err := os.ReadFile(filepath.Join(dataDir, "postmaster.pid"))
	if err != nil {
		return 0, ""
	}
	lines := bufio.NewScanner(bytes.NewReader(text))
	for n := 1; lines.Scan(); n++ {
		switch n {
		case 1:
			pid, _ = strconv.Atoi(strings.TrimSpace(lines.Text()))
		case 8:
			status = strings.TrimSpace(lines.Text())
		}
	}
	return pid, status
}

func (p *process) pid() int { return p.cmd.Process.Pid }

func (p *process) ended() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// shutdown requests a fast shutdown, and kills the server if it does not exit in time.
func (p *process) shutdown(patience time.Duration) error {
	if p.ended() {
		return nil
	}
	_ = p.resume() // a paused process cannot handle SIGINT
	if err := p.cmd.Process.Signal(syscall.SIGINT); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	select {
	case <-p.done:
		return nil
	case <-time.After(patience):
		return errors.Join(fmt.Errorf("devpostgres: the server did not stop within %s and was killed", patience), p.kill())
	}
}

// kill kills all server processes and waits for them to exit.
func (p *process) kill() error {
	// Stop the postmaster first, so that it cannot fork more children.
	_ = p.cmd.Process.Signal(syscall.SIGSTOP)
	children := childrenOf(p.pid())
	if err := p.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	for _, c := range children {
		_ = syscall.Kill(c, syscall.SIGKILL)
	}
	<-p.done
	deadline := time.Now().Add(10 * time.Second)
	for _, c := range children {
		for syscall.Kill(c, 0) == nil && !zombie(c) {
			if time.Now().After(deadline) {
				return fmt.Errorf("devpostgres: process %d did not exit", c)
			}
			time.Sleep(time.Millisecond)
		}
	}
	return nil
}

func (p *process) pause() error {
	if err := p.cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	// The signal is asynchronous. A backend that the server is forking would otherwise keep running.
	for end := time.Now().Add(10 * time.Second); !stopped(p.pid()); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			return fmt.Errorf("devpostgres: process %d has not stopped after SIGSTOP", p.pid())
		}
	}
	for _, c := range childrenOf(p.pid()) {
		if err := syscall.Kill(c, syscall.SIGSTOP); err != nil && !errors.Is(err, syscall.ESRCH) {
			return err
		}
	}
	return nil
}

func (p *process) resume() error {
	for _, c := range childrenOf(p.pid()) {
		if err := syscall.Kill(c, syscall.SIGCONT); err != nil && !errors.Is(err, syscall.ESRCH) {
			return err
		}
	}
	return p.cmd.Process.Signal(syscall.SIGCONT)
}

// awaitEnd waits for an orphaned server in the data directory to exit, and removes a stale
// postmaster.pid. The caller must hold the directory lock, which proves that the process that
// started that server is gone.
func awaitEnd(ctx context.Context, dataDir string) error {
	ready := time.Now().Add(3 * time.Second)
	for {
		pid, status := postmaster(dataDir)
		if pid == 0 {
			return nil
		}
		if syscall.Kill(pid, 0) != nil && !errors.Is(syscall.Kill(pid, 0), syscall.EPERM) || !serves(pid, dataDir) {
			// The server was killed. Remove its PID file, or PostgreSQL would mistake any process
			// that reuses the PID for a running server.
			if err := os.Remove(filepath.Join(dataDir, "postmaster.pid")); err != nil && !errors.Is(err, os.ErrNotExist) {
				return err
			}
			return nil
		}
		if status == "ready" && time.Now().After(ready) {
			return fmt.Errorf("a running server (process %d) already uses the data in %s; stop it with: kill -INT %d", pid, dataDir, pid)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("an earlier server (process %d) on %s did not exit: %w", pid, dataDir, ctx.Err())
		case <-time.After(10 * time.Millisecond):
		}
	}
}

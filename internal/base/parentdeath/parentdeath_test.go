package parentdeath

import (
	"bufio"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"
)

const envMethod = "RKCY_TEST_PARENTDEATH"

// TestMain plays the parent if envMethod is set: it starts a child that shares its output, and kills itself.
func TestMain(m *testing.M) {
	method := os.Getenv(envMethod)
	if method == "" {
		os.Exit(m.Run())
	}
	start := Start
	if method == "shell" {
		start = startWatched
	}
	runtime.LockOSThread()
	child := exec.Command("sleep", "120")
	child.Stdout = os.Stdout
	child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if _, err := start(child, syscall.SIGKILL); err == nil {
		_, _ = os.Stdout.WriteString("started\n")
	}
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
}

// Only other systems than Linux use the shell, but it can be tested everywhere.
func TestChildEndsWhenParentIsKilled(t *testing.T) {
	for _, method := range []string{"default", "shell"} {
		t.Run(method, func(t *testing.T) {
			parent := exec.CommandContext(t.Context(), os.Args[0])
			parent.Env = append(os.Environ(), envMethod+"="+method)
			output, err := parent.StdoutPipe()
			if err == nil {
				err = parent.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = parent.Wait() }()
			lines := bufio.NewScanner(output)
			if !lines.Scan() {
				t.Fatal("the child did not start")
			}
			began := time.Now()
			lines.Scan() // returns when the child's end closes the pipe
			if time.Since(began) > time.Minute {
				t.Error("the child has outlived its parent")
			}
		})
	}
}

// By then, the process ID may belong to another process.
func TestReleasedShellSendsNoSignal(t *testing.T) {
	child := exec.CommandContext(t.Context(), "cat")
	input, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	release, err := startWatched(child, syscall.SIGKILL)
	if err != nil {
		t.Fatal(err)
	}
	release()
	_ = input.Close()
	if err := child.Wait(); err != nil {
		t.Error(err)
	}
}

package workload

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"

	"github.com/rocketcycle/rocketcycle/internal/dev/childproc"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
)

// envChild carries a site to a child process.
const envChild = "RKCY_ISOLATION_CHILD"

// Child runs a processor and does not return, if this process was started as
// one; else it returns at once. The program that Config.Child names calls it
// first of all.
func Child() { childproc.Run(envChild, child) }

func child(s site) error {
	p, err := processor.New(s.processor(kafka.Config{
		Bootstrap: s.Bootstrap, Logger: slog.New(slog.DiscardHandler),
	}))
	if err != nil {
		return err
	}
	return p.Run(context.Background())
}

// process is a child process.
type process struct {
	cmd   *exec.Cmd
	stdin io.Closer
}

func startProcess(program string, s site) (*process, error) {
	cmd, stdin, err := childproc.Command(program, envChild, s)
	if err != nil {
		return nil, err
	}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, stdin.Close())
	}
	return &process{cmd: cmd, stdin: stdin}, nil
}

// kill ends the process at once (SIGKILL) and waits until it is gone.
func (p *process) kill() error {
	err := p.cmd.Process.Kill()
	_ = p.cmd.Wait() // says that it was killed
	return err
}

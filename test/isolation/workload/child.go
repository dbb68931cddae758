package workload

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// envChild names the environment variable that passes a child process its configuration (a site).
const envChild = "RKCY_ISOLATION_CHILD"

// Child checks whether the workload started this process as a child. If so, Child runs a processor
// and never returns; otherwise it returns immediately. The program named by Config.Child must call
// it before anything else.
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

// kill sends SIGKILL to the process and waits for it to exit.
func (p *process) kill() error {
	err := p.cmd.Process.Kill()
	_ = p.cmd.Wait() // the error only reports the kill
	return err
}

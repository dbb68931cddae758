package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// startTimeout is how long a container may take to become healthy.
const startTimeout = 3 * time.Minute

// Tags of the project's image.
const (
	// currentTag names the last version that has started on all servers.
	currentTag = "current"
	// previousTag names the version before that, unless there has been a rollback since.
	previousTag = "previous"
	// nextTag names the version that was built last.
	nextTag = "next"
)

// call is one run of the docker command.
type call struct {
	// env is added to the environment.
	args, env      []string
	stdin          io.Reader
	stdout, stderr io.Writer
}

// runner makes a call. Tests replace runDocker.
type runner func(context.Context, call) error

func runDocker(ctx context.Context, c call) error {
	cmd := exec.CommandContext(ctx, "docker", c.args...)
	cmd.Env = append(os.Environ(), c.env...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.stdin, c.stdout, c.stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // so that it can remove its container
	err := cmd.Run()
	if errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("%w; install Docker's command line with its Compose and Buildx plugins", err)
	}
	return err
}

// engine runs the docker command against one Docker engine. It prints nothing: the output of a call that fails is part
// of its error.
type engine struct {
	// host describes the engine in messages.
	host string
	env  []string
	run  runner

	stdin io.Reader
	// stdout, if not nil, receives the standard output instead of the error.
	stdout io.Writer
	// notices, if not nil, receives the lines that the user must see even after a success.
	notices io.Writer
}

func (e engine) reading(r io.Reader) engine {
	e.stdin = r
	return e
}

func (e engine) writing(w io.Writer) engine {
	e.stdout = w
	return e
}

func (e engine) noticing(w io.Writer) engine {
	e.notices = w
	return e
}

func (e engine) docker(ctx context.Context, args ...string) error {
	out := &transcript{notices: e.notices}
	c := call{args: args, env: e.env, stdin: e.stdin, stdout: e.stdout, stderr: out}
	if c.stdout == nil {
		c.stdout = out
	}
	if err := e.run(ctx, c); err != nil {
		return fmt.Errorf("%w%s", err, out.tail())
	}
	return nil
}

// composeCommand returns the arguments of docker for a command of Compose. Paths in the project's override are relative
// to the project.
func composeCommand(args ...string) []string {
	return slices.Concat([]string{"compose", "--progress", "quiet", "--project-directory", "."}, args)
}

func (e engine) compose(ctx context.Context, args ...string) error {
	return e.docker(ctx, composeCommand(args...)...)
}

// once runs a container of a service until it exits. The arguments are the service and its command.
func (e engine) once(ctx context.Context, args ...string) error {
	return e.compose(ctx, slices.Concat([]string{"run", "--rm", "-T", "--no-deps"}, args)...)
}

// cli runs a command of the project's program in a container of its own.
func (e engine) cli(ctx context.Context, args ...string) error {
	return e.once(ctx, slices.Concat([]string{"cli"}, args)...)
}

// script runs a script of the stack in such a container.
func (e engine) script(ctx context.Context, name string, args ...string) error {
	return e.once(ctx, slices.Concat([]string{"--entrypoint", "sh", "cli", "-c", embedded("stack/" + name), name}, args)...)
}

// start starts the services, or replaces those that have changed.
func (e engine) start(ctx context.Context, services ...string) error {
	if err := e.compose(ctx, slices.Concat([]string{"up", "--detach", "--no-deps"}, services)...); err != nil {
		return e.notStarted(ctx, err, services...)
	}
	return nil
}

// up is like start, but also waits until the services are healthy.
func (e engine) up(ctx context.Context, services ...string) error {
	seconds := strconv.Itoa(int(startTimeout / time.Second))
	err := e.compose(ctx, slices.Concat([]string{"up", "--detach", "--no-deps", "--wait", "--wait-timeout", seconds}, services)...)
	if err != nil {
		return e.notStarted(ctx, err, services...)
	}
	return nil
}

// notStarted returns the error for a failure of the services, with the last lines that they have logged.
func (e engine) notStarted(ctx context.Context, cause error, services ...string) error {
	var logs bytes.Buffer
	// The cause says enough if there are no logs.
	_ = e.writing(&logs).compose(context.WithoutCancel(ctx), append([]string{"logs", "--tail", "20"}, services...)...)
	text := strings.TrimRight("\n"+logs.String(), "\n")
	return fmt.Errorf("%s did not start at %s: %w%s", strings.Join(services, " or "), e.host, cause, text)
}

// startApp replaces the program's container, and waits until it is healthy.
func (e engine) startApp(ctx context.Context) error {
	// The program reads its secrets when it starts, and they may be all that has changed.
	err := e.compose(ctx, "up", "--detach", "--no-deps", "--force-recreate", "app")
	if err == nil {
		err = e.awaitApp(ctx)
	}
	if err != nil {
		return e.notStarted(ctx, err, "app")
	}
	return nil
}

// awaitApp gives up as soon as the program exits. Compose would let the engine restart it until the timeout, and the
// server would be down for that long.
func (e engine) awaitApp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	all, err := e.containers(ctx)
	for ; err == nil; all, err = e.inspect(ctx, all["app"].ID) {
		switch app := all["app"]; {
		case app.RestartCount > 0, !app.isRunning(), app.State.Health.Status == "unhealthy":
			return errors.New("the program has exited, or is not ready")
		case app.State.Health.Status != "starting":
			return nil
		}
		if err := supervise.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	return err
}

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
	// currentTag names the last version that has started on a server.
	currentTag = "current"
	// nextTag names the version that is being deployed.
	nextTag = "next"
)

// engine runs the docker command against one Docker engine.
type engine struct {
	// host describes the engine in messages.
	host string
	// env is added to the environment of each command.
	env            []string
	stdin          io.Reader
	stdout, stderr io.Writer
}

// engineOf returns the engine of the server with the given index. Its compose commands use the image with the given tag.
func (p *project) engineOf(index int, tag string, stdout, stderr io.Writer) engine {
	host := p.Servers[index].Docker
	// A context would take precedence over DOCKER_HOST.
	env := append(p.variables(index), "DOCKER_HOST="+host, "DOCKER_CONTEXT=", "IMAGE="+p.image(tag))
	return engine{host: host, env: env, stdout: stdout, stderr: stderr}
}

func (p *project) image(tag string) string { return p.name + ":" + tag }

func (e engine) docker(ctx context.Context, args ...string) error {
	cmd := exec.CommandContext(ctx, "docker", args...)
	cmd.Env = append(os.Environ(), e.env...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = e.stdin, e.stdout, e.stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // so that it can remove its container
	err := cmd.Run()
	if errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("%w; install Docker's command line with its Compose and Buildx plugins", err)
	}
	return err
}

func (e engine) compose(ctx context.Context, args ...string) error {
	return e.docker(ctx, slices.Concat([]string{"compose", "--progress", "quiet"}, args)...)
}

// cli runs a command of the project's program in a container of its own.
func (e engine) cli(ctx context.Context, args ...string) error {
	return e.compose(ctx, slices.Concat([]string{"run", "--rm", "-T", "cli"}, args)...)
}

// shell runs a script in such a container, with the given input.
func (e engine) shell(ctx context.Context, script string, input io.Reader) error {
	e.stdin = input
	return e.compose(ctx, "run", "--rm", "-T", "--entrypoint", "sh", "cli", "-ec", script)
}

// up starts the services, or replaces those that have changed, and waits until they are healthy.
func (e engine) up(ctx context.Context, services ...string) error {
	seconds := strconv.Itoa(int(startTimeout / time.Second))
	return e.compose(ctx, slices.Concat([]string{"up", "--detach", "--no-deps", "--wait", "--wait-timeout", seconds}, services)...)
}

// appContainer returns the ID of the program's container, even if it is stopped, or "" if there is none.
func (e engine) appContainer(ctx context.Context) (string, error) {
	var id bytes.Buffer
	e.stdout = &id
	err := e.compose(ctx, "ps", "--all", "--quiet", "app")
	return strings.TrimSpace(id.String()), err
}

// startApp replaces the program's container, and waits until it is healthy. It gives up as soon as the program exits. Compose
// would let the engine restart it until the timeout, and the server would be down for that long.
func (e engine) startApp(ctx context.Context) error {
	// The program reads its secrets when it starts, and they may be all that has changed.
	if err := e.compose(ctx, "up", "--detach", "--no-deps", "--force-recreate", "app"); err != nil {
		return err
	}
	id, err := e.appContainer(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		var state bytes.Buffer
		e.stdout = &state
		if err := e.docker(ctx, "inspect", "--format", "{{.RestartCount}} {{.State.Status}} {{.State.Health.Status}}", id); err != nil {
			return err
		}
		switch strings.TrimSpace(state.String()) {
		case "0 running healthy":
			return nil
		case "0 running starting":
		default:
			return errors.New("the program has exited, or is not ready")
		}
		if err := supervise.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

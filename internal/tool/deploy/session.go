package deploy

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
)

// session is one command's access to the servers of a project.
type session struct {
	*project

	stdin          io.Reader
	stdout, stderr io.Writer
	run            runner

	// dir is a temporary directory, which has the compose files.
	dir string
	// composeFiles has the value of COMPOSE_FILE for each server.
	composeFiles []string
}

// openSession loads the project in the working directory. The caller must close the session.
func openSession(run runner, stdin io.Reader, stdout, stderr io.Writer) (*session, error) {
	p, err := loadProject()
	if err != nil {
		return nil, err
	}
	if err := checkCopiedCompose(p.name); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "rkcy-")
	if err != nil {
		return nil, err
	}
	s := &session{project: p, stdin: stdin, stdout: stdout, stderr: stderr, run: run, dir: dir}
	for i := range p.Servers {
		paths, err := p.writeStack(dir, i)
		if err != nil {
			s.close()
			return nil, err
		}
		s.composeFiles = append(s.composeFiles, strings.Join(paths, string(os.PathListSeparator)))
	}
	return s, nil
}

func (s *session) close() { _ = os.RemoveAll(s.dir) } // it has no secrets

func (p *project) image(tag string) string { return p.name + ":" + tag }

// on returns the engine of the server with the given index, whose compose commands use the image with the given tag.
func (s *session) on(index int, tag string) engine {
	host := s.Servers[index].Docker
	// A context would take precedence over DOCKER_HOST.
	env := append(s.variables(index), "DOCKER_HOST="+host, "DOCKER_CONTEXT=",
		"IMAGE="+s.image(tag), "COMPOSE_FILE="+s.composeFiles[index])
	return engine{host: host, env: env, run: s.run}
}

// step announces a step of the command.
func (s *session) step(format string, args ...any) { s.printf("== "+format, args...) }

func (s *session) printf(format string, args ...any) {
	_, _ = terminal.Fprintf(s.stdout, format+"\n", args...)
}

// tag gives an image, which may be named by its ID, one of the project's tags.
func (s *session) tag(ctx context.Context, index int, image, tag string) error {
	if err := s.on(index, tag).docker(ctx, "tag", image, s.image(tag)); err != nil {
		return fmt.Errorf("tag the image: %w", err)
	}
	return nil
}

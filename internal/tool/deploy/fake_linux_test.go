package deploy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spf13/cobra"
)

// fakeProgram takes a backup, unless the file $STATE/empty stands for a lost database, or $STATE/lagging for a slow one.
const fakeProgram = `#!/bin/sh
[ ! -e "$STATE/empty" ] || exit 1
[ ! -e "$STATE/lagging" ] || [ "$5" = 0 ] || exit 1
echo data >"$3/database.dump"
echo "{\"sha256\": {\"database.dump\": \"$(echo data | sha256sum | cut -c -64)\"}}" >"$3/manifest.json"
`

// fakeDate adds a second for each backup, so that their names differ.
const fakeDate = `#!/bin/sh
[ "$*" = '-u +%FT%H%M%SZ' ] || exec /bin/date "$@"
echo >>"$STATE/clock"
printf '%sT0000%02dZ\n' "$(/bin/date -u +%F)" "$(wc -l <"$STATE/clock")"
`

const threeServers = `domain: one
servers:
  - {docker: "ssh://root@one", address: 10.0.0.1}
  - {docker: "ssh://root@two", address: 10.0.0.2}
  - {docker: "ssh://root@three", address: 10.0.0.3}
`

// fakeServer is a Docker engine. Its volumes are directories, in which the scripts of the stack really run.
type fakeServer struct {
	root       string
	images     map[string]string
	containers map[string]container
}

// fakeDocker is the docker command, for a project in the working directory.
type fakeDocker struct {
	t     *testing.T
	state string

	mu      sync.Mutex
	servers map[string]*fakeServer
	// version is the ID of the image that a build produces.
	version string
	// calls has a line for each call of the last command: the server, the image's tag and the arguments.
	calls []string
	// fail fails the calls that contain it. crash makes the program exit if the call that starts it contains it.
	fail, crash string
	// conflicts has the result of the dry run for each image.
	conflicts map[string][]string
	databases []string
	// context lists the copy of the platform during the last build.
	context    []string
	dockerfile string
	snapshots  int
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
}

func read(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}

// enterProject makes a new project the working directory.
func enterProject(t *testing.T, settings string) *fakeDocker {
	t.Helper()
	f := &fakeDocker{t: t, state: t.TempDir(), servers: map[string]*fakeServer{}, version: "v1", databases: []string{"app"}}
	write(t, filepath.Join(f.state, "program"), fakeProgram)
	write(t, filepath.Join(f.state, "bin/date"), fakeDate)
	write(t, filepath.Join(f.state, "bin/sync"), "#!/bin/sh\n") // the real one waits for the writes of all other tests
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module shop\ngo 1.26.0\n")
	write(t, platformFile, "name: shop\n")
	write(t, settingsFile, settings)
	return f
}

// rkcy runs a command line with the given input, and returns its output.
func (f *fakeDocker) rkcy(line, input string) (string, error) {
	f.calls = nil
	var out bytes.Buffer
	root := &cobra.Command{SilenceUsage: true, SilenceErrors: true}
	root.AddCommand(runner(f.run).commands()...)
	root.SetArgs(strings.Fields(line))
	root.SetIn(strings.NewReader(input))
	root.SetOut(&out)
	root.SetErr(&out)
	err := root.ExecuteContext(f.t.Context())
	return out.String(), err
}

func (f *fakeDocker) must(line string) string {
	f.t.Helper()
	out, err := f.rkcy(line, "")
	if err != nil {
		f.t.Fatalf("%s: %v\n%s\n%s", line, err, out, strings.Join(f.calls, "\n"))
	}
	return out
}

func (f *fakeDocker) refuses(line, want string) {
	f.t.Helper()
	if out, err := f.rkcy(line, ""); err == nil || !strings.Contains(err.Error(), want) {
		f.t.Fatalf("%s: got %v, want %q\n%s\n%s", line, err, want, out, strings.Join(f.calls, "\n"))
	}
}

func (f *fakeDocker) deploy(version string) string {
	f.t.Helper()
	f.version = version
	return f.must("deploy")
}

// grow deploys to one server, and then to three.
func (f *fakeDocker) grow(version string) {
	f.t.Helper()
	f.deploy(version)
	write(f.t, settingsFile, threeServers)
	f.deploy(version)
}

func (f *fakeDocker) called(text string) bool {
	return slices.ContainsFunc(f.calls, func(c string) bool { return strings.Contains(c, text) })
}

// wantCalls checks that the last command has made calls with the given texts, in that order.
func (f *fakeDocker) wantCalls(texts ...string) {
	f.t.Helper()
	rest := f.calls
	for _, text := range texts {
		i := slices.IndexFunc(rest, func(c string) bool { return strings.Contains(c, text) })
		if i < 0 {
			f.t.Fatalf("%q is missing, or too early, in:\n%s", text, strings.Join(f.calls, "\n"))
		}
		rest = rest[i+1:]
	}
}

func (f *fakeDocker) wantRunning(version string) {
	f.t.Helper()
	for name, s := range f.servers {
		if app := s.containers["app"]; app.Image != version || !app.isRunning() || s.images[currentTag] != version {
			f.t.Fatalf("%s runs %q (%s), and has the images %v; want %s", name, app.Image, app.State.Status, s.images, version)
		}
	}
}

func (f *fakeDocker) path(server, name string) string {
	return filepath.Join(f.servers[server].root, name)
}

func (f *fakeDocker) server(name string) *fakeServer {
	if f.servers[name] == nil {
		s := &fakeServer{root: f.t.TempDir(), images: map[string]string{}, containers: map[string]container{}}
		for _, volume := range []string{"backups", "secrets", "tls"} {
			_ = os.Mkdir(filepath.Join(s.root, volume), 0o700)
		}
		f.servers[name] = s
	}
	return f.servers[name]
}

func (f *fakeDocker) run(ctx context.Context, c call) error {
	env := map[string]string{}
	for _, entry := range c.env {
		name, value, _ := strings.Cut(entry, "=")
		env[name] = value
	}
	host, tag := strings.TrimPrefix(env["DOCKER_HOST"], "ssh://root@"), strings.TrimPrefix(env["IMAGE"], "shop:")
	args := c.args
	if args[0] == "compose" {
		args = args[len(composeCommand()):]
	}
	words := slices.DeleteFunc(slices.Clone(args), func(a string) bool { return strings.Contains(a, "\n") || a == "--no-deps" })
	line := strings.Replace(host+" "+tag+" "+strings.Join(words, " "), "run --rm -T ", "", 1)
	f.mu.Lock()
	f.calls = append(f.calls, line)
	s := f.server(host)
	f.mu.Unlock()
	if f.fail != "" && strings.Contains(line, f.fail) {
		_, _ = fmt.Fprintln(c.stderr, "the details of the failure")
		return errors.New("exit status 1")
	}
	if i := slices.Index(args, "--entrypoint"); i >= 0 {
		cmd := exec.CommandContext(ctx, "env", slices.Concat(args[i+1:i+2], args[i+3:])...)
		cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = s.root, c.stdin, c.stdout, c.stderr
		cmd.Env = []string{"PATH=" + f.state + "/bin:" + os.Getenv("PATH"), "STATE=" + f.state, "PROGRAM=" + f.state + "/program"}
		return cmd.Run()
	}
	if c.args[0] != "compose" {
		return f.docker(s, c)
	}
	return f.compose(s, c, line, args, env)
}

func (f *fakeDocker) docker(s *fakeServer, c call) error {
	last := c.args[len(c.args)-1]
	tag := strings.TrimPrefix(last, "shop:")
	switch command := strings.Join(c.args[:2], " "); {
	case command == "build --pull":
		text, _ := io.ReadAll(c.stdin)
		f.dockerfile, f.context, s.images[nextTag] = string(text), nil, f.version
		_ = filepath.WalkDir(vendorDir, func(path string, entry os.DirEntry, err error) error {
			if err == nil && !entry.IsDir() {
				f.context = append(f.context, strings.TrimPrefix(path, vendorDir+"/"))
			}
			return nil
		})
		_, _ = fmt.Fprintln(c.stdout, "the details of the build")
	case c.args[0] == "tag":
		s.images[tag] = c.args[1]
		if from, ok := strings.CutPrefix(c.args[1], "shop:"); ok {
			s.images[tag] = s.images[from]
		}
	case c.args[0] == "inspect":
		return json.NewEncoder(c.stdout).Encode(slices.Collect(maps.Values(s.containers)))
	case command == "image ls" && last == "reference=shop":
		for tag, id := range s.images {
			_, _ = fmt.Fprintln(c.stdout, tag, "sha256:"+id)
		}
	case command == "image inspect":
		_, _ = fmt.Fprint(c.stdout, "[{}]")
	case command == "image rm":
		delete(s.images, tag)
	case command == "image save":
		_, _ = fmt.Fprint(c.stdout, tag, " ", s.images[tag])
	case command == "image load":
		text, _ := io.ReadAll(c.stdin)
		tag, id, _ := strings.Cut(string(text), " ")
		s.images[tag] = id
	}
	return nil
}

func (f *fakeDocker) compose(s *fakeServer, c call, line string, args []string, env map[string]string) error {
	image := s.images[strings.TrimPrefix(env["IMAGE"], "shop:")]
	has := func(text string) bool { return strings.Contains(line, text) }
	switch {
	case args[0] == "ps":
		_, _ = fmt.Fprintln(c.stdout, strings.Join(slices.Collect(maps.Keys(s.containers)), "\n"))
	case args[0] == "config":
		_, _ = fmt.Fprintln(c.stdout, "app kafka backup")
	case args[0] == "rm":
		delete(s.containers, "app")
	case args[0] == "up", args[0] == "stop":
		for _, service := range stackServices() {
			if !slices.Contains(args, service) {
				continue
			}
			started := container{ID: service, Image: image}
			started.Config.Labels = map[string]string{serviceLabel: service, networkLabel: env["NETWORK"]}
			started.State.Status = "running"
			if args[0] == "stop" || service == "app" && f.crash != "" && has(f.crash) {
				started.State.Status = "exited"
			}
			s.containers[service] = started
		}
	case has("platform update --dry-run"):
		_ = json.NewEncoder(c.stdout).Encode(map[string]any{"check": map[string]any{"conflicts": f.conflicts[image]}})
		if len(f.conflicts[image]) > 0 {
			return errors.New("exit status 1")
		}
	case has("db migrate"):
		_, _ = fmt.Fprintln(c.stdout, "main: up to date\nmain: warning: something to know")
	case has("db restore"):
		if os.Remove(filepath.Join(f.state, "empty")) != nil {
			_, _ = fmt.Fprintln(c.stderr, "shop: storage target main: the database is not empty")
			return errors.New("exit status 3")
		}
	case has("bucket list"):
		return json.NewEncoder(c.stdout).Encode(make([]struct{}, f.snapshots))
	case has("bucket copy"):
		f.snapshots++
	case has("bucket get"):
		write(f.t, filepath.Join(s.root, "backups/.restore/manifest.json"), "{}")
	case has("pg_database"):
		_, _ = fmt.Fprintln(c.stdout, strings.Join(f.databases, "\n"))
	case has("ALTER DATABASE app RENAME TO"):
		f.databases = append(f.databases, line[strings.LastIndex(line, " ")+1:])
	case has("RENAME TO app"):
		f.databases = []string{"app"}
	}
	return nil
}

package guide

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/test/internal/browser"
)

// apprentice simulates a reader who follows the tutorial, in a temporary directory.
type apprentice struct {
	t    *testing.T
	home string
	dir  string // the shell's working directory
	env  []string
	game *game // the application started by "make run" or "make dev"
	stop func()
	dev  *childproc.Output
	log  lockedBuffer // the output of "make run"
}

func newApprentice(t *testing.T) *apprentice {
	t.Helper()
	home := t.TempDir()
	// PostgreSQL runs as another user, which needs to traverse these directories.
	for at := home; at != filepath.Clean(os.TempDir()) && at != "/"; at = filepath.Dir(at) {
		if err := os.Chmod(at, 0o711); err != nil {
			t.Fatal(err)
		}
	}
	bin := filepath.Join(home, "bin")
	a := &apprentice{t: t, home: home, dir: home}
	a.env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" -ldflags=-w",
		"GOBIN="+bin, "PATH="+bin+":"+os.Getenv("PATH"))
	// If make started this test, the tutorial's make would inherit its flags and print "Entering directory".
	a.env = append(a.env, "MAKELEVEL=", "MAKEFLAGS=")
	if out, code := a.shell("go install -C " + must(filepath.Abs(root)) + " ./cmd/rkcy"); code != 0 {
		t.Fatal(out)
	}
	return a
}

// shell runs a command and returns its output and exit code.
func (a *apprentice) shell(command string) (string, int) {
	a.t.Helper()
	switch {
	case command == "make run":
		return a.run()
	case command == "make dev":
		return a.develop(), 0
	case strings.HasPrefix(command, "cd "):
		a.dir = filepath.Join(a.dir, strings.TrimPrefix(command, "cd "))
		return "", 0
	case strings.HasPrefix(command, "curl -s "):
		return a.game.shell(command)
	case strings.HasSuffix(command, " &"):
		return a.beside(strings.TrimSuffix(command, " &")), 0
	}
	ctx, cancel := context.WithTimeout(a.t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", command)
	cmd.Dir, cmd.Env = a.dir, a.env
	out, err := cmd.CombinedOutput()
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		a.t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// succeed runs commands, none of which may fail.
func (a *apprentice) succeed(commands ...string) {
	a.t.Helper()
	for _, command := range commands {
		if out, code := a.shell(command); code != 0 {
			a.t.Fatalf("%s: %s", command, out)
		}
	}
}

// beside starts a command that runs until the test ends, and returns its first line of output.
func (a *apprentice) beside(command string) string {
	a.t.Helper()
	cmd := exec.Command("sh", "-c", "exec "+command)
	cmd.Dir, cmd.Env, cmd.Stderr = a.dir, a.env, a.t.Output()
	out := must(cmd.StdoutPipe())
	if err := cmd.Start(); err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGINT)
		if err := cmd.Wait(); err != nil {
			a.t.Errorf("%s: %v", command, err)
		}
	})
	line, err := bufio.NewReader(out).ReadString('\n') // it prints nothing else
	if err != nil {
		a.t.Errorf("%s: %v", command, err)
	}
	return line
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// run does the equivalent of "make run" on free ports, after stopping any previous run.
func (a *apprentice) run() (string, int) {
	a.t.Helper()
	if a.stop != nil {
		a.stop()
	}
	if out, code := a.shell("make build"); code != 0 {
		return out, code
	}
	ready := filepath.Join(a.home, "ready.json")
	_ = os.Remove(ready)
	name := filepath.Base(a.dir)
	cmd := exec.Command(filepath.Join(a.dir, "build", name), "run", "--embedded",
		"--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0", "--ready-file", ready)
	output := io.MultiWriter(a.t.Output(), &a.log)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = a.dir, a.env, output, output
	if err := cmd.Start(); err != nil {
		a.t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	stopped := false
	a.stop = func() {
		if stopped {
			return
		}
		stopped = true
		if err := cmd.Process.Signal(syscall.SIGINT); err != nil && !errors.Is(err, os.ErrProcessDone) {
			a.t.Error(err)
		}
		select {
		case err := <-ended:
			if err != nil {
				a.t.Errorf("%s run: %v", name, err)
			}
		case <-time.After(time.Minute):
			_ = cmd.Process.Kill()
			a.t.Errorf("%s run does not end", name)
		}
	}
	a.t.Cleanup(a.stop)
	var at struct{ HTTP, GRPC string }
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for late := time.After(3 * time.Minute); at.HTTP == ""; {
		select {
		case <-tick.C:
			if raw, err := os.ReadFile(ready); err == nil && len(raw) > 0 {
				if err := json.Unmarshal(raw, &at); err != nil {
					a.t.Fatal(err)
				}
			}
		case err := <-ended:
			ended <- nil
			a.t.Fatalf("%s run ended: %v", name, err)
		case <-late:
			a.t.Fatalf("%s run is not ready", name)
		}
	}
	// Only the edge's address needs to be set; the commands discover the other servers themselves.
	a.env = append(a.env, strings.ToUpper(name)+"_EDGE="+at.GRPC)
	a.game = &game{t: a.t, dir: a.dir, names: map[string]string{"localhost:11370": at.HTTP}, env: a.env}
	return "ready http=" + at.HTTP, 0
}

// develop starts "make dev", and returns its output up to the ready line.
func (a *apprentice) develop() string {
	a.t.Helper()
	// The page must find the edge at the same address after each restart.
	free := must(net.Listen("tcp", "127.0.0.1:0"))
	at := free.Addr().String()
	cmd := exec.Command("make", "dev")
	cmd.Dir, cmd.Env = a.dir, append(slices.Clone(a.env), "RKCY_EDGE_HTTP="+at, "RKCY_EDGE_GRPC=127.0.0.1:0")
	a.dev = childproc.Follow(a.t, cmd)
	out := a.dev.Await("built build/")
	_ = free.Close()
	a.game = &game{t: a.t, dir: a.dir, names: map[string]string{"localhost:11370": at}, env: a.env}
	return out + a.dev.Await(readyText)
}

// pageLink returns the link that the ready line has for the page.
func (a *apprentice) pageLink() string {
	key := must(os.ReadFile(filepath.Join(a.dir, "."+filepath.Base(a.dir), "dev.key")))
	return devtoken.Link("http://"+a.game.names["localhost:11370"], strings.TrimSpace(string(key)))
}

const readyText = "ready http="

// saved waits until "make dev" has dealt with a changed file. The project need not compile after each single change.
func (a *apprentice) saved(f Fence) {
	a.t.Helper()
	if a.dev == nil || strings.HasSuffix(f.Path, "_test.go") || strings.HasPrefix(f.Path, "web/") { // these cause no restart
		return
	}
	out := a.dev.Await(readyText, "is still running", "waiting for a change")
	if strings.Contains(out, "the page was not built") || strings.Contains(out, "error TS") {
		a.t.Errorf("%v: %s", f, out)
	}
}

// write creates a project file with the contents of a code block.
func (a *apprentice) write(f Fence) {
	a.t.Helper()
	path := filepath.Join(a.dir, f.Path)
	if _, err := os.Stat(path); err == nil {
		a.t.Errorf("%v: %s already exists", f, f.Path)
	}
	if err := os.WriteFile(path, []byte(strings.Join(f.Text, "\n")+"\n"), 0o600); err != nil {
		a.t.Fatal(err)
	}
	a.saved(f)
}

// patch applies a diff block to a project file.
func (a *apprentice) patch(f Fence) {
	a.t.Helper()
	path := filepath.Join(a.dir, f.Path)
	raw, err := os.ReadFile(path)
	if err != nil {
		a.t.Fatalf("%v: %v", f, err)
	}
	after, err := Patched(string(raw), f.Text)
	if err != nil {
		a.t.Fatalf("%v: %s: %v", f, f.Path, err)
	}
	if after == string(raw) { // the block only shows an excerpt
		return
	}
	if err := os.WriteFile(path, []byte(after), 0o600); err != nil {
		a.t.Fatal(err)
	}
	a.saved(f)
}

func withoutEmptyLines(s string) string {
	lines := slices.DeleteFunc(strings.Split(s, "\n"), func(l string) bool { return strings.TrimSpace(l) == "" })
	return strings.Join(lines, "\n")
}

// The tutorial works from the first command to the last.
func TestTutorial(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a project many times; left out with -short")
	}
	const page = "docs/tutorial.md"
	childproc.Need(t, "npm")
	a := newApprentice(t)
	var b browser.Tab
	// On a busy machine, the tutorial takes longer than one browser may live.
	load := func() {
		b = browser.Tab{T: t, Ctx: browser.New(t, "WebSocket", "Failed to load resource")} // restarts and refused requests
		b.Check(chromedp.Do(b.Ctx, chromedp.Navigate(a.pageLink())))
	}
	ids, n := map[string]string{}, 0
	checks := 0
	for _, f := range Fences(t, page) {
		switch f.Language {
		case "console":
			n += Console(t, f, ids, func(command string) (string, int) {
				out, code := a.shell(command)
				if command == "make dev" {
					load()
				}
				if strings.HasPrefix(command, "kill -9") && code == 0 {
					a.dev.Await("the program was killed")
					a.dev.Await(readyText)
				}
				return withoutEmptyLines(out), code
			})
		case "go":
			a.write(f)
		case "diff":
			a.patch(f)
		case "text":
			b.Await("#accounts", strings.Join(f.Text, " "))
			// Neither an edit of the page nor a restart of the program reloads it.
			if count := b.Eval(`String(window.checks = (window.checks ?? 0) + 1)`); count != fmt.Sprint(checks+1) {
				t.Errorf("%v: the page has been reloaded", f)
			}
			checks++
		default:
			t.Errorf("%v: unsupported block language %q", f, f.Language)
		}
		if t.Failed() {
			t.FailNow() // later steps depend on this one
		}
	}
	if n < 25 {
		t.Errorf("ran only %d commands", n)
	}
	// The forms work too.
	load()
	b.Await("#accounts", "alice 40")
	b.Check(chromedp.Do(b.Ctx, chromedp.Click("#transfer button")))
	b.Await("#accounts", "alice 30")
	b.Await("#transfer output", "Done")
	b.Check(chromedp.Do(b.Ctx, chromedp.Click("#create button")))
	b.Await("#create output", "exists")
	checkWidths(b)
}

func TestPatched(t *testing.T) {
	const text = "a\nb\nc\n"
	if got, err := Patched(text, []string{" b", "+x", "@@", "-a", "+y"}); err != nil || got != "y\nb\nx\nc\n" {
		t.Errorf("%q, %v", got, err)
	}
	for _, wrong := range [][]string{{" d", "+x"}, {" b", " a"}, {"-bb"}} {
		if got, err := Patched(text, wrong); err == nil {
			t.Errorf("%q gave %q", wrong, got)
		}
	}
	if got, err := Patched("a\na\n", []string{"-a"}); err == nil {
		t.Errorf("ambiguous hunk was applied: %q", got)
	}
}

package guide

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
)

// game is a running example, such as "rpg run --embedded", and a shell for commands against it.
type game struct {
	t     *testing.T
	dir   string            // working directory for commands; contains build/bin/rpg and examples
	names map[string]string // maps the addresses in the docs to the real ones
	env   []string
}

// run starts an example's binary on free ports, in a directory laid out as the README expects.
func run(t *testing.T, example string, env ...string) *game {
	t.Helper()
	return runWith(t, example, []string{"run", "--embedded"}, env)
}

// runWith is like run, with other arguments for the binary.
func runWith(t *testing.T, example string, args, env []string) *game {
	t.Helper()
	dir := t.TempDir()
	// PostgreSQL runs as another user, which needs to traverse this directory.
	if err := os.Chmod(filepath.Dir(dir), 0o711); err != nil {
		t.Fatal(err)
	}
	program := filepath.Join(dir, "build", "bin", example)
	if err := errors.Join(os.MkdirAll(filepath.Dir(program), 0o700), os.Symlink(childproc.Build(t, "examples/"+example), program),
		os.Symlink(childproc.Build(t, "cmd/rkcy"), filepath.Join(filepath.Dir(program), "rkcy")),
		os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module example.com/shop\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	examples, err := filepath.Abs(filepath.Join(root, "examples"))
	if err == nil {
		err = os.Symlink(examples, filepath.Join(dir, "examples"))
	}
	if err != nil {
		t.Fatal(err)
	}
	at := serve(t, dir, env, append([]string{program}, args...)...)
	return &game{t: t, dir: dir, names: map[string]string{"localhost:11370": at.HTTP}, env: append(os.Environ(),
		strings.ToUpper(example)+"_EDGE="+at.GRPC, "RKCY_KAFKA_BOOTSTRAP="+at.Kafka, "RKCY_POSTGRES_DSN="+at.Postgres,
		"PATH="+filepath.Dir(program)+string(filepath.ListSeparator)+os.Getenv("PATH"))}
}

// serve starts a "run" command in dir, waits until it is ready, and interrupts it when the test ends.
func serve(t *testing.T, dir string, env []string, command ...string) (at struct{ HTTP, GRPC, Kafka, Postgres string }) {
	t.Helper()
	ready := filepath.Join(t.TempDir(), "ready.json")
	cmd := exec.Command(command[0], append(command[1:],
		"--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0", "--ready-file", ready)...)
	cmd.Dir = dir
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), env...), t.Output(), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	t.Cleanup(func() {
		if err := cmd.Process.Signal(syscall.SIGINT); err != nil && !errors.Is(err, os.ErrProcessDone) {
			t.Error(err)
		}
		select {
		case err := <-ended:
			if err != nil {
				t.Errorf("rpg run: %v", err)
			}
		case <-time.After(time.Minute):
			_ = cmd.Process.Kill()
			t.Error("rpg run did not exit")
		}
	})
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for late := time.After(2 * time.Minute); at.Kafka == ""; {
		select {
		case <-tick.C:
			if raw, err := os.ReadFile(ready); err == nil {
				if err := json.Unmarshal(raw, &at); err != nil {
					t.Fatal(err)
				}
			}
		case err := <-ended:
			ended <- nil
			t.Fatalf("rpg run ended: %v", err)
		case <-late:
			t.Fatal("rpg run is not ready")
		}
	}
	return at
}

// shopDatabase creates the tables that docs/guide/import.md imports.
func shopDatabase(t *testing.T) (dsn string) {
	t.Helper()
	tables, err := os.ReadFile(filepath.Join(root, "internal", "tool", "importer", "testdata", "shop.sql"))
	if err != nil {
		t.Fatal(err)
	}
	dsn = platformtest.Database(t)
	db, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := db.Exec(t.Context(), string(tables)); err != nil {
		t.Fatal(err)
	}
	if err := db.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil { // as "db migrate"
		t.Fatal(err)
	}
	return dsn
}

// shell runs a command and returns its output and exit code.
func (g *game) shell(command string) (string, int) {
	g.t.Helper()
	for name, real := range g.names {
		command = strings.ReplaceAll(command, name, real)
	}
	if url, ok := strings.CutPrefix(command, "curl -s "); ok && !strings.HasPrefix(url, "-") { // curl may not be installed
		return g.get(strings.Trim(url, "'\"")), 0
	}
	ctx, cancel := context.WithTimeout(g.t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", command)
	cmd.Dir, cmd.Env = g.dir, g.env
	out, err := cmd.CombinedOutput()
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		g.t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

func (g *game) get(url string) string {
	g.t.Helper()
	r, err := http.NewRequestWithContext(g.t.Context(), http.MethodGet, "http://"+url, nil)
	if err != nil {
		g.t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		g.t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		g.t.Fatal(err)
	}
	return string(raw)
}

// The commands in the shop's README work, with its fake payment provider.
func TestShop(t *testing.T) {
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip(err)
	}
	partners := httptest.NewServer(&partner.Fake{})
	defer partners.Close()
	g := run(t, "shop", "SHOP_PARTNERS="+partners.URL)
	g.names["localhost:11380"] = partners.URL
	n, ids := 0, map[string]string{}
	for _, f := range Fences(t, "examples/shop/README.md") {
		if f.Language == "console" {
			n += Console(t, f, ids, g.shell)
		}
	}
	if n < 10 {
		t.Errorf("ran only %d commands", n)
	}
}

// The commands in the exchange's README work.
func TestExchange(t *testing.T) {
	g, n := run(t, "exchange"), 0
	for _, f := range Fences(t, "examples/exchange/README.md") {
		if f.Language == "console" {
			n += Console(t, f, map[string]string{}, g.shell)
		}
	}
	if n < 7 {
		t.Errorf("ran only %d commands", n)
	}
}

// The console blocks produce the output that they show. The README runs first, because the guides
// use the instances that it creates.
func TestConsole(t *testing.T) {
	g := run(t, "rpg")
	g.names["postgres://shop@127.0.0.1/shop"] = "'" + shopDatabase(t) + "'"
	n := 0
	for _, page := range append(pages(t), "examples/rpg/README.md") {
		if page == "docs/guide/releases.md" { // TestDrillRelease in test/releases runs it
			continue
		}
		if isTicketPage(page) { // TestTickets runs it
			continue
		}
		ids := map[string]string{}
		for _, f := range Fences(t, page) {
			if startsLogRouting(f) {
				break
			}
			if f.Language == "console" {
				n += Console(t, f, ids, g.shell)
			}
		}
	}
	if n < 20 {
		t.Errorf("ran only %d commands", n)
	}
	ids := map[string]string{}
	const one, two = "01a21087-63e2-78b8-ae7b-ab96c9fa1e37", "01a210d3-315d-72fd-97d6-f1c1a6bb905b"
	if !answers([]string{"id: " + one, "name: …"}, "id: "+two+"\nname: x\n", ids) || ids[one] != two ||
		answers([]string{"id: " + one}, "id: "+one, ids) || answers([]string{"name: a"}, "name: b", ids) {
		t.Error("answers misjudges a known output")
	}
}

// startsLogRouting reports whether a block starts the platform on which the rest of its page runs.
func startsLogRouting(f Fence) bool {
	return f.Language == "sh" && strings.Contains(strings.Join(f.Text, "\n"), "--set routing=log")
}

// The rpg's README shows a transaction moving between processors that each serve one Concern.
func TestConsoleWithLogRouting(t *testing.T) {
	blocks := Fences(t, "examples/rpg/README.md")
	i := slices.IndexFunc(blocks, startsLogRouting)
	if i < 0 {
		t.Fatal("no block starts the platform")
	}
	g := runWith(t, "rpg", strings.Fields(blocks[i].Text[0])[1:], nil)
	for _, line := range blocks[i].Text[1:] {
		serve(t, g.dir, nil, strings.Fields(line)...)
	}
	n, ids := 0, map[string]string{}
	for _, f := range blocks[i+1:] {
		n += Console(t, f, ids, g.shell)
	}
	if n < 3 {
		t.Errorf("ran only %d commands", n)
	}
}

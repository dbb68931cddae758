package scaffold

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
)

// devSession is a running "make dev".
type devSession struct {
	*childproc.Output
	t   *testing.T
	dir string
	at  cli.Addresses
}

// startDev runs "make dev" on free ports, in a project named ledger.
func startDev(t *testing.T, dir string, env ...string) *devSession {
	t.Helper()
	cmd := exec.Command("make", "dev")
	cmd.Dir = dir
	cmd.Env = slices.Concat(os.Environ(), env, []string{goFlags(), "RKCY_EDGE_HTTP=127.0.0.1:0", "RKCY_EDGE_GRPC=127.0.0.1:0"})
	return &devSession{Output: childproc.Follow(t, cmd), t: t, dir: dir}
}

// awaitReady waits for the next program, and reads its addresses.
func (s *devSession) awaitReady() {
	s.t.Helper()
	if out := s.Await("ready http=", "waiting for a change", "is still running"); !strings.Contains(out, "ready http=") {
		s.t.Fatal("the program did not start")
	}
	raw, err := os.ReadFile(filepath.Join(s.dir, ".ledger", "servers.json"))
	if err != nil || json.Unmarshal(raw, &s.at) != nil {
		s.t.Fatalf("the addresses are %s, %v", raw, err)
	}
}

func (s *devSession) edit(file, from, to string) {
	s.t.Helper()
	text, err := os.ReadFile(filepath.Join(s.dir, file))
	if err != nil || !strings.Contains(string(text), from) {
		s.t.Fatalf("%s lacks %q: %v\n%s", file, from, err, text)
	}
	if err := os.WriteFile(filepath.Join(s.dir, file), []byte(strings.Replace(string(text), from, to, 1)), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// post sends a request, whose response must contain want.
func (s *devSession) post(path, body, want string) {
	s.t.Helper()
	s.send(http.MethodPost, path, body, want)
}

func (s *devSession) send(method, path, body, want string) {
	s.t.Helper()
	request, err := http.NewRequestWithContext(s.t.Context(), method, "http://"+s.at.HTTP+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("X-Api-Key", s.at.APIKey)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		s.t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	if got, err := io.ReadAll(response.Body); err != nil || !strings.Contains(string(got), want) {
		s.t.Fatalf("%s: the response is %.500s, %v; want %s", path, got, err, want)
	}
}

func TestDev(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a project several times")
	}
	dir := filepath.Join(traversableDir(t), "ledger")
	if err := execute(t, []string{"new", "ledger"}, []string{"--module", "example.com/ledger", "--dir", dir}); err != nil {
		t.Fatal(err)
	}
	// Everything but the page works without a usable Node.js.
	bin := t.TempDir()
	if err := os.Symlink(childproc.Need(t, "false"), filepath.Join(bin, "node")); err != nil {
		t.Fatal(err)
	}
	s := startDev(t, dir, "PATH="+bin+":"+os.Getenv("PATH"))
	s.Await("skipped the page")
	s.awaitReady()
	first := s.at
	s.post("/v1/accounts", `{"id":"alice","balance":100}`, "alice")
	s.post("/v1/accounts", `{"id":"bob"}`, "bob")
	transfer := func(want string) {
		t.Helper()
		s.post("/v1/transfers", `{"from":"alice","to":"bob","amount":1000}`, want)
	}
	transfer("alice has 100")

	// A failed build leaves the program running.
	s.edit("account.go", `"account %s has`, `broken "no funds: account %s has`)
	s.Await("the previous program is still running")
	transfer("alice has 100")

	s.edit("account.go", `broken "`, `"`)
	s.Await("built build/ledger")
	built := time.Now()
	s.awaitReady()
	transfer("no funds")
	t.Logf("the change was served %v after the build", time.Since(built))
	if s.at.Kafka != first.Kafka || s.at.Postgres != first.Postgres {
		t.Errorf("the servers were restarted: %+v, then %+v", first, s.at)
	}

	// A new embedded file is served.
	s.send(http.MethodGet, "/", "", "needs Node.js")
	if err := os.WriteFile(filepath.Join(dir, "web/dist/prices.json"), []byte("[42]"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.awaitReady()
	s.send(http.MethodGet, "/prices.json", "", "[42]")

	// A new field gets its column.
	const proto = "proto/ledger/v1/app.proto"
	s.edit(proto, "int64 balance = 2;", "int64 balance = 2; string note = 3;")
	s.Await("00002_dev.sql")
	s.awaitReady()
	s.post("/v1/accounts", `{"id":"carol","note":"new"}`, "new")

	// A renamed field needs a decision, and the program is replaced only after it.
	s.edit(proto, "string note = 3;", "string memo = 3;")
	s.Await("00003_dev.sql is an unfinished draft")
	s.Await("the previous program is still running")
	transfer("no funds")
	rename := "-- +goose Up\nALTER TABLE account RENAME note TO memo;\n"
	if err := os.WriteFile(filepath.Join(s.dir, "db/migrations/00003_dev.sql"), []byte(rename), 0o600); err != nil {
		t.Fatal(err)
	}
	if out := s.Await("the tables and the platform are up to date"); !strings.Contains(out, "built build/ledger") {
		t.Error("the program was not built again, so its other commands lack the corrected migration")
	}
	s.awaitReady()
	s.post("/v1/accounts", `{"id":"dave","memo":"renamed"}`, "renamed")
	if got := inProject(t, s.dir, nil, "build/ledger", "db", "sql",
		"SELECT memo FROM account WHERE id = 'carol'"); !strings.Contains(got, "new") {
		t.Errorf("the row has %s", got)
	}

	// Another branch lacks an applied migration. Its draft must not reuse that number.
	third := filepath.Join(s.dir, "db/migrations/00003_dev.sql")
	if err := os.Remove(third); err != nil {
		t.Fatal(err)
	}
	s.edit(proto, "string memo = 3;", "string memo = 3; string color = 4;")
	s.Await("the database and the migration files differ")
	s.Await("stop this command and delete .ledger")
	s.Await("the previous program is still running")
	if _, err := os.Stat(third); err == nil {
		t.Error("a draft has the number of an applied migration")
	}

	s.Interrupt()
	if err := syscall.Kill(s.at.PID, 0); err == nil {
		t.Error("the program is still running")
	}
	for _, file := range []string{"servers.json", "postgres/data/postmaster.pid"} { // removed by a clean shutdown
		if _, err := os.Stat(filepath.Join(s.dir, ".ledger", file)); err == nil {
			t.Errorf("%s was left behind", file)
		}
	}
}

// The comments in an empty project make a working application.
func TestDevWithEmptyProject(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a project several times")
	}
	childproc.Need(t, "npm")
	dir := filepath.Join(traversableDir(t), "ledger")
	if err := execute(t, []string{"new", "ledger"}, []string{"--empty", "--dir", dir}); err != nil {
		t.Fatal(err)
	}
	s := startDev(t, dir)
	if out := s.Await("waiting for a change"); !strings.Contains(out, "no Concern yet") || strings.Contains(out, "not built") {
		t.Fatal("the project must build, and say what it lacks")
	}
	s.Interrupt()
	s.edit("proto/ledger/v1/app.proto", "/*", "")
	s.edit("proto/ledger/v1/app.proto", "*/", "")
	for file, starts := range map[string][]string{
		"main.go": {"ledgerv1", "Concerns", "Services"}, "web/src/Home.tsx": {"import", "import", "const", "return"},
	} {
		for _, start := range starts {
			s.edit(file, "// "+start, start)
		}
	}
	s = startDev(t, dir)
	s.awaitReady()
	s.post("/v1/things", `{"id":"first"}`, "first")
	s.send(http.MethodGet, "/", "", "/@vite/client")

	// Vite serves a change without a restart, and the page's queries are checked against the types.
	s.edit("web/src/Home.tsx", "limit: 50", `orderBy: "colour"`)
	if out := s.Await("colour"); strings.Contains(out, "building") {
		t.Error("a change to the page caused a build")
	}
	s.send(http.MethodGet, "/src/Home.tsx", "", "colour")
}

package cli

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/cli/datadir"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A command uses the servers of the embedded run in its directory, unless other servers are
// specified or the run has stopped. A second embedded run starts separate servers.
func TestCommandsUseEmbeddedRunInDirectory(t *testing.T) {
	const own, named = "127.0.0.1:1", "127.0.0.1:2"
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv(platformfile.EnvKafkaBootstrap, "")
	t.Setenv(platformfile.EnvPostgresDSN, "")
	a := node.Application{
		Name: "game", PlatformFile: []byte("name: game\nconcerns: [{name: player}, {name: character}]\n" +
			"kafka: {bootstrap: 127.0.0.1:3}\nstorage: {targets: [{name: main, dsn: \"postgres://x@127.0.0.1:4/y\"}]}\n"),
	}
	file := filepath.Join(dir, "platform.yaml")
	if err := os.WriteFile(file, a.PlatformFile, 0o600); err != nil {
		t.Fatal(err)
	}
	want := func(broker string, f fileFlags) {
		t.Helper()
		cfg, err := f.load(a)
		primary := cfg.Primary()
		if err != nil || cfg.GetKafka().GetBootstrap() != broker || (broker == own) != strings.Contains(primary.GetDsn(), "127.0.0.1:5") {
			t.Errorf("%+v: %s, %s, %v; want the broker at %s", f, cfg.GetKafka().GetBootstrap(), primary.GetDsn(), err, broker)
		}
	}
	want("127.0.0.1:3", fileFlags{})
	run := filepath.Join(dir, ".game")
	if err := os.Mkdir(run, 0o700); err != nil {
		t.Fatal(err)
	}
	lock, err := os.Create(filepath.Join(run, "lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := os.WriteFile(filepath.Join(run, "servers.json"),
		[]byte(`{"kafka":"`+own+`","postgres":"postgres://rkcy@127.0.0.1:5/rkcy"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	want("127.0.0.1:3", fileFlags{}) // the lock is not held, so the run counts as killed and its servers are ignored
	if err := os.Mkdir(filepath.Join(run, datadir.DatabaseDir), 0o700); err != nil {
		t.Fatal(err)
	}
	if hint := brokersHint("game", nil); !strings.Contains(hint, "Start it again with: game run --embedded") {
		t.Errorf("hint for a stopped run: %s", hint)
	}
	if text := brokersHint("game", embeddedError{&kafka.UnreachableError{Err: context.DeadlineExceeded}}); !strings.Contains(
		text, "The embedded broker did not respond") {
		t.Errorf("the embedded run itself failed with %q", text)
	}
	if hint := brokersHint("shop", nil); !strings.Contains(hint, "the directory where you started it, which contains .shop") {
		t.Errorf("hint for a directory without a run: %s", hint)
	}
	if at, err := localEdge("game"); at != "" || err != nil {
		t.Errorf("the edge of a run that was killed: %q, %v", at, err)
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	want(own, fileFlags{})
	if at, err := localEdge("game"); at != "" || txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("the edge of a run that starts: %q, %v", at, err)
	}
	if err := writeReady(filepath.Join(run, serversFile),
		Addresses{Kafka: own, Postgres: "postgres://rkcy@127.0.0.1:5/rkcy", GRPC: "127.0.0.1:6"}); err != nil {
		t.Fatal(err)
	}
	if at, err := localEdge("game"); at != "127.0.0.1:6" || err != nil {
		t.Errorf("the edge of a run: %q, %v", at, err)
	}
	want(own, fileFlags{})
	want(named, fileFlags{set: []string{"kafka.bootstrap=" + named}})
	if cfg, err := (&fileFlags{}).loadExplicit(a); err != nil || cfg.GetKafka().GetBootstrap() != "127.0.0.1:3" {
		t.Errorf("another embedded run: %s, %v", cfg.GetKafka().GetBootstrap(), err)
	}
	want("127.0.0.1:3", fileFlags{file: file})
	want("127.0.0.1:3", fileFlags{set: []string{"storage.targets.main.dsn=postgres://x@127.0.0.1:7/y"}})
	want(own, fileFlags{set: []string{"edge.admin_api=true"}})
	t.Setenv(platformfile.EnvKafkaBootstrap, named)
	want(named, fileFlags{})
	if at, err := localEdge("game"); at != "" || err != nil {
		t.Errorf("with external servers: %q, %v", at, err)
	}
}

func TestWithoutEmbeddedServers(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	_, err := startEmbedded(t.Context(), node.Application{Name: "game"}, runFlags{dataDir: dir}, nil, nil)
	if program.ExitCode(err) != 2 || !strings.Contains(err.Error(), "Embedded: embedded.Servers{}") {
		t.Errorf("the error has no remedy: %v", err)
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("the data directory was made")
	}
}

// A data directory belongs either to an embedded database or to one of the user's, and commands find a run on the
// latter even if the environment names that database.
func TestEmbeddedRunRecordsUsersDatabase(t *testing.T) {
	const dsn = "postgres://shop:secret@127.0.0.1:1/shop"
	t.Chdir(t.TempDir())
	t.Setenv(platformfile.EnvKafkaBootstrap, "")
	t.Setenv(platformfile.EnvPostgresDSN, dsn)
	app := node.Application{Name: "game", Embedded: brokerOnly{}}
	for _, named := range []string{dsn, ""} {
		var out strings.Builder
		e, err := startEmbedded(t.Context(), app, runFlags{dataDir: ".game", file: fileFlags{postgres: named}}, nil, &out)
		if err != nil {
			t.Fatal(err)
		}
		if at, ok := LocalRun("game"); !ok || at.Postgres != dsn || strings.Contains(out.String(), "secret") {
			t.Errorf("with the database %q, the run is %+v, and printed %q", named, at, out.String())
		}
		if err := e.stop(); err != nil {
			t.Fatal(err)
		}
	}
	if _, ok := stoppedRunDir("game"); !ok {
		t.Error("the stopped run is not found")
	}
	if err := os.MkdirAll(filepath.Join("other", datadir.DatabaseDir), 0o700); err != nil {
		t.Fatal(err)
	}
	_, err := startEmbedded(t.Context(), app, runFlags{dataDir: "other", file: fileFlags{postgres: dsn}}, nil, nil)
	if program.ExitCode(err) != 2 || !strings.Contains(err.Error(), "belongs to an embedded database") {
		t.Errorf("with the data of an embedded database: %v", err)
	}
}

// brokerOnly pretends to start a broker, and panics if it is asked for a database.
type brokerOnly struct{ platform.Servers }

func (brokerOnly) StartBroker(context.Context, string, string, *slog.Logger) (string, func() error, error) {
	return "127.0.0.1:1", func() error { return nil }, nil
}

func TestEmbeddedRunDevelopsOnlyIfPrivateAndOpen(t *testing.T) {
	for edge, want := range map[string]bool{
		"{}": true, "{http: \"0.0.0.0:80\"}": false, "{grpc: \":81\"}": false, "{auth: {keys: keys.txt}}": false,
	} {
		cfg, err := platformfile.Parse([]byte("name: game\nconcerns: [{name: player}]\nedge: "+edge), "file")
		if err != nil {
			t.Fatal(err)
		}
		f := runFlags{embedded: true, dataDir: ".game"}
		f.develop(&cfg, f.dataDir)
		if dir := f.developmentDir(); (dir != "") != want {
			t.Errorf("with the edge %s, services get the development directory %q", edge, dir)
		}
		if (f.devKey != "") != want || cfg.GetEdge().GetAdminApi() != want {
			t.Errorf("with the edge %s, the key is %q, and admin_api is %v", edge, f.devKey, cfg.GetEdge().GetAdminApi())
		}
		if args := childArgs(roleProcess, serveConfig{cfg: cfg, flags: f}); slices.Contains(args, "--dev-key") != want {
			t.Errorf("with the edge %s, a processor's process gets %v", edge, args)
		}
	}
}

// The embedded run may be production, with authentication that the platform file of the joining process lacks.
func TestJoiningProcessDevelopsOnlyIfLocalRunDoes(t *testing.T) {
	const dsn = "postgres://game@127.0.0.1:1/game"
	t.Chdir(t.TempDir())
	t.Setenv(platformfile.EnvKafkaBootstrap, "")
	t.Setenv(platformfile.EnvPostgresDSN, "")
	app := node.Application{Name: "game", Embedded: brokerOnly{}}
	for _, key := range []string{"", filepath.Join(".game", devKeyFile)} {
		cfg, err := platformfile.Parse([]byte("name: game\nconcerns: [{name: player}]\nedge: {}"), "file")
		if err != nil {
			t.Fatal(err)
		}
		e, err := startEmbedded(t.Context(), app, runFlags{dataDir: ".game", devKey: key, file: fileFlags{postgres: dsn}}, nil, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		var joining runFlags
		joining.developWithLocalRun(app, &cfg)
		if joining.devKey != key {
			t.Errorf("the run has the development key %q, and a process that joins it has %q", key, joining.devKey)
		}
		if err := e.stop(); err != nil {
			t.Fatal(err)
		}
	}
}

// The tutorial, also that of 0.1.0, kills the program with the second word of this line.
func TestReadyFileHasNoCommaAfterThePID(t *testing.T) {
	file := filepath.Join(t.TempDir(), serversFile)
	if err := writeReady(file, Addresses{Portal: "a", PortalGRPC: "b", Metrics: "c", APIKey: "d", PID: 42}); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), "\"pid\": 42\n") {
		t.Errorf("the file has %s (%v)", text, err)
	}
}

func TestPageServerIsNotAskedForTheDataDirectory(t *testing.T) {
	vite := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer vite.Close()
	frontend := devFrontend(vite.Listener.Addr().String(), ".game")
	for path, want := range map[string]int{
		"/src/App.tsx":                   http.StatusOK,
		"/@fs/game/.game/dev.key":        http.StatusNotFound,
		"/@fs/game/%2EGame/servers.json": http.StatusNotFound,
	} {
		response := httptest.NewRecorder()
		frontend.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil))
		if response.Code != want {
			t.Errorf("%s: status %d, want %d", path, response.Code, want)
		}
	}
}

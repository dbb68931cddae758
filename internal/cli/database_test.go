package cli_test

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// In the directory of a stopped embedded run, the db commands start its database temporarily.
func TestDBCommandsStartStoppedEmbeddedDatabase(t *testing.T) {
	dir := t.TempDir()
	// PostgreSQL runs as another user, who must be able to traverse the path.
	for at := dir; at != filepath.Clean(os.TempDir()) && at != "/"; at = filepath.Dir(at) {
		if err := os.Chmod(at, 0o711); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(dir)
	t.Setenv(platformfile.EnvKafkaBootstrap, "")
	t.Setenv(platformfile.EnvPostgresDSN, "")
	a := clumsyApp()
	a.PlatformFile = []byte("name: game\nconcerns: [{name: player}, {name: character}]\n" +
		"kafka: {bootstrap: 127.0.0.1:1}\nstorage: {targets: [{name: main, dsn: \"postgres://x@127.0.0.1:1/y\"}]}\n")
	run := func(code int, words []string, args ...string) {
		t.Helper()
		var out bytes.Buffer
		root := cli.New(a)
		root.SetArgs(append([]string{"db"}, args...))
		root.SetOut(&out)
		root.SetErr(&out)
		err := root.ExecuteContext(t.Context())
		if err != nil {
			out.WriteString(err.Error())
		}
		if got := program.ExitCode(err); got != code {
			t.Errorf("%v: exit code %d, want %d\n%s", args, got, code, out.String())
		}
		for _, w := range words {
			if !strings.Contains(out.String(), w) {
				t.Errorf("%v: the output lacks %q:\n%s", args, w, out.String())
			}
		}
	}
	if err := os.MkdirAll(filepath.Join("."+a.Name, "postgres"), 0o755); err != nil {
		t.Fatal(err)
	}
	// Add a field that has no migration yet.
	all := a.Migrations
	a.Migrations = fstest.MapFS{}
	run(3, []string{
		"using the database of the embedded run in", "table player of player is missing",
		`"db draft" to generate the missing migration`,
	}, "migrate")
	run(0, []string{"CREATE TABLE player"}, "draft")
	a.Migrations = all
	run(0, []string{"up to date"}, "migrate")
	run(0, []string{"the schema is up to date"}, "draft")
	run(0, []string{"the schema is up to date"}, "migrate", "--check")
	run(0, []string{"n  note\n0  NULL\n"}, "sql", "SELECT count(*) AS n, NULL AS note FROM player")
	run(0, []string{"one  two\n1    2\n", "three\na\\nb\n"}, "sql", "SELECT 1 AS one,\n 2 AS two;\nSELECT 'a\nb' AS three")
	run(3, []string{"read-only"}, "sql", "DELETE FROM player")
	run(3, []string{"DELETE of table player is reserved for the Concern player", `"instance delete"`},
		"sql", "--write", "DELETE FROM player")
	run(0, []string{"DELETE 0"}, "sql", "--write", "SET LOCAL rkcy.writer = 'on'; DELETE FROM player")
	run(4, []string{"may have been committed"}, "sql", "--write", "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)")
	run(3, []string{"nonsense"}, "sql", "SELECT nonsense;\nSELECT 1 AS later;")
}

// Whatever keeps "db migrate" from being done also keeps the other commands from saying that the schema is up to date.
func TestCommandsAgreeOnSchema(t *testing.T) {
	t.Parallel()
	s, a := newServers(t), clumsyApp()
	s.want(t, 0, nil, "platform", "update")
	files := fstest.MapFS{}
	names, _ := fs.Glob(a.Migrations, "*.sql")
	for _, name := range names {
		data, _ := fs.ReadFile(a.Migrations, name)
		files[name] = &fstest.MapFile{Data: data}
	}
	a.Migrations = files
	add := func(name, sql string) { files[name] = &fstest.MapFile{Data: []byte("-- +goose Up\n" + sql + ";\n")} }
	run := func(ok bool, want string, commands ...string) {
		t.Helper()
		for _, command := range commands {
			var out bytes.Buffer
			root := cli.New(a)
			root.SetArgs(append(strings.Fields(command), "-f", s.file))
			root.SetOut(&out)
			root.SetErr(&out)
			if err := root.ExecuteContext(t.Context()); (err == nil) != ok || !strings.Contains(fmt.Sprint(&out, err), want) {
				t.Errorf("%s: got %v, want success %v and %q:\n%s", command, err, ok, want, &out)
			}
		}
	}
	run(true, "up to date", "db migrate", "db migrate --check", "db draft")

	add("00101_check.sql", "ALTER TABLE player ADD CHECK (id <> '')")
	run(false, `add check: {name: "player_id_check"`, "db migrate")
	add("00101_check.sql", "COMMENT ON TABLE player IS 'checked'")
	run(false, "00101_check.sql", "db migrate --check", "db draft", "status --deep")
	run(true, "up to date", "db migrate", "db migrate --check")

	add("00102_guard.sql", "ALTER TABLE player DISABLE TRIGGER USER")
	if _, err := pgmigrate.Up(t.Context(), s.postgres, files, nil); err != nil {
		t.Fatal(err)
	}
	run(false, "write guard is missing", "db migrate --check", "db draft", "status --deep")
	run(true, "up to date", "db migrate", "db migrate --check")

	// An index on text can reject a long value, but must keep nothing from running.
	add("00103_index.sql", "CREATE INDEX by_limits ON player (limits_id, username)")
	run(true, "size_limit", "db migrate", "db migrate --check")
	run(false, "size_limit", "status --deep") // it fails because no process is running
	run(true, "up to date", "db draft")

	add("00104_by_hand.sql", "ALTER TABLE player ADD level int; CREATE UNIQUE INDEX ON player (level)")
	run(true, "up to date", "db migrate", "db migrate --check", "db draft")

	a.Concerns[0].Mapping.Indexes = append(a.Concerns[0].Mapping.Indexes, "active, id")
	run(true, "warning: the SQL indexes differ", "db migrate", "db migrate --check")

	// An editor's lock is no migration that the program lacks.
	dir := t.TempDir()
	if err := os.Symlink("anna@host.1234", filepath.Join(dir, ".#00104_by_hand.sql")); err != nil {
		t.Fatal(err)
	}
	run(true, "00105_draft_indexes.sql", "db draft --dir "+dir)

	add("00101_check.sql", "ALTER TABLE player ADD CHECK (id <> 'x')")
	run(false, "are not those that were applied", "db migrate", "db migrate --check", "db draft", "status --deep")
}

func TestUnreachableDatabaseExitsAsUnavailable(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	for _, command := range []string{
		"db eject", "platform resume --rejected-rows", "db migrate --check", "db migrate", "instance erase player p1 --dry-run",
	} {
		args := append(strings.Fields(command), "--set", "storage.targets.main.dsn=postgres://x@127.0.0.1:1/y")
		if r := s.want(t, 4, []string{"127.0.0.1:1"}, args...); strings.Contains(r.err, "--force") {
			t.Errorf("%s suggests --force, which skips only the checks of the log: %s", command, r.err)
		}
	}
	// This server accepts connections but never responds, and the command gives up before the driver.
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	s.want(t, 4, nil, "platform", "resume", "--rejected-rows", "--timeout", "100ms",
		"--set", "storage.targets.main.dsn=postgres://x@"+silent.Addr().String()+"/y")
}

// A published Concern cannot be removed, so a run that fails to create the tables must publish nothing.
func TestRunPublishesNothingIfMigrationFails(t *testing.T) {
	t.Parallel()
	for message, migrations := range map[string]fstest.MapFS{
		`relation "product" does not exist`: {"00001_a.sql": {Data: []byte("-- +goose Up\nALTER TABLE product ADD n int;\n")}},
		"table player of player is missing": {},
	} {
		s, a := newServers(t), clumsyApp()
		a.Migrations = migrations
		root := cli.New(a)
		root.SetArgs([]string{"run", "--update", "-f", s.file, "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0"})
		root.SetOut(io.Discard)
		root.SetErr(io.Discard)
		if err := root.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), message) {
			t.Errorf("got %v, want an error that contains %q", err, message)
		}
		s.want(t, 3, []string{"platform update"}, "platform", "show")
	}
}

func TestRunMigratesNothingIfUpdateIsRejected(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	text, err := os.ReadFile(s.file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(s.file, bytes.ReplaceAll(text, []byte("partitions: 2"), []byte("partitions: 3")), 0o600); err != nil {
		t.Fatal(err)
	}
	s.want(t, 3, []string{"nothing was changed"}, "run", "--update", "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0")
	s.want(t, 0, []string{"applied 00001_applied_offset.sql"}, "db", "migrate")
}

// The rows that a processor has in memory, and the changes in the log, would undo the conversion.
func TestMigrationChangesValuesOnlyWhileNothingHasOlderOnes(t *testing.T) {
	t.Parallel()
	s, a := newServers(t), clumsyApp()
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 0, nil, "db", "migrate")
	files := fstest.MapFS{"00101_upper.sql": {
		Data: []byte("-- +goose Up\nALTER TABLE character ALTER fullname TYPE text USING upper(fullname);\n"),
	}}
	names, _ := fs.Glob(a.Migrations, "*.sql")
	for _, name := range names {
		data, _ := fs.ReadFile(a.Migrations, name)
		files[name] = &fstest.MapFile{Data: data}
	}
	a.Migrations = files
	migrate := func() error {
		root := cli.New(a)
		root.SetArgs([]string{"db", "migrate", "-f", s.file})
		root.SetOut(io.Discard)
		root.SetErr(io.Discard)
		return root.ExecuteContext(t.Context())
	}
	wantRefusal := func(want string) {
		t.Helper()
		if err := migrate(); err == nil || !strings.Contains(err.Error(), "rewrites table") || !strings.Contains(err.Error(), want) {
			t.Fatalf("got %v, want a refusal with %q", err, want)
		}
	}

	_, stopStorage := s.node(t, node.Roles{Storage: true})
	n, stop := s.node(t, node.Roles{Edge: true, Processor: true})
	c := anna(t, connect(t, n))
	stopStorage()
	_, err := c.CreateCharacter(t.Context(),
		&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: "c9", PlayerId: "p1", Fullname: "brock"}})
	if err != nil {
		t.Fatal(err)
	}
	wantRefusal("stop all processors")
	stop()
	wantRefusal("acknowledged changes")

	s.node(t, node.Roles{Storage: true})
	testkit.Eventually(t, "the database has caught up", func() error {
		err := migrate()
		if err != nil && !strings.Contains(err.Error(), "acknowledged changes") {
			t.Fatal(err)
		}
		return err
	})
	s.want(t, 0, []string{"BROCK"}, "db", "sql", "SELECT fullname FROM character")
}

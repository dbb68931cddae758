package cli_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// patience is the timeout for conditions that must eventually hold. It is not a performance limit.
const patience = testkit.Timeout

// servers are a broker and a database, and a platform file that names them.
type servers struct {
	kafka, postgres, file string
}

func newServers(t *testing.T) servers {
	t.Helper()
	s := servers{
		kafka: kafkatest.Broker(t), postgres: devpostgres.Test(t).NewDatabase(t),
		file: filepath.Join(t.TempDir(), "platform.yaml"),
	}
	text := fmt.Sprintf("name: %s\nkafka: {bootstrap: \"%s\"}\n"+
		"concerns: [{name: player, partitions: 2}, {name: character, partitions: 2}]\n"+
		"storage: {targets: [{name: main, dsn: \"%s\"}]}\n", kafkatest.Name(t, "cli"), s.kafka, s.postgres)
	if err := os.WriteFile(s.file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return s
}

// with returns s with a copy of its platform file that has further top-level settings.
func (s servers) with(t *testing.T, settings ...string) servers {
	t.Helper()
	return s.rewrite(t, "concerns:", strings.Join(settings, "\n")+"\nconcerns:")
}

// allActive is the setting with which every processor owns partitions. A second processor is otherwise a standby.
const allActive = "active_processors: all\nwithout_partition_key: [all]"

// game is a running process of the test application.
type game struct {
	t     *testing.T
	cmd   *exec.Cmd
	ready string
	at    cli.Addresses
	out   lockedBuffer
	done  chan struct{}
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

func command(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program, args...)
	cmd.Args[0] = "game" // TestMain selects the program by this name
	return cmd
}

// start runs the program until the test ends.
func start(t *testing.T, args ...string) *game {
	t.Helper()
	g := &game{t: t, ready: filepath.Join(t.TempDir(), "ready.json"), done: make(chan struct{})}
	g.cmd = command(t, append(args, "--ready-file", g.ready, "--log-level", "info")...)
	g.cmd.Stdout, g.cmd.Stderr = &g.out, &g.out
	if err := g.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { _ = g.cmd.Wait(); close(g.done) }()
	t.Cleanup(func() {
		if !g.ended() {
			g.stop()
		}
		if t.Failed() {
			t.Logf("%v:\n%s", g.cmd.Args, g.out.String())
		}
	})
	return g
}

func (g *game) ended() bool {
	select {
	case <-g.done:
		return true
	default:
		return false
	}
}

func (g *game) awaitReady() *game {
	g.t.Helper()
	testkit.Eventually(g.t, "a ready file", func() error {
		if g.ended() {
			g.t.Fatalf("it ended before it was ready: %v", g.cmd.ProcessState)
		}
		raw, err := os.ReadFile(g.ready)
		if err != nil {
			return err
		}
		return json.Unmarshal(raw, &g.at)
	})
	return g
}

// exit waits for the process and returns its exit code, or -1 if a signal killed it.
func (g *game) exit() int {
	g.t.Helper()
	select {
	case <-g.done:
	case <-time.After(patience):
		_ = g.cmd.Process.Kill()
		g.t.Fatal("it does not end")
	}
	return g.cmd.ProcessState.ExitCode()
}

func (g *game) stop() {
	g.t.Helper()
	_ = g.cmd.Process.Signal(os.Interrupt)
	if code := g.exit(); code != 0 {
		g.t.Errorf("%v: exit code %d, want 0", g.cmd.Args[1:], code)
	}
}

func (g *game) client() rpgv1.RpgServiceClient {
	g.t.Helper()
	conn, err := grpc.NewClient(g.at.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { _ = conn.Close() })
	return rpgv1.NewRpgServiceClient(conn)
}

// create creates a player and reads it back, which involves every role except storage.
func (g *game) create(name string) error {
	c := g.client()
	if _, err := audit.Call(g.t.Context(), c.CreatePlayer,
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: name, Username: name}}); err != nil {
		return err
	}
	_, err := c.ReadPlayer(g.t.Context(), &rpgv1.ReadPlayerRequest{Id: name})
	return err
}

var startedChild = regexp.MustCompile(`child started" role=([a-z]+) pid=([0-9]+)`)

// children returns the PIDs that each role has had, ending with the current one.
func (g *game) children() map[string][]int {
	out := map[string][]int{}
	for _, m := range startedChild.FindAllStringSubmatch(g.out.String(), -1) {
		pid, _ := strconv.Atoi(m[2])
		out[m[1]] = append(out[m[1]], pid)
	}
	return out
}

// alive reports whether a process is running. A zombie is not.
func alive(pid int) bool {
	if errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
		return false
	}
	if runtime.GOOS != "linux" { // there is no /proc, but the system collects orphans at once
		return true
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	_, after, _ := strings.Cut(string(stat), ") ")
	return !strings.HasPrefix(after, "Z")
}

// With --runner process, each role is a child process that is restarted if it is killed, and the
// children shut down in order.
func TestRunnerProcess(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	g := start(t, "run", "--runner", "process", "--update", "-f", s.file, "--set", "edge.http=127.0.0.1:0",
		"--set", "edge.grpc=127.0.0.1:0", "--portal", "127.0.0.1:0", "--session-timeout", "1s").awaitReady()
	if err := g.create("before"); err != nil {
		t.Fatal(err)
	}
	first := g.children()
	for _, role := range []string{"process", "storage", "edge", "portal", "admin"} {
		if len(first[role]) != 1 || !alive(first[role][0]) {
			t.Fatalf("the children are %v", first)
		}
	}
	for _, role := range []string{"process", "storage", "edge", "portal", "admin"} {
		if err := syscall.Kill(first[role][0], syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		testkit.Eventually(t, role+" is started again", func() error {
			if now := g.children()[role]; len(now) < 2 || !alive(now[len(now)-1]) {
				return fmt.Errorf("%v", now)
			}
			return nil
		})
		// The restarted edge listens on the same address, and data written before the kill is still
		// readable.
		tries := 0
		testkit.RetryOn(t, testkit.Outage, func() error { tries++; return g.create(fmt.Sprintf("%s%d", role, tries)) })
		if _, err := g.client().ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "before"}); err != nil {
			t.Error(err)
		}
	}
	// The portal also keeps its address after a restart.
	testkit.Eventually(t, "the portal serves again", func() error {
		res, err := http.Get("http://" + g.at.Portal + "/v1/portal")
		if err != nil {
			return err
		}
		defer func() { _ = res.Body.Close() }()
		if res.StatusCode != http.StatusOK {
			return errors.New(res.Status)
		}
		return nil
	})
	out := g.out.String()
	if strings.Contains(out, strings.TrimPrefix(s.postgres, "postgres://")) {
		t.Error("the output has the database's password")
	}
	if !regexp.MustCompile(`(?m)^ready http=127\.0\.0\.1:\d+ grpc=127\.0\.0\.1:\d+ kafka=.* postgres=postgres://`).MatchString(out) {
		t.Error("there is no line that begins with ready")
	}
	if !regexp.MustCompile(`(?m)^edge    \| ready role=edge http=`).MatchString(out) {
		t.Error("the edge's output lacks its role prefix")
	}
	all := g.children()
	g.stop()
	var order []string
	for _, m := range regexp.MustCompile(`child stopped" role=([a-z]+)`).FindAllStringSubmatch(g.out.String(), -1) {
		order = append(order, m[1])
	}
	if !slices.Equal(order, []string{"edge", "process", "storage", "admin", "portal"}) {
		t.Errorf("they ended in the order %q", order)
	}
	for role, pids := range all {
		for _, pid := range pids {
			if alive(pid) {
				t.Errorf("%s %d is still running", role, pid)
			}
		}
	}
}

// No child outlives its parent, even if the parent is killed.
func TestChildrenExitWithKilledRunner(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	g := start(t, "run", "--runner", "process", "--update", "-f", s.file, "--set", "edge.http=127.0.0.1:0",
		"--set", "edge.grpc=127.0.0.1:0").awaitReady()
	children := g.children()
	if len(children) != 5 {
		t.Fatalf("the children are %v", children)
	}
	if err := g.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-g.done
	for role, pids := range children {
		testkit.Eventually(t, role+" ends with its parent", func() error {
			if alive(pids[0]) {
				return fmt.Errorf("%d is alive", pids[0])
			}
			return nil
		})
	}
}

// A role that fails to start stops the parent, with the role's exit code and error.
func TestRunnerFailsIfRoleCannotStart(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	g := start(t, "run", "--runner", "process", "-f", s.file, "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0")
	if code := g.exit(); code != 3 {
		t.Errorf("exit code %d, want 3", code)
	}
	if !strings.Contains(g.out.String(), "platform update") || !strings.Contains(g.out.String(), "exited before it was ready") {
		t.Error("the output lacks the child's error")
	}
}

// Each role can run as a separate command, and several processes of a role share the work.
func TestRolesRunAsSeparateProcesses(t *testing.T) {
	t.Parallel()
	s := newServers(t).with(t, allActive)
	for _, args := range [][]string{{"platform", "update", "-f", s.file}, {"db", "migrate", "-f", s.file}} {
		if out, err := command(t, args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	start(t, "run", "--role", "storage", "-f", s.file, "--target", "main").awaitReady()
	admin := start(t, "run", "--role", "admin", "-f", s.file, "--metrics-listen", "127.0.0.1:0").awaitReady()
	for path, want := range map[string]int{
		"/healthz": http.StatusOK, "/readyz": http.StatusOK, "/metrics": http.StatusOK, "/": http.StatusNotFound,
	} {
		res, err := http.Get("http://" + admin.at.Metrics + path)
		if err != nil {
			t.Fatal(err)
		}
		_ = res.Body.Close()
		if res.StatusCode != want {
			t.Errorf("%s of the admin: %s", path, res.Status)
		}
	}
	start(t, "run", "--role", "process", "-f", s.file, "--concern", "player").awaitReady()
	one := start(t, "run", "--role", "process", "-f", s.file, "--session-timeout", "1s").awaitReady()
	two := start(t, "run", "--role", "process", "-f", s.file).awaitReady()
	e := start(t, "run", "--role", "edge", "-f", s.file, "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0").awaitReady()
	if e.at.HTTP == "" || e.at.Kafka != s.kafka || e.at.Postgres != "" || two.at.GRPC != "" || two.at.Postgres != s.postgres {
		t.Errorf("the addresses are %+v and %+v", e.at, two.at)
	}
	if err := e.create("a"); err != nil {
		t.Fatal(err)
	}
	if err := one.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-one.done
	tries := 0
	testkit.RetryOn(t, testkit.Outage, func() error { tries++; return e.create(fmt.Sprintf("b%d", tries)) })

	// A trade crosses the edge and the processors, and the storage worker writes its result.
	client := e.client()
	for _, id := range []string{"payer", "payee"} {
		c := &rpgv1.Character{Id: id, PlayerId: "a", Fullname: id, Currency: &rpgv1.Currency{Gold: 10}}
		ctx := metadata.AppendToOutgoingContext(t.Context(), "idempotency-key", id)
		testkit.RetryOn(t, testkit.Outage, func() error { // other partitions may still be moving
			_, err := client.CreateCharacter(ctx, &rpgv1.CreateCharacterRequest{Character: c})
			return err
		})
	}
	if _, err := audit.Call(t.Context(), client.Trade, &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: "payer", Currency: &rpgv1.Currency{Gold: 3}}, Rhs: &rpgv1.TradeSide{CharacterId: "payee"},
	}); err != nil {
		t.Fatal(err)
	}
	conn, err := pgx.Connect(t.Context(), s.postgres)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	testkit.Eventually(t, "the database has the trade", func() error {
		const query = `SELECT FROM character payer, character payee WHERE payer.id = 'payer' AND payee.id = 'payee'
			AND payer.currency ->> 'gold' = '7' AND payee.currency ->> 'gold' = '13'`
		return conn.QueryRow(t.Context(), query).Scan()
	})
	if line := e.out.String(); !strings.Contains(line, "ready role=edge http=127.0.0.1:") {
		t.Errorf("the edge says %q", line)
	}
}

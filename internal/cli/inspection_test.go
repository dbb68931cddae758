package cli_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// clumsy wraps the game's rules with a bug: funding 13 gold panics.
type clumsy struct{ logic.Character }

func (c clumsy) Fund(ctx concern.Context, to *rpgv1.Character, in *rpgv1.Funds) (*rpgv1.Character, error) {
	if in.GetCurrency().GetGold() == 13 {
		panic("thirteen")
	}
	if blocked, ok := blockedCharacters.Load(ctx.Key()); ok {
		<-blocked.(chan struct{})
	}
	return c.Character.Fund(ctx, to, in)
}

func clumsyApp() node.Application {
	a := app()
	a.Concerns[1] = rpgv1.NewCharacter(clumsy{})
	return a
}

// result is the exit code and the output of a command.
type result struct {
	code     int
	out, err string
}

// game runs a command in this process.
func (s servers) game(ctx context.Context, args ...string) result {
	var out, errOut bytes.Buffer
	root := cli.New(clumsyApp())
	root.SetArgs(args)
	root.SetOut(&out)
	root.SetErr(&errOut)
	err := root.ExecuteContext(ctx)
	r := result{code: program.ExitCode(err), out: out.String(), err: errOut.String()}
	if err != nil {
		r.err += err.Error()
	}
	return r
}

// want runs a command, and checks its exit code and that its output contains all the given words.
func (s servers) want(t *testing.T, code int, words []string, args ...string) result {
	t.Helper()
	r := s.game(t.Context(), append(args, "-f", s.file)...)
	failed := t.Failed()
	if r.code != code {
		t.Errorf("%v: exit code %d, want %d", args, r.code, code)
	}
	for _, w := range words {
		if !strings.Contains(r.out+r.err, w) {
			t.Errorf("%v: the output lacks %q", args, w)
		}
	}
	if strings.Contains(r.out+r.err, s.postgres) {
		t.Errorf("%v: the output has the address of the database with its password", args)
	}
	if t.Failed() && !failed {
		t.Logf("%v:\n%s\n%s", args, r.out, r.err)
	}
	return r
}

// node runs roles until the test ends or stop is called.
func (s servers) node(t *testing.T, roles node.Roles, concerns ...string) (n *node.Node, stop func()) {
	t.Helper()
	return s.nodeOf(t, clumsyApp(), roles, concerns...)
}

// nodeOf is like node for any application.
func (s servers) nodeOf(t *testing.T, a node.Application, roles node.Roles, concerns ...string) (n *node.Node, stop func()) {
	t.Helper()
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	cfg = a.Complete(cfg)
	cfg.Edge.Http, cfg.Edge.Grpc = new("127.0.0.1:0"), new("127.0.0.1:0")
	cfg.Edge.AdminApi = new(true)
	n, err = node.New(node.Config{
		Application: a, Platform: cfg, Roles: roles, Concerns: concerns, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		HandlerTimeout: 4 * time.Minute, // so that it does not end a stall that a test is waiting to see
	}.WithTestTimeouts())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := n.Run(ctx); err != nil {
			t.Errorf("run: %v", err)
		}
	}()
	stop = func() { cancel(); <-done }
	t.Cleanup(stop)
	select {
	case <-n.Ready():
	case <-time.After(patience):
		t.Fatal("a node is not ready")
	}
	return n, stop
}

// submit writes a transaction to the log without waiting for its outcome.
func (s servers) submit(t *testing.T, wait time.Duration, step txn.Step) string {
	t.Helper()
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	log := kafka.Config{Bootstrap: s.kafka}
	version, err := registry.Current(t.Context(), log, cfg.Names())
	if err != nil {
		t.Fatal(err)
	}
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	client, err := txnsubmit.New(txnsubmit.Config{Router: topology.NewRouter(version.GetConfig()), Sender: txntest.Delayer{Next: producer}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), wait)
	defer cancel()
	ctx = txntest.StartingAt(ctx, step.NotBefore)
	step.NotBefore = time.Time{}
	id, err := client.Submit(ctx, step)
	if err != nil {
		t.Fatal(err)
	}
	return id.String()
}

func decodeJSON[T any](t *testing.T, text string) T {
	t.Helper()
	var v T
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	return v
}

// connect returns a connection to a node's edge.
func connect(t *testing.T, n *node.Node) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(n.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// anna creates the player p1, named anna, and returns a client of the edge.
func anna(t *testing.T, conn *grpc.ClientConn) rpgv1.RpgServiceClient {
	t.Helper()
	c := rpgv1.NewRpgServiceClient(conn)
	if _, err := c.CreatePlayer(t.Context(),
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p1", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	return c
}

// The operator commands show a platform's current, past and waiting work, using only the brokers
// and databases.
func TestInspectionCommands(t *testing.T) {
	t.Parallel()
	s := newServers(t).with(t, "routing: log", allActive)
	s.want(t, 3, []string{"platform update"}, "status")
	s.want(t, 0, nil, "platform", "update")
	s.want(t, 1, []string{"no processor is running", "no storage worker is writing to storage target main", " none "}, "status")
	s.want(t, 1, []string{"db migrate", "no processor is running"}, "status", "--deep")
	s.want(t, 0, nil, "db", "migrate")

	_, stopStorage := s.node(t, node.Roles{Storage: true})
	_, stopPlayers := s.node(t, node.Roles{Processor: true}, "player")
	_, stopCharacters := s.node(t, node.Roles{Processor: true}, "character")
	n, stopEdge := s.node(t, node.Roles{Edge: true})
	c := anna(t, connect(t, n))
	if _, err := c.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
		Id: "c1", PlayerId: "p1", Fullname: "Brock", Currency: &rpgv1.Currency{Gold: 100},
	}}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.FundCharacter(t.Context(), &rpgv1.FundCharacterRequest{Id: "c1", Currency: &rpgv1.Currency{Gold: 13}}); err == nil {
		t.Fatal("the handler did not panic")
	}

	// Every partition has an owner, and the lag eventually reaches zero.
	testkit.Eventually(t, "all is well", func() error {
		if r := s.game(t.Context(), "status", "-f", s.file, "--json"); r.code != 0 || strings.Count(r.out, `"lag":"0"`) != 12 {
			return fmt.Errorf("exit code %d: %s %s", r.code, r.out, r.err)
		}
		return nil
	})
	status := decodeJSON[struct {
		Version  string
		Workers  []struct{ Client string }
		Concerns []struct {
			Name       string
			Partitions []struct{ Owner string }
		}
		Problems []struct{ Reason string }
	}](t, s.want(t, 0, nil, "status", "--json").out)
	// The panic above has left a dead letter, which a processor reports after a moment.
	status.Problems = slices.DeleteFunc(status.Problems, func(p struct{ Reason string }) bool { return p.Reason == "dead_letters" })
	if status.Version != "1" || len(status.Workers) != 2 || len(status.Concerns) != 4 || len(status.Problems) != 0 {
		t.Errorf("the status is %+v", status)
	}
	me := fmt.Sprintf(":%d", os.Getpid())
	for _, k := range status.Concerns {
		for _, p := range k.Partitions {
			if !strings.HasPrefix(p.Owner, "game@") || !strings.HasSuffix(p.Owner, me) {
				t.Errorf("a partition of %s belongs to %q", k.Name, p.Owner)
			}
		}
	}
	s.want(t, 0, []string{"PARTITION", "player_username[0]", "main", "game@", "reachable"}, "status")
	if r := s.want(t, 1, []string{"the database of storage target main is unreachable", "127.0.0.1:1/b"}, "status",
		"--set", "storage.targets.main.dsn=postgres://anna:hidden@127.0.0.1:1/b"); strings.Contains(r.out+r.err, "hidden") {
		t.Errorf("a password is shown: %s %s", r.out, r.err)
	}
	s.want(t, 0, []string{"only one broker"}, "status", "--deep")

	// Ended transactions are shown in full.
	ended := s.want(t, 0, []string{
		"committed", "CreatePlayer by 127.0.0.1 on player p1", "aborted",
		"FundCharacter by 127.0.0.1 on character c1: the handler of Fund panicked",
	}, "txn", "list", "--follow", "--since", "1h", "--count", "3")
	three := strings.Split(strings.TrimSpace(ended.out), "\n")
	fields := strings.Fields(three[len(three)-1])
	if len(three) != 3 || len(fields) < 3 || fields[1] != "aborted" {
		t.Fatalf("the third transaction is not the aborted one: %s", ended.out)
	}
	s.want(t, 0, []string{
		"aborted", "error        INTERNAL: the handler of Fund panicked",
		"FundCharacter, requested by 127.0.0.1, was aborted at step 1: the handler of Fund panicked",
		"character.Fund c1, write: failed", `"gold":"13"`, "character.process.0001[", "dead_letter", " error INTERNAL",
	}, "txn", "show", fields[2])
	testkit.Eventually(t, "the search finds ended transactions", func() error {
		r := s.game(t.Context(), "txn", "list", "--ended", "--key", "anna", "-f", s.file)
		if lines := strings.Split(r.out, "\n"); r.code != 0 || len(lines) < 2 || !strings.Contains(lines[0], fields[2]) {
			return fmt.Errorf("%d: %s%s", r.code, r.out, r.err)
		}
		return nil
	})
	only := s.want(t, 0, []string{`"state":"aborted"`, fields[2]}, "txn", "list", "--follow", "--state", "aborted",
		"--since", "1h", "--count", "1", "--json")
	if strings.Count(only.out, "\n") != 1 {
		t.Errorf("more than one line: %s", only.out)
	}
	s.want(t, 3, []string{"NOT_FOUND", "not found (it may have expired, or have only read)"}, "txn", "show",
		"0192a1b2-c3d4-7e5f-8a6b-7c8d9e0f1a2b")

	// The records are decoded.
	watched := s.want(t, 0, []string{
		`visit`, `create`, `change`, `response`, "thirteen", `"fullname": "Brock"`, `"username": "anna"`,
		`player_username`, `"owner": "p1"`,
	}, "watch", "-d", "--since", "1h", "--once")
	if strings.Contains(watched.out, "base64:") || strings.Contains(watched.out, "undecodable") {
		t.Errorf("something is not decoded: %s", watched.out)
	}
	// A key filter selects that instance's records, including responses, and no others.
	one := s.want(t, 0, []string{"c1", "response", "error"}, "watch", "--since", "1h",
		"--once", "--concern", "character", "--key", "c1").out
	if strings.Contains(one, "anna") {
		t.Errorf("another transaction is shown: %s", one)
	}
	type event struct {
		Kind, Concern, What, Key string
		TxnID                    string `json:"txn_id"`
		Partition                int32
		Offset                   int64 `json:",string"`
		Record                   map[string]any
	}
	var change event
	lines := strings.Split(strings.TrimSpace(s.want(t, 0, nil, "watch", "--since", "1h",
		"--once", "--json", "--kind", "storage", "--key", "c1").out), "\n")
	for _, l := range lines { // the same transaction has also changed an index
		if change = decodeJSON[event](t, l); change.Concern == "character" {
			break
		}
	}
	if change.Kind != "storage" || change.What != "change" || change.Key != "c1" {
		t.Fatalf("the change is %+v", change)
	}
	all := strings.Split(strings.TrimSpace(s.want(t, 0, nil, "watch", "--txn", change.TxnID, "--once", "--since", "1h",
		"--json").out), "\n")
	for _, l := range all {
		if e := decodeJSON[event](t, l); e.TxnID != change.TxnID {
			t.Errorf("a record of %s is shown for %s", e.TxnID, change.TxnID)
		}
	}
	if len(all) < 3 {
		t.Errorf("%d records of the transaction", len(all))
	}

	// The dead-letter commands show the transaction whose handler panicked.
	s.want(t, 0, []string{"thirteen", "c1", ".character.process."}, "dead-letters", "list")
	s.want(t, 0, []string{"no dead letters"}, "dead-letters", "list", "--concern", "player")
	s.want(t, 0, []string{`"command": "Fund"`, `"gold": "13"`, "handler panicked"}, "dead-letters", "show", "character", "0")
	s.want(t, 3, nil, "dead-letters", "show", "player", "0")
	s.want(t, 0, []string{"rejected", "the client got the error"}, "dead-letters", "redrive", "character", "0", "--dry-run")
	s.submit(t, time.Minute, rpgv1.CharacterFund("c1", &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 13}}).Step)
	s.shows(t, "aborted", "dead-letters", "list")
	s.want(t, 0, []string{"1", "redriven", "dry run: nothing was done"}, "dead-letters", "redrive", "--all", "--dry-run")
	s.want(t, 3, []string{"no dead letter at offset 7"}, "dead-letters", "redrive", "character", "7", "--reason", "fixed")
	s.want(t, 2, []string{"--reason"}, "dead-letters", "redrive", "character", "0")
	s.want(t, 2, []string{"did you mean"}, "dead-letters", "redrive", "charactr", "0", "--reason", "fixed")
	s.want(t, 0, []string{"no dead letter matches"}, "dead-letters", "redrive", "--error", "fourteen", "--reason", "fixed")
	s.want(t, 0, []string{"redriven", "aborted", "panicked", "done, audit entry"}, "dead-letters", "redrive",
		"character", "--error", "THIRTEEN", "--wait", "--reason", "fixed?")
	again := decodeJSON[struct{ Items []map[string]any }](t, s.want(t, 0, nil, "dead-letters", "redrive", "character",
		"1", "--reason", "again", "--json").out)
	if len(again.Items) != 1 || again.Items[0]["outcome"] != "rejected" ||
		!strings.Contains(fmt.Sprint(again.Items[0]["error"]), "already redriven by") {
		t.Errorf("redriven again: %v", again)
	}
	s.want(t, 0, []string{"discarded", "done, audit entry"}, "dead-letters", "discard", "character", "--reason", "13 is no amount")
	s.want(t, 0, []string{"redriven", "discarded", "thirteen"}, "dead-letters", "list")
	s.want(t, 0, []string{"redrive", "fixed?", "1 redriven", "discard", "13 is no amount"}, "platform", "show", "--audit")

	// With direct routing, the players' processor makes all the calls that it can before a transaction moves on.
	s = s.rewrite(t, "routing: log\n", "")
	s.want(t, 0, []string{"routing: direct instead of log"}, "platform", "update")

	// Without a processor for characters, a transaction keeps its lock on the player that it
	// visited first, and a second one waits for that lock.
	stopEdge()
	stopCharacters()
	s.want(t, 1, []string{"no processor owns partitions [0 1] of character"}, "status")
	create := func(id string) txn.Step {
		return txnfunc.List(rpgv1.PlayerUpdate(&rpgv1.Player{Id: "p1", Active: true}, "active").Step,
			rpgv1.CharacterCreate(&rpgv1.Character{Id: id, PlayerId: "p1", Fullname: id}).Step).Step
	}
	s.shows(t, "no transaction holds", "txn", "list")
	holder := s.submit(t, 10*time.Minute, create("c2"))
	s.shows(t, holder, "txn", "list", "--state", "prepared")
	s.want(t, 0, []string{"prepared", "p1", "evidence: no response", "result: no outcome is recorded"}, "txn",
		"resolve", holder, "--dry-run")
	s.want(t, 2, []string{"either commit or abort"}, "txn", "resolve", holder, "--commit", "--abort", "--reason", "both")
	waiter := s.submit(t, 10*time.Minute, create("c3"))
	s.shows(t, waiter, "txn", "list", "--state", "waiting", "--concern", "player", "--key", "p1")
	timed := s.submit(t, 10*time.Minute,
		rpgv1.PlayerUpdate(&rpgv1.Player{Id: "p2", Active: true}, "active").At(time.Now().Add(5*time.Minute)).Step)
	s.shows(t, timed, "txn", "list", "--state", "delayed")
	s.want(t, 0, []string{"no transaction holds"}, "txn", "list", "--older-than", "1h")
	s.want(t, 2, []string{`did you mean "waiting"`}, "txn", "list", "--state", "waitng")
	if r := s.want(t, 0, []string{holder, waiter, timed}, "txn", "list"); strings.Index(r.out, waiter) > strings.Index(r.out, holder) {
		t.Errorf("the newest is not first: %s", r.out)
	}
	if r := s.want(t, 0, []string{timed, "more results are available"}, "txn", "list",
		"--limit", "1"); strings.Contains(r.out, holder) || strings.Contains(r.out, waiter) {
		t.Errorf("more than one: %s", r.out)
	}
	if r := s.want(t, 0, []string{holder, waiter}, "txn", "list", "--concern", "player",
		"--key", "p1"); strings.Index(r.out, holder) > strings.Index(r.out, waiter) {
		t.Errorf("the holder is not first: %s", r.out)
	}
	s.want(t, 0, []string{
		"lock: exclusive, held by " + holder, "waiter 1: " + waiter, "database main: up to date", `"username":"anna"`,
	}, "instance", "show", "player", "p1")
	shown := decodeJSON[struct {
		Version        uint64 `json:",string"`
		Holders, Queue []struct {
			TxnID  string `json:"txn_id"`
			Intent map[string]any
		}
		Databases []struct {
			Version uint64 `json:",string"`
		}
	}](t, s.want(t, 0, nil, "instance", "show", "player", "p1", "--json").out)
	if shown.Version == 0 || len(shown.Holders) != 1 || shown.Holders[0].Intent["version"] != float64(shown.Version+1) ||
		len(shown.Queue) != 1 ||
		shown.Databases[0].Version != shown.Version {
		t.Errorf("the instance is %+v", shown)
	}
	s.want(t, 3, []string{`player "nobody" does not exist`}, "instance", "show", "player", "nobody")
	s.want(t, 2, []string{"did you mean"}, "instance", "show", "playr", "p1")

	// With the storage worker stopped, the commands report changes that the database has not
	// applied.
	stopStorage()
	made := s.submit(t, 5*time.Minute, rpgv1.PlayerCreate(&rpgv1.Player{Id: "p3", Username: "carl"}).Step)
	s.shows(t, "of the change feed", "instance", "show", "player", "p3")
	s.want(t, 0, []string{made, "the database has no row"}, "instance", "show", "player", "p3")
	s.want(t, 1, []string{"no storage worker is writing to storage target main"}, "status")

	// Once characters have a processor again, all of these transactions end.
	_, stopCharacters = s.node(t, node.Roles{Processor: true}, "character")
	testkit.Eventually(t, "p1 is unlocked", func() error {
		if r := s.game(t.Context(), "txn", "list", "--state", "prepared,waiting", "-f", s.file,
			"--json"); !strings.Contains(r.out, `"total":"0"`) {
			return fmt.Errorf("%s%s", r.out, r.err)
		}
		return nil
	})
	stopCharacters()
	stopPlayers()
}

// A watch shows the records written after it starts, until it is interrupted.
func TestWatchLive(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out := &lockedBuffer{}
	root := cli.New(clumsyApp())
	root.SetArgs([]string{"watch", "-f", s.file, "--json", "--concern", "player"})
	root.SetOut(out)
	done := make(chan error, 1)
	go func() { done <- root.ExecuteContext(ctx) }()
	// The test cannot observe when the watch has started, so it submits transactions until one is
	// shown.
	var sent []string
	testkit.Eventually(t, "a record is shown", func() error {
		sent = append(sent, s.submit(t, time.Minute, rpgv1.PlayerRead("p").Step))
		for _, id := range sent {
			if strings.Contains(out.String(), id) {
				return nil
			}
		}
		return fmt.Errorf("%s", out.String())
	})
	cancel()
	if err := <-done; err != nil {
		t.Errorf("the interrupted watch returned %v", err)
	}
}

func TestStatusWithoutServers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "platform.yaml")
	text := "name: game\nkafka: {bootstrap: \"127.0.0.1:1\"}\nconcerns: [{name: player}, {name: character}]\n" +
		"storage: {targets: [{name: main, dsn: \"postgres://anna:secret@127.0.0.1:1/b\"}]}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	s := servers{file: file, postgres: "secret"}
	s.want(t, 4, []string{"127.0.0.1:1"}, "status", "--deep", "--timeout", "3s")
}

// shows repeats a command until it succeeds and its output contains the given text.
func (s servers) shows(t *testing.T, text string, args ...string) {
	t.Helper()
	testkit.Eventually(t, strings.Join(args, " "), func() error {
		if r := s.game(t.Context(), append(args, "-f", s.file)...); r.code != 0 || !strings.Contains(r.out, text) {
			return fmt.Errorf("exit code %d: %s %s", r.code, r.out, r.err)
		}
		return nil
	})
}

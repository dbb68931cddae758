package recovery

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// exitRefused is the exit code for FAILED_PRECONDITION.
const exitRefused = 3

// drill is a platform with its own broker, on which a test causes a disaster. Each drill must end with
// exact balances, if necessary after a refusal and the remedy that it names.
type drill struct {
	*programtest.Platform
	ledger *ledger
	broker *devbroker.Embedded
	// brokerProperties overrides the settings of every broker that the drill starts.
	brokerProperties map[string]string
}

// newDrill returns a drill whose broker keeps its data in dir, and a running process. The database
// has some trades and their idempotency records.
func newDrill(t *testing.T, dir string, settings ...string) (*drill, *programtest.Process) {
	t.Helper()
	return newDrillWithBroker(t, dir, nil, settings...)
}

// newDrillWithBroker is like newDrill, but overrides settings of the broker.
func newDrillWithBroker(t *testing.T, dir string, properties map[string]string, settings ...string) (*drill, *programtest.Process) {
	t.Helper()
	d := &drill{Platform: programtest.NewPlatform(t, settings...), brokerProperties: properties}
	d.startBroker(dir)
	return d, d.begin()
}

// newDatabaseDrill is like newDrill, for a disaster that spares the broker. It can therefore use a shared one.
func newDatabaseDrill(t *testing.T) (*drill, *programtest.Process) {
	t.Helper()
	d := &drill{Platform: programtest.NewBareServers(t)}
	return d, d.begin()
}

// begin creates the database, starts a process and makes the first trades.
func (d *drill) begin() *programtest.Process {
	d.T.Helper()
	d.DSN = devpostgres.Test(d.T).NewDatabase(d.T)
	d.Prepare()
	p := d.Start()
	d.ledger = newLedger(d.T, p.Client())
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	return p
}

// startBroker starts a broker on a new port.
func (d *drill) startBroker(dir string) {
	d.T.Helper()
	broker, err := devbroker.StartEmbedded(d.T.Context(), devbroker.EmbeddedConfig{DataDir: dir, Properties: d.brokerProperties})
	if err != nil {
		d.T.Fatal(err)
	}
	d.T.Cleanup(broker.Close)
	d.broker, d.Kafka = broker, broker.Bootstrap()
}

// copyDatabase returns the DSN of a copy of the database, which no process may be using.
func (d *drill) copyDatabase() string {
	d.T.Helper()
	server := devpostgres.Test(d.T)
	dsn := server.NewDatabase(d.T)
	nameIn := func(address string) string {
		c, err := pgx.ParseConfig(address)
		if err != nil {
			d.T.Fatal(err)
		}
		return pgx.Identifier{c.Database}.Sanitize()
	}
	conn, err := pgx.Connect(d.T.Context(), server.DSN())
	if err != nil {
		d.T.Fatal(err)
	}
	defer func() { _ = conn.Close(d.T.Context()) }()
	for _, sql := range []string{"DROP DATABASE " + nameIn(dsn), "CREATE DATABASE " + nameIn(dsn) + " TEMPLATE " + nameIn(d.DSN)} {
		if _, err := conn.Exec(d.T.Context(), sql); err != nil {
			d.T.Fatal(err)
		}
	}
	return dsn
}

// checkRecovered starts a recovered platform, and checks that it continues from its database.
func checkRecovered(s *programtest.Platform, l *ledger) {
	s.T.Helper()
	l.rewind(s)
	state, err := registry.Read(s.T.Context(), s.KafkaConfig(), s.Names())
	if err != nil {
		s.T.Fatal(err)
	}
	if ops := state.OperationsOfLog(); len(ops) == 0 || ops[0].GetAction() != "recover" || ops[0].GetOutcome() == "" {
		s.T.Errorf("the audit log is %v, want a finished recovery first", ops)
	}
	p := l.resume(s)
	l.retryFirst(p)
	l.trade(p)
	l.check(s, p)
	for i := range ledgerPlayers { // only now, because the start may have had to backfill the index
		entries, err := programtest.Value[[]byte](s, "SELECT entries FROM character_by_player_id WHERE value = $1", fmt.Sprint("owner", i))
		if n := len(slices.Collect(indextree.Entries(entries))); err != nil || n != 4 {
			s.T.Errorf("owner%d has %d characters in its list, want 4 (%v)", i, n, err)
		}
	}
	_, err = audit.Call(s.T.Context(), p.Client().CreatePlayer,
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "impostor", Username: "owner0"}})
	if status.Code(err) != codes.AlreadyExists {
		s.T.Errorf("a second player with the same username: error %v, want %v", err, codes.AlreadyExists)
	}
	p.Stop()
}

// A restored database heals from the log, and its stale rows are never traded on.
func TestDrillDatabaseRestored(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	p.Stop()
	backup := d.copyDatabase()
	p = d.Start()
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	d.ledger.during(p, p.Kill)

	d.DSN = backup
	p = d.ledger.resume(d.Platform)
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// Until a storage worker has healed a restored database, loads fail instead of returning its rows.
func TestDrillStaleRowsAreNotServed(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	p.Stop()
	backup := d.copyDatabase()
	p = d.Start()
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()

	d.Command("platform", "pause", "--target", "main", "--reason", "drill").Want(t, 0)
	d.DSN = backup
	p = d.Start()
	payer := d.ledger.pairs[0]
	if got, err := p.Client().ReadCharacter(t.Context(),
		&rpgv1.ReadCharacterRequest{Id: payer.payer}); status.Code(err) != codes.Unavailable {
		t.Errorf("a read from the restored database returned %v, %v; want UNAVAILABLE", got, err)
	}
	if _, err := p.Client().Trade(t.Context(),
		programtest.Trade{LHS: payer.payer, RHS: payer.payee, Gold: 1}.Request()); status.Code(err) != codes.Unavailable {
		t.Errorf("a trade on the restored database returned %v, want UNAVAILABLE", err)
	}
	d.Command("platform", "resume", "--target", "main", "--reason", "drill").Want(t, 0)
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// Recovering from a database that is behind its log shows exactly which trades will be lost.
func TestDrillRecoverListsLostTransactions(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	p.Stop()
	backup := d.copyDatabase()
	p = d.Start()
	before := d.ledger.acknowledged.Load()
	d.ledger.trade(p)
	d.Command("log", "recover", "--yes").Want(t, exitRefused, "still running")
	p.Stop()

	d.DSN = backup
	d.RunRecover("--dry-run").Want(t, 0, "acknowledged changes", "nothing was changed")
	d.Command("log", "recover", "--dry-run").Want(t, 0, "requires --accept-loss")
	d.Command("log", "recover", "--yes").Want(t, exitRefused, "acknowledged changes", "--until now", "--accept-loss")
	var got struct {
		Transactions []string `json:"transactions"`
	}
	if err := json.Unmarshal([]byte(d.RunRecover("--yes", "--json").Stdout), &got); err != nil {
		t.Fatal(err)
	}
	if want := d.ledger.acknowledged.Load() - before; int64(len(got.Transactions)) != want {
		t.Errorf("%d transactions are listed as lost, want %d", len(got.Transactions), want)
	}
	checkRecovered(d.Platform, d.ledger)
}

func TestDrillKafkaWiped(t *testing.T) {
	t.Parallel()
	d, p := newDrill(t, "")
	d.ledger.during(p, p.Kill)
	d.broker.Close()
	d.startBroker("")

	d.Command("platform", "update").Want(t, 0)
	d.RefusedStart(exitRefused, "recover")
	d.WantRed("recover")
	d.RunRecover("--yes").Want(t, 0, "cannot be listed")
	checkRecovered(d.Platform, d.ledger)
}

func TestDrillBrokerLosesLastSeconds(t *testing.T) {
	programtest.LongDrill(t)
	dir, earlier := t.TempDir(), filepath.Join(t.TempDir(), "broker")
	d, p := newDrill(t, dir)
	p.Stop()
	d.broker.Close()
	if err := os.CopyFS(earlier, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	d.startBroker(dir)
	p = d.Start()
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	d.ledger.during(p, p.Kill)
	d.broker.Close()
	d.startBroker(earlier)

	d.RefusedStart(exitRefused, "recover")
	d.WantRed("recover")
	d.RunRecover("--yes").Want(t, 0, "but the database resumes at")
	checkRecovered(d.Platform, d.ledger)
}

func TestDrillStorageTopicDeleted(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	admin, err := kafka.NewAdmin(d.KafkaConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topic := d.Names().StorageTopic("character")
	d.ledger.during(p, func() {
		if err := admin.DeleteTopics(t.Context(), []string{topic}); err != nil {
			t.Fatal(err)
		}
	})
	d.WantRed("recover")
	p.Kill()

	d.Command("platform", "update").Want(t, exitRefused, topic, "log", "recover")
	d.RunRecover("--yes").Want(t, 0, topic+" is missing")
	checkRecovered(d.Platform, d.ledger)
}

// Staging can neither run on the production database nor take it over, but can run on a copy.
func TestDrillStagingPointedAtProduction(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	staging := programtest.NewPlatform(t)
	staging.Kafka, staging.DSN = d.Kafka, d.DSN
	staging.Command("platform", "update").Want(t, 0)
	d.ledger.during(p, func() {
		staging.RefusedStart(exitRefused, "recover --clone")
		staging.WantRed("recover --clone")
		staging.Command("log", "recover", "--clone", "--yes").Want(t, exitRefused, "may still be using it")
	})
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()

	staging.DSN = d.copyDatabase()
	staging.Command("log", "recover", "--yes").Want(t, exitRefused, "recover --clone")
	staging.RunRecover("--clone", "--yes")
	checkRecovered(staging, d.ledger)
}

// A recovery that fails before its last step leaves a platform that does not start, and can be repeated.
func TestDrillRecoverInterrupted(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	d.ledger.during(p, p.Kill)
	d.RunRecover("--dry-run")
	d.Execute("ALTER TABLE rkcy_position ADD CONSTRAINT interrupt CHECK (cut_number > 0)")
	if r := d.Command("log", "recover", "--yes", "--accept-loss"); r.Code == 0 || !strings.Contains(r.Stderr, "run again") {
		t.Fatalf("recover has exit code %d, want a failure in its last step:\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	d.Execute("ALTER TABLE rkcy_position DROP CONSTRAINT interrupt")

	d.RefusedStart(exitRefused, "recover")
	d.WantRed("recover")
	d.RunRecover("--yes")
	checkRecovered(d.Platform, d.ledger)
}

// Plain SQL sees only whole trades while three processes work, and while one is killed and replaced.
func TestDrillPlainSumsAreExact(t *testing.T) {
	programtest.LongDrill(t)
	d, victim := newDrill(t, "", programtest.AllActive)
	edge, third := d.Start(), d.Start()
	for _, p := range []*programtest.Process{victim, edge, third} {
		testkit.Eventually(t, "every process has partitions", func() error {
			if got := shareOf(p); got <= 0 {
				return fmt.Errorf("one has %d", got)
			}
			return nil
		})
	}
	conn, err := pgx.Connect(t.Context(), d.DSN)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	want := int64(len(d.ledger.pairs)) * 2 * fortune
	// sums runs at least 500 queries, and continues until it has seen 20 states of the database.
	sums := func() {
		queries, states := 0, map[int64]bool{}
		testkit.Eventually(t, "the database advances", func() error {
			for range 10 {
				var gold, versions int64
				if err := conn.QueryRow(t.Context(), `SELECT sum((currency->>'gold')::bigint)::bigint, `+
					`sum(rkcy_version)::bigint FROM "character"`).Scan(&gold, &versions); err != nil {
					t.Fatal(err)
				}
				if gold != want {
					t.Fatalf("the sum is %d, want %d", gold, want)
				}
				queries++
				states[versions] = true
			}
			if queries < 500 || len(states) < 20 {
				return fmt.Errorf("%d queries have seen %d states", queries, len(states))
			}
			return nil
		})
	}
	var replacement *programtest.Process
	d.ledger.during(edge, func() {
		sums()
		victim.Kill()
		replacement = d.Launch()
		sums()
	})
	d.ledger.trade(edge)
	d.ledger.check(d.Platform, replacement.AwaitReady())
}

// recoveryPoint returns a value for --until that excludes all transactions that start after the call. Cut reports are
// dated in milliseconds, and a transaction can be reported within the millisecond in which it was sent.
func recoveryPoint() string {
	defer time.Sleep(time.Millisecond)
	return time.Now().Format(time.RFC3339Nano)
}

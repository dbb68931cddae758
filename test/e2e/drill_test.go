package e2e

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
)

// exitRefused is the exit code for FAILED_PRECONDITION.
const exitRefused = 3

// drill is a platform with its own broker, on which a test causes a disaster. Each drill must end with
// exact balances, if necessary after a refusal and the remedy that it names.
type drill struct {
	*system
	ledger *ledger
	broker *devbroker.Embedded
	// brokerProperties overrides the settings of every broker that the drill starts.
	brokerProperties map[string]string
}

// newDrill returns a drill whose broker keeps its data in dir, and a running process. The database
// has some trades and their idempotency records.
func newDrill(t *testing.T, dir string, settings ...string) (*drill, *process) {
	t.Helper()
	return newDrillWithBroker(t, dir, nil, settings...)
}

// newDrillWithBroker is like newDrill, but overrides settings of the broker.
func newDrillWithBroker(t *testing.T, dir string, properties map[string]string, settings ...string) (*drill, *process) {
	t.Helper()
	d := &drill{system: newSystem(t, settings...), brokerProperties: properties}
	d.startBroker(dir)
	return d, d.begin()
}

// newDatabaseDrill is like newDrill, for a disaster that spares the broker. It can therefore use a shared one.
func newDatabaseDrill(t *testing.T) (*drill, *process) {
	t.Helper()
	d := &drill{system: newBareServers(t)}
	return d, d.begin()
}

// begin creates the database, starts a process and makes the first trades.
func (d *drill) begin() *process {
	d.t.Helper()
	d.dsn = devpostgres.Test(d.t).NewDatabase(d.t)
	d.prepare()
	p := d.start()
	d.ledger = newLedger(d.t, p.client())
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	return p
}

// longDrill marks a test as parallel, and skips it with -short.
func longDrill(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip(`run "make test-all SLICE=drill", or SLICE=releases`)
	}
	t.Parallel()
}

// startBroker starts a broker on a new port.
func (d *drill) startBroker(dir string) {
	d.t.Helper()
	broker, err := devbroker.StartEmbedded(d.t.Context(), devbroker.EmbeddedConfig{DataDir: dir, Properties: d.brokerProperties})
	if err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(broker.Close)
	d.broker, d.kafka = broker, broker.Bootstrap()
}

// command runs a command of rpg on the platform.
func (s *system) command(args ...string) result {
	s.t.Helper()
	return rpg(s.t, s.env(), append(args, "-f", s.file)...)
}

// repartition applies a changed number of partitions.
func (s *system) repartition() {
	s.t.Helper()
	s.command("platform", "update").want(s.t, 0)
}

// copyDatabase returns the DSN of a copy of the database, which no process may be using.
func (d *drill) copyDatabase() string {
	d.t.Helper()
	server := devpostgres.Test(d.t)
	dsn := server.NewDatabase(d.t)
	nameIn := func(address string) string {
		c, err := pgx.ParseConfig(address)
		if err != nil {
			d.t.Fatal(err)
		}
		return pgx.Identifier{c.Database}.Sanitize()
	}
	conn, err := pgx.Connect(d.t.Context(), server.DSN())
	if err != nil {
		d.t.Fatal(err)
	}
	defer func() { _ = conn.Close(d.t.Context()) }()
	for _, sql := range []string{"DROP DATABASE " + nameIn(dsn), "CREATE DATABASE " + nameIn(dsn) + " TEMPLATE " + nameIn(d.dsn)} {
		if _, err := conn.Exec(d.t.Context(), sql); err != nil {
			d.t.Fatal(err)
		}
	}
	return dsn
}

// wantRed requires that status fails and names the remedy.
func (s *system) wantRed(remedy string) {
	s.t.Helper()
	if r := s.command("status"); r.code == 0 || !strings.Contains(r.stdout+r.stderr, remedy) {
		s.t.Fatalf("status has exit code %d, want a failure that names %q:\n%s%s", r.code, remedy, r.stdout, r.stderr)
	}
}

// offlineCommand runs a command that requires a stopped platform, once the sessions of killed processes have expired.
// It also returns the duration of the last attempt.
func (s *system) offlineCommand(args ...string) (r result, took time.Duration) {
	s.t.Helper()
	testkit.Eventually(s.t, "no process is running", func() error {
		began := time.Now()
		if r = s.command(args...); strings.Contains(r.stderr, "still running") {
			return fmt.Errorf("exit code %d: %s", r.code, r.stderr)
		}
		took = time.Since(began)
		return nil
	})
	return r, took
}

// tryRecover runs "log recover" as an offlineCommand, and adds the duration of a recovery to s.remedyTime.
// It accepts any loss, because each drill checks what remains.
func (s *system) tryRecover(args ...string) result {
	s.t.Helper()
	r, took := s.offlineCommand(append([]string{"log", "recover", "--accept-loss"}, args...)...)
	if r.code == 0 && !slices.Contains(args, "--dry-run") {
		s.remedyTime += took
	}
	return r
}

// runRecover is like tryRecover, but requires success.
func (s *system) runRecover(args ...string) result {
	s.t.Helper()
	r := s.tryRecover(args...)
	if r.code != 0 {
		s.t.Fatalf("recover has exit code %d:\n%s%s", r.code, r.stdout, r.stderr)
	}
	return r
}

// checkRecovered starts a recovered platform, and checks that it continues from its database.
func (s *system) checkRecovered(l *ledger) {
	s.t.Helper()
	l.rewind(s)
	state, err := registry.Read(s.t.Context(), s.stream(), s.names())
	if err != nil {
		s.t.Fatal(err)
	}
	if ops := state.OperationsOfLog(); len(ops) == 0 || ops[0].GetAction() != "recover" || ops[0].GetOutcome() == "" {
		s.t.Errorf("the audit log is %v, want a finished recovery first", ops)
	}
	p := l.resume(s)
	l.retryFirst(p)
	l.trade(p)
	l.check(s, p)
	for i := range ledgerPlayers { // only now, because the start may have had to backfill the index
		entries, err := value[[]byte](s, "SELECT entries FROM character_by_player_id WHERE value = $1", fmt.Sprint("owner", i))
		if n := len(slices.Collect(indextree.Entries(entries))); err != nil || n != 4 {
			s.t.Errorf("owner%d has %d characters in its list, want 4 (%v)", i, n, err)
		}
	}
	_, err = audit.Call(s.t.Context(), p.client().CreatePlayer,
		&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "impostor", Username: "owner0"}})
	if status.Code(err) != codes.AlreadyExists {
		s.t.Errorf("a second player with the same username: error %v, want %v", err, codes.AlreadyExists)
	}
	p.stop()
}

// A restored database heals from the log, and its stale rows are never traded on.
func TestDrillDatabaseRestored(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	p.stop()
	backup := d.copyDatabase()
	p = d.start()
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	d.ledger.during(p, p.kill)

	d.dsn = backup
	p = d.ledger.resume(d.system)
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
}

// Until a storage worker has healed a restored database, loads fail instead of returning its rows.
func TestDrillStaleRowsAreNotServed(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	p.stop()
	backup := d.copyDatabase()
	p = d.start()
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()

	d.command("platform", "pause", "--target", "main", "--reason", "drill").want(t, 0)
	d.dsn = backup
	p = d.start()
	payer := d.ledger.pairs[0]
	if got, err := p.client().ReadCharacter(t.Context(),
		&rpgv1.ReadCharacterRequest{Id: payer.payer}); status.Code(err) != codes.Unavailable {
		t.Errorf("a read from the restored database returned %v, %v; want UNAVAILABLE", got, err)
	}
	if _, err := p.client().Trade(t.Context(),
		trade{lhs: payer.payer, rhs: payer.payee, gold: 1}.request()); status.Code(err) != codes.Unavailable {
		t.Errorf("a trade on the restored database returned %v, want UNAVAILABLE", err)
	}
	d.command("platform", "resume", "--target", "main", "--reason", "drill").want(t, 0)
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
}

// Recovering from a database that is behind its log shows exactly which trades will be lost.
func TestDrillRecoverListsLostTransactions(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	p.stop()
	backup := d.copyDatabase()
	p = d.start()
	before := d.ledger.acknowledged.Load()
	d.ledger.trade(p)
	d.command("log", "recover", "--yes").want(t, exitRefused, "still running")
	p.stop()

	d.dsn = backup
	d.runRecover("--dry-run").want(t, 0, "acknowledged changes", "nothing was changed")
	d.command("log", "recover", "--dry-run").want(t, 0, "requires --accept-loss")
	d.command("log", "recover", "--yes").want(t, exitRefused, "acknowledged changes", "--until now", "--accept-loss")
	var got struct {
		Transactions []string `json:"transactions"`
	}
	if err := json.Unmarshal([]byte(d.runRecover("--yes", "--json").stdout), &got); err != nil {
		t.Fatal(err)
	}
	if want := d.ledger.acknowledged.Load() - before; int64(len(got.Transactions)) != want {
		t.Errorf("%d transactions are listed as lost, want %d", len(got.Transactions), want)
	}
	d.checkRecovered(d.ledger)
}

func TestDrillKafkaWiped(t *testing.T) {
	t.Parallel()
	d, p := newDrill(t, "")
	d.ledger.during(p, p.kill)
	d.broker.Close()
	d.startBroker("")

	d.command("platform", "update").want(t, 0)
	d.refusedStart(exitRefused, "recover")
	d.wantRed("recover")
	d.runRecover("--yes").want(t, 0, "cannot be listed")
	d.checkRecovered(d.ledger)
}

func TestDrillBrokerLosesLastSeconds(t *testing.T) {
	longDrill(t)
	dir, earlier := t.TempDir(), filepath.Join(t.TempDir(), "broker")
	d, p := newDrill(t, dir)
	p.stop()
	d.broker.Close()
	if err := os.CopyFS(earlier, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	d.startBroker(dir)
	p = d.start()
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	d.ledger.during(p, p.kill)
	d.broker.Close()
	d.startBroker(earlier)

	d.refusedStart(exitRefused, "recover")
	d.wantRed("recover")
	d.runRecover("--yes").want(t, 0, "but the database resumes at")
	d.checkRecovered(d.ledger)
}

func TestDrillStorageTopicDeleted(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	admin, err := kafka.NewAdmin(d.stream())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	topic := d.names().StorageTopic("character")
	d.ledger.during(p, func() {
		if err := admin.DeleteTopics(t.Context(), []string{topic}); err != nil {
			t.Fatal(err)
		}
	})
	d.wantRed("recover")
	p.kill()

	d.command("platform", "update").want(t, exitRefused, topic, "log", "recover")
	d.runRecover("--yes").want(t, 0, topic+" is missing")
	d.checkRecovered(d.ledger)
}

// Staging can neither run on the production database nor take it over, but can run on a copy.
func TestDrillStagingPointedAtProduction(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	staging := newSystem(t)
	staging.kafka, staging.dsn = d.kafka, d.dsn
	staging.command("platform", "update").want(t, 0)
	d.ledger.during(p, func() {
		staging.refusedStart(exitRefused, "recover --clone")
		staging.wantRed("recover --clone")
		staging.command("log", "recover", "--clone", "--yes").want(t, exitRefused, "may still be using it")
	})
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()

	staging.dsn = d.copyDatabase()
	staging.command("log", "recover", "--yes").want(t, exitRefused, "recover --clone")
	staging.runRecover("--clone", "--yes")
	staging.checkRecovered(d.ledger)
}

// A recovery that fails before its last step leaves a platform that does not start, and can be repeated.
func TestDrillRecoverInterrupted(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.ledger.during(p, p.kill)
	d.runRecover("--dry-run")
	d.execute("ALTER TABLE rkcy_position ADD CONSTRAINT interrupt CHECK (cut_number > 0)")
	if r := d.command("log", "recover", "--yes", "--accept-loss"); r.code == 0 || !strings.Contains(r.stderr, "run again") {
		t.Fatalf("recover has exit code %d, want a failure in its last step:\n%s%s", r.code, r.stdout, r.stderr)
	}
	d.execute("ALTER TABLE rkcy_position DROP CONSTRAINT interrupt")

	d.refusedStart(exitRefused, "recover")
	d.wantRed("recover")
	d.runRecover("--yes")
	d.checkRecovered(d.ledger)
}

// Plain SQL sees only whole trades while three processes work, and while one is killed and replaced.
func TestDrillPlainSumsAreExact(t *testing.T) {
	longDrill(t)
	d, victim := newDrill(t, "", allActive)
	edge, third := d.start(), d.start()
	for _, p := range []*process{victim, edge, third} {
		testkit.Eventually(t, "every process has partitions", func() error {
			if got := p.share(); got <= 0 {
				return fmt.Errorf("one has %d", got)
			}
			return nil
		})
	}
	conn, err := pgx.Connect(t.Context(), d.dsn)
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
	var replacement *process
	d.ledger.during(edge, func() {
		sums()
		victim.kill()
		replacement = d.launch()
		sums()
	})
	d.ledger.trade(edge)
	d.ledger.check(d.system, replacement.awaitReady())
}

// recoveryPoint returns a value for --until that excludes all transactions that start after the call. Cut reports are
// dated in milliseconds, and a transaction can be reported within the millisecond in which it was sent.
func recoveryPoint() string {
	defer time.Sleep(time.Millisecond)
	return time.Now().Format(time.RFC3339Nano)
}

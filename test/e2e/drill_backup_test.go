package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
)

// backup runs "db backup", requires success, and returns the directory.
func (s *system) backup(args ...string) string {
	s.t.Helper()
	dir := filepath.Join(s.t.TempDir(), "backup")
	if r := s.command(append([]string{"db", "backup", dir}, args...)...); r.code != 0 {
		s.t.Fatalf("backup has exit code %d:\n%s%s", r.code, r.stdout, r.stderr)
	}
	return dir
}

// restore runs "db restore", and requires success.
func (s *system) restore(args ...string) {
	s.t.Helper()
	began := time.Now()
	if r := s.command(append([]string{"db", "restore"}, args...)...); r.code != 0 {
		s.t.Fatalf("db restore has exit code %d:\n%s%s", r.code, r.stdout, r.stderr)
	}
	s.remedyTime += time.Since(began)
}

// loseDatabase replaces the primary database with an empty one.
func (s *system) loseDatabase() {
	s.t.Helper()
	s.dsn = devpostgres.Test(s.t).NewDatabase(s.t)
}

// submitter returns a client that submits transactions through the log, until the test ends.
func (s *system) submitter() *txnsubmit.Client {
	s.t.Helper()
	version, err := registry.Current(s.t.Context(), s.stream(), s.names())
	if err != nil {
		s.t.Fatal(err)
	}
	producer, err := kafka.NewProducer(s.stream())
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(producer.Close)
	client, err := txnsubmit.New(txnsubmit.Config{Router: topology.NewRouter(version.GetConfig()), Sender: txntest.Delayer{Next: producer}})
	if err != nil {
		s.t.Fatal(err)
	}
	return client
}

// wantEmpty requires that the primary database has no tables.
func (s *system) wantEmpty() {
	s.t.Helper()
	if n, err := value[int64](s, "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"); err != nil || n != 0 {
		s.t.Fatalf("the database has %d tables, want none (%v)", n, err)
	}
}

// execute runs an SQL statement on the primary database.
func (s *system) execute(sql string) {
	s.t.Helper()
	rows, done, err := s.query(sql)
	defer done()
	if err == nil {
		rows.Close()
		err = rows.Err()
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// setTargets replaces the storage targets in the platform file with the primary and a secondary named
// "copy", and returns a system through which to query the latter.
func (s *system) setTargets(copyDSN string) *system {
	s.t.Helper()
	file, err := os.ReadFile(s.file)
	if err != nil {
		s.t.Fatal(err)
	}
	before, rest, _ := strings.Cut(string(file), "  targets:\n")
	_, after, _ := strings.Cut(rest, "processor:\n")
	s.write(fmt.Sprintf("%s  targets:\n    - {name: main, role: primary}\n"+
		"    - {name: copy, role: secondary, dsn: %q}\nprocessor:\n%s", before, copyDSN, after))
	return &system{t: s.t, dsn: copyDSN}
}

// awaitSame waits until another database has the same characters as the primary.
func (s *system) awaitSame(other *system) {
	s.t.Helper()
	testkit.Eventually(s.t, "the targets have the same rows", func() error {
		want, err := s.characters()
		if err != nil {
			return err
		}
		got, err := other.characters()
		if err == nil && !maps.Equal(got, want) {
			err = fmt.Errorf("%d of %d rows differ", differences(got, want), len(want))
		}
		return err
	})
}

// publishLimits publishes a config Concern with one instance.
func (s *system) publishLimits(characters int) {
	s.t.Helper()
	file := filepath.Join(s.t.TempDir(), "limits.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, "- {id: default, max_characters_per_player: %d}\n", characters), 0o600); err != nil {
		s.t.Fatal(err)
	}
	rpg(s.t, s.env(), "config", "replace", "-f", file, "--platform-file", s.file).want(s.t, 0)
}

// admin returns a client of the system's broker.
func (s *system) admin() *kafka.Admin {
	s.t.Helper()
	admin, err := kafka.NewAdmin(s.stream())
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(admin.Close)
	return admin
}

// total returns the number of trades that the ledger expects.
func (l *ledger) total() (n int64) {
	for _, p := range l.pairs {
		n += p.trades
	}
	return n
}

// expectBefore makes rewind require only the trades that were acknowledged before a time.
func (l *ledger) expectBefore(at time.Time) {
	for _, p := range l.pairs {
		p.stored = 0
		for _, acknowledged := range p.times {
			if acknowledged.Before(at) {
				p.stored++
			}
		}
	}
}

// After the loss of both Kafka and the database, a backup that was taken under load has every trade
// that was acknowledged before it began, the config Concerns, and a platform file.
func TestDrillEverythingLost(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.publishLimits(77)
	var dir string
	var began time.Time
	d.ledger.during(p, func() {
		began = time.Now()
		dir = d.backup()
		t.Logf("measured: %s: backup under load %.1f s", t.Name(), time.Since(began).Seconds())
		d.ledger.awaitTrades(100)
		p.kill()
	})
	conn, err := pgx.ParseConfig(d.dsn)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"manifest.json", "platform.json"} {
		if text, err := os.ReadFile(filepath.Join(dir, name)); err != nil ||
			conn.Password != "" && bytes.Contains(text, []byte(conn.Password)) {
			t.Errorf("%s is missing or has the password (%v)", name, err)
		}
	}
	d.broker.Close()
	d.startBroker("")
	d.loseDatabase()
	d.file = filepath.Join(dir, "platform.json")

	d.command("db", "restore", dir).want(t, exitRefused, "recover --backup")
	d.command("log", "recover", "--yes").want(t, exitRefused, "--backup")
	d.command("log", "recover", "--backup", dir, "--until", "now", "--yes").want(t, exitRefused, "omit --until")
	d.runRecover("--backup", dir, "--dry-run").want(t, 0, "restore: ", "config Concern limits", "nothing was changed")
	d.wantEmpty()
	if topics := d.topics(); len(topics) > 0 {
		t.Fatalf("a dry run has created the topics %v", topics)
	}
	d.runRecover("--backup", dir, "--yes")
	d.command("config", "show").want(t, 0, `"max_characters_per_player":77`)
	d.command("log", "recover", "--backup", dir, "--yes").want(t, exitRefused, "not empty")
	d.ledger.expectBefore(began)
	d.checkRecovered(d.ledger)
}

// A lost primary is restored from a backup and catches up, so nothing is lost.
func TestDrillPrimaryLost(t *testing.T) {
	longDrill(t)
	d, p := newDatabaseDrill(t)
	var dir string
	d.ledger.during(p, func() { dir = d.backup() })
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	d.command("db", "restore", dir).want(t, exitRefused, "not empty")
	d.ledger.during(p, p.kill)
	d.tryRecover("--backup", dir, "--yes").want(t, exitRefused, "more recent than the backup")
	d.loseDatabase()

	d.command("db", "restore", dir, "--dry-run").want(t, 0, "nothing was changed")
	d.wantEmpty()
	d.restore(dir)
	p = d.ledger.resume(d.system)
	d.ledger.check(d.system, p)

	// The same works while the process keeps running. Its cache is cold, so the work that it accepts needs the database.
	p.stop()
	d.disablePreload()
	p = d.start()
	client := d.submitter()
	conn, err := pgx.ParseConfig(d.dsn)
	if err != nil {
		t.Fatal(err)
	}
	server, name := &system{t: t, dsn: devpostgres.Test(t).DSN()}, pgx.Identifier{conn.Database}.Sanitize()
	server.execute("DROP DATABASE " + name + " WITH (FORCE)")
	server.execute("CREATE DATABASE " + name)
	for i, own := range d.ledger.pairs {
		request := trade{lhs: own.payer, rhs: own.payee, gold: 1}.request()
		async := metadata.AppendToOutgoingContext(t.Context(), "prefer", "respond-async")
		switch i % 3 {
		case 0:
			_, err = p.client().Trade(async, request)
		case 1:
			_, err = p.client().Trade(metadata.AppendToOutgoingContext(async, "idempotency-key", "async "+own.payer), request)
		case 2:
			_, err = client.Submit(txntest.StartingAt(t.Context(), time.Now().Add(time.Second)), rpgv1.RpgServiceTrade(request).Step)
		}
		if err != nil {
			t.Fatalf("the trade of %s was not accepted: %v", own.payer, err)
		}
		own.trades++
	}
	testkit.Eventually(t, "status says why the work waits", func() error {
		if r := d.command("status"); r.code == 0 || !strings.Contains(r.stdout, "[loads_failing]") {
			return fmt.Errorf("exit code %d: %s%s", r.code, r.stdout, r.stderr)
		}
		return nil
	})
	d.wantRed("db restore")
	d.restore(dir)
	d.ledger.check(d.system, p)
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
}

// Every plain dump that is taken under load has only whole trades.
func TestDrillPlainDumpsAreExact(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	version, err := value[int](d.system, "SELECT current_setting('server_version_num')::integer / 10000")
	if err != nil {
		t.Fatal(err)
	}
	run := func(program string, args ...string) {
		t.Helper()
		path, _, err := pgclient.FindProgram(t.Context(), program, version)
		if err != nil {
			t.Fatal(err)
		}
		if out, err := exec.CommandContext(t.Context(), path, args...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", program, err, out)
		}
	}
	var files []string
	d.ledger.during(p, func() {
		for range 5 {
			file := filepath.Join(t.TempDir(), "dump")
			run("pg_dump", "--format=custom", "--file", file, "--dbname", d.dsn)
			files = append(files, file)
			dumped, err := d.characters()
			testkit.Eventually(t, "the database advances", func() error {
				if now, failed := d.characters(); err != nil || failed != nil || maps.Equal(now, dumped) {
					return fmt.Errorf("it is unchanged (%v, %v)", err, failed) //nolint:errorlint // either may be nil
				}
				return nil
			})
		}
	})
	p.stop()
	last := int64(-1)
	for i, file := range files {
		d.loseDatabase()
		run("pg_restore", "--dbname", d.dsn, file)
		rows, err := d.characters()
		if err != nil {
			t.Fatal(err)
		}
		var trades int64
		for _, own := range d.ledger.pairs {
			if sum := rows[own.payer].gold + rows[own.payee].gold; sum != 2*fortune {
				t.Errorf("dump %d: %s and %s have %d gold, want %d", i, own.payer, own.payee, sum, 2*fortune)
			}
			trades += rows[own.payee].gold - fortune
		}
		if trades <= last {
			t.Errorf("dump %d has %d trades, want more than the %d of the previous one", i, trades, last)
		}
		last = trades
	}
	p = d.ledger.resume(d.system)
	d.ledger.check(d.system, p)
	p.stop()
}

// A backup and the log lead to the state just before a bad release, with every earlier trade. A
// secondary target that has the damage is replaced.
func TestDrillBadRelease(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	tooEarly := time.Now().Add(-time.Hour).Format(time.RFC3339)
	var dir string
	d.ledger.during(p, func() { dir = d.backup() })
	p.stop()
	secondary := d.setTargets(devpostgres.Test(t).NewDatabase(t))
	d.command("db", "restore", dir, "--target", "copy").want(t, 0)
	d.command("platform", "update").want(t, 0)
	p = d.start()
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()

	// The bad release gives away gold, and trades continue on top of that.
	release, good := time.Now(), d.ledger.total()
	until := release.Format(time.RFC3339Nano)
	d.publishLimits(99)
	p = d.start()
	for _, own := range d.ledger.pairs {
		if _, err := audit.Call(t.Context(), p.client().FundCharacter,
			&rpgv1.FundCharacterRequest{Id: own.payee, Currency: &rpgv1.Currency{Gold: 500}}); err != nil {
			t.Fatal(err)
		}
	}
	d.ledger.trade(p)
	late := d.backup()
	d.awaitSame(secondary)
	d.command("log", "recover", "--until", until, "--yes").want(t, exitRefused, "still running")
	p.stop()

	d.tryRecover("--until", until, "--yes").want(t, exitRefused, "already past")
	d.loseDatabase()
	d.command("log", "recover", "--backup", dir, "--until", "yesterday", "--yes").want(t, 2, "not a time")
	d.command("log", "recover", "--backup", late, "--until", until, "--yes").want(t, exitRefused, "already past")
	d.command("log", "recover", "--backup", dir, "--until", tooEarly, "--yes").want(t, exitRefused, "already past")
	d.command("log", "recover", "--backup", dir, "--until", time.Now().Add(time.Hour).Format(time.RFC3339),
		"--yes").want(t, exitRefused, "the log ends before")
	d.runRecover("--backup", dir, "--until", until, "--dry-run").want(t, 0, "replay: ", "lost: acknowledged changes",
		"stale: storage target copy", "config Concern limits")
	d.wantEmpty()
	var got struct {
		Transactions []string `json:"transactions"`
	}
	if err := json.Unmarshal([]byte(d.runRecover("--backup", dir, "--until", until, "--yes", "--json").stdout), &got); err != nil {
		t.Fatal(err)
	}
	if want := d.ledger.total() - good + int64(len(d.ledger.pairs)); int64(len(got.Transactions)) != want {
		t.Errorf("%d transactions are listed as lost, want %d", len(got.Transactions), want)
	}
	d.ledger.rewind(d.system)
	if d.ledger.total() != good {
		t.Errorf("the database has %d trades, want the %d from before the release", d.ledger.total(), good)
	}
	secondary = d.setTargets(devpostgres.Test(t).NewDatabase(t))
	d.command("db", "restore", dir, "--target", "copy").want(t, exitRefused, "after the last recovery")
	d.restore(d.backup(), "--target", "copy")
	d.checkRecovered(d.ledger)
	d.awaitSame(secondary)
}

// A time in the middle of the load divides the trades: the database gets none that began later. The
// recovery starts from a restored database, and is repeated after a failure in its last step.
func TestDrillReplayUnderLoadInterrupted(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	dir := d.backup()
	var until, stored time.Time
	d.ledger.during(p, func() {
		stored = time.Now()
		d.backup() // waits until the trades so far are in a cut
		until = time.Now()
		d.ledger.awaitTrades(500)
	})
	p.stop()
	d.loseDatabase()
	d.restore(dir)
	args := []string{"--backup", dir, "--until", until.Format(time.RFC3339Nano), "--yes"}
	d.execute("ALTER TABLE rkcy_position ADD CONSTRAINT interrupt CHECK (cut_number > 0)")
	if r := d.tryRecover(args...); r.code == 0 || !strings.Contains(r.stderr, "run again") {
		t.Fatalf("recover has exit code %d, want a failure in its last step:\n%s%s", r.code, r.stdout, r.stderr)
	}
	d.execute("ALTER TABLE rkcy_position DROP CONSTRAINT interrupt")
	d.refusedStart(exitRefused, "recover")
	d.runRecover(args...)

	d.ledger.expectBefore(stored)
	d.ledger.rewind(d.system)
	for _, own := range d.ledger.pairs {
		// A trade begins when the previous one is acknowledged. Reports have times in whole milliseconds.
		if n := len(own.times); own.times[n-2].After(until.Add(time.Millisecond)) {
			t.Errorf("%s has a trade that began %v after the time", own.payer, own.times[n-2].Sub(until))
		}
	}
	d.checkRecovered(d.ledger)
}

// A log that has lost changes cannot be replayed beyond them, but yields all earlier trades.
func TestDrillDamagedLogSalvaged(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	dir := d.backup()
	d.ledger.during(p, func() {})
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
	// Only the last changes need the topic that is deleted.
	p = d.start()
	create(t, p.client(), "last")
	d.ledger.trade(p)
	d.backup()
	until := recoveryPoint()
	d.ledger.trade(p)
	p.stop()
	if err := d.admin().DeleteTopics(t.Context(), []string{d.names().StorageTopic("player_username")}); err != nil {
		t.Fatal(err)
	}
	d.loseDatabase()

	d.tryRecover("--backup", dir, "--until", until, "--yes").want(t, exitRefused, "has been deleted", "--until now")
	d.wantEmpty()
	d.runRecover("--backup", dir, "--until", "now", "--yes").want(t, 0, "stops before the end of the log")
	d.checkRecovered(d.ledger)
}

// The plan counts the sagas that are running at the recovered state, whether that comes from the
// backup or from the replay, and the recovery finishes them.
func TestDrillSagaResumesFromBackup(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	before := d.backup()
	partitionOf := func(id string) int32 { return logrecord.PartitionFor([]byte(id), partitions) }
	own := d.ledger.pairs[slices.IndexFunc(d.ledger.pairs, func(p *pair) bool { return partitionOf(p.payer) != partitionOf(p.payee) })]
	// The payee returns one gold piece. The saga begins with the left-hand side, and then waits for the
	// payer's partition.
	request, paused := trade{lhs: own.payee, rhs: own.payer, gold: 1}.request(), fmt.Sprint(partitionOf(own.payer))
	d.command("platform", "pause", "character", paused, "--reason", "drill").want(t, 0)
	client, done := p.client(), make(chan error, 1)
	go func() {
		_, err := client.TradeSaga(t.Context(), request)
		done <- err
	}()
	testkit.Eventually(t, "the database has half of the saga", func() error {
		rows, err := d.characters()
		if received := rows[own.payee].gold - fortune; err == nil && received != own.trades-1 {
			err = fmt.Errorf("the payee has received %d", received)
		}
		return err
	})
	during, until := d.backup(), recoveryPoint()
	d.command("platform", "resume", "character", paused, "--reason", "drill").want(t, 0)
	<-done // the saga finishes even if its request has timed out
	own.trades--
	d.ledger.check(d.system, p)
	p.stop()
	d.loseDatabase()

	const resumes = "resume: running sagas and pending retries: 1"
	d.runRecover("--backup", before, "--until", until, "--dry-run").want(t, 0, resumes)
	if r := d.runRecover("--backup", during, "--until", "now", "--dry-run"); strings.Contains(r.stdout, "resume: ") {
		t.Errorf("the plan resumes a saga that ends during the replay:\n%s", r.stdout)
	}
	d.runRecover("--backup", during, "--yes").want(t, 0, resumes) // the pause in the backup has been resumed since
	p = d.start()
	d.ledger.check(d.system, p)
	p.stop()
}

// trimStorage deletes all records of the characters' storage topic, as retention would.
func (d *drill) trimStorage() {
	d.t.Helper()
	var tps []logrecord.TopicPartition
	for i := range int32(partitions) {
		tps = append(tps, logrecord.TopicPartition{Topic: d.names().StorageTopic("character"), Partition: i})
	}
	admin := d.admin()
	ends, err := admin.EndOffsets(d.t.Context(), tps)
	if err != nil {
		d.t.Fatal(err)
	}
	for tp := range ends {
		ends[tp] = max(0, ends[tp]-2) // a new owner reads the last record
	}
	if err := admin.DeleteRecordsBefore(d.t.Context(), ends); err != nil {
		d.t.Fatal(err)
	}
}

// Once retention has deleted changes, a new storage target must start from a backup.
func TestDrillNewTargetFromBackup(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.trimStorage()
	d.setTargets(devpostgres.Test(t).NewDatabase(t))
	d.command("db", "migrate").want(t, 0)
	d.command("platform", "update").want(t, 0)
	d.wantRed("db restore")
	var dir string
	d.ledger.during(p, func() { dir = d.backup() })
	d.command("db", "restore", dir, "--target", "copy").want(t, exitRefused, "not empty")
	d.command("db", "restore", dir, "--target", "kopy").want(t, 2, "main, copy")

	secondary := d.setTargets(devpostgres.Test(t).NewDatabase(t))
	d.ledger.during(p, func() { d.restore(dir, "--target", "copy") })
	p.stop()
	p = d.ledger.resume(d.system)
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	d.awaitSame(secondary)
	p.stop()
}

// A backup that is older than the retention of the log cannot catch up. A more recent one can, and the
// old one can still start a new log.
func TestDrillBackupOlderThanRetention(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	taken, old := time.Now(), d.backup()
	d.ledger.during(p, func() {})
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	d.trimStorage()
	recent := d.backup()
	d.ledger.trade(p)
	p.stop()

	d.loseDatabase()
	d.command("db", "restore", old).want(t, exitRefused, "no longer has the changes", "more recent backup", "recover --backup")
	d.tryRecover("--backup", old, "--until", "now", "--yes").want(t, exitRefused, "no longer has the changes")
	d.wantEmpty()
	d.restore(recent)
	p = d.ledger.resume(d.system)
	d.ledger.check(d.system, p)
	p.stop()

	d.loseDatabase()
	d.runRecover("--backup", old, "--yes").want(t, 0, "lost: acknowledged changes")
	d.ledger.expectBefore(taken)
	d.checkRecovered(d.ledger)
}

// A backup may lack a migration that leaves no trace in the schema, or belong to an earlier log than a
// secondary does.
func TestDrillOutdatedBackup(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	earlier := d.backup()
	p.stop()
	d.runRecover("--yes")
	d.checkRecovered(d.ledger)
	current := d.dsn
	d.execute("DELETE FROM rkcy_application_migrations WHERE version_id = (SELECT max(version_id) FROM rkcy_application_migrations)")
	unmigrated := d.backup("--wait", "0")

	d.loseDatabase()
	d.command("db", "restore", unmigrated).want(t, 0, "lacks migrations", "db migrate", "unmigrated values")
	d.loseDatabase()
	for range 2 { // the second run finds the backup restored
		d.tryRecover("--backup", unmigrated, "--until", "now", "--yes").want(t, exitRefused, "lacks migrations",
			"db migrate", "unmigrated values")
	}

	d.loseDatabase()
	d.setTargets(current)
	d.tryRecover("--backup", earlier, "--yes").want(t, exitRefused, "storage target copy", "make it the primary")
	d.wantEmpty()
}

// A damaged or unfinished backup changes neither the database nor the log.
func TestDrillCorruptBackup(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.publishLimits(77)
	dir := d.backup()
	d.command("db", "backup", dir).want(t, 2, "not empty")
	d.ledger.trade(p)
	p.stop()
	d.loseDatabase()
	flip := func(b []byte) []byte { b[len(b)/2] ^= 1; return b }
	halve := func(b []byte) []byte { return b[:len(b)/2] }
	for _, c := range []struct {
		file string
		edit func([]byte) []byte // nil removes the file
		want string
	}{
		{"database.dump", flip, "corrupt"}, {"database.dump", halve, "corrupt"}, {"database.dump", nil, "corrupt"},
		{"config-limits.json", flip, "corrupt"}, {"manifest.json", halve, "corrupt"}, {"manifest.json", nil, "unfinished"},
	} {
		damaged := filepath.Join(t.TempDir(), "copy")
		path := filepath.Join(damaged, c.file)
		if err := os.CopyFS(damaged, os.DirFS(dir)); err != nil {
			t.Fatal(err)
		}
		content, err := os.ReadFile(path)
		switch {
		case err != nil:
		case c.edit == nil:
			err = os.Remove(path)
		default:
			err = os.WriteFile(path, c.edit(content), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		d.command("db", "restore", damaged).want(t, exitRefused, c.file, c.want, "another backup")
		d.command("log", "recover", "--backup", damaged, "--yes").want(t, exitRefused, c.file, c.want, "another backup")
	}
	d.wantEmpty()
	d.restore(dir)
	p = d.ledger.resume(d.system)
	d.ledger.check(d.system, p)
	p.stop()
}

// A backup that cannot have all acknowledged trades is taken only on request, and says so.
func TestDrillBackupOfDatabaseThatIsBehind(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.command("platform", "pause", "player", "--reason", "drill").want(t, 0)
	d.backup() // a paused partition without locks holds nothing back
	d.command("platform", "pause", "--target", "main", "--reason", "drill").want(t, 0)
	d.command("platform", "resume", "player", "--reason", "drill").want(t, 0)
	d.ledger.trade(p)
	dir := filepath.Join(t.TempDir(), "backup")
	d.command("db", "backup", dir, "--wait", "5s").want(t, 4, "--wait 0")
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the failed backup has left %v (%v)", left, err)
	}
	p.kill()
	d.broker.Close()
	d.command("db", "backup", dir).want(t, 4, "--wait 0")
	d.command("db", "backup", dir, "--wait", "0").want(t, 0, "may lack transactions", "lacks the platform file")

	d.startBroker("")
	d.loseDatabase()
	// The players were resumed while the target was paused, so its copy of the pauses usually still has theirs.
	if r := d.runRecover("--backup", dir, "--yes"); strings.Contains(r.stdout+r.stderr, "paused until you resume it") {
		d.command("platform", "resume", "player", "--reason", "drill").want(t, 0)
	}
	d.checkRecovered(d.ledger)
}

// A planned move to other brokers loses nothing, and takes the config Concerns along.
func TestDrillMoveToAnotherCluster(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.publishLimits(77)
	p.stop()
	dir := d.backup()
	d.startBroker("")
	d.runRecover("--backup", dir, "--yes")
	d.command("config", "show").want(t, 0, `"max_characters_per_player":77`)
	d.checkRecovered(d.ledger)
}

// Staging starts from a backup of production, which keeps running.
func TestDrillCloneFromBackup(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.publishLimits(77)
	dir := d.backup()
	staging := newSystem(t)
	staging.kafka, staging.dsn = d.kafka, d.dsn
	staging.command("log", "recover", "--clone", "--backup", dir, "--yes").want(t, exitRefused)
	staging.loseDatabase()
	staging.command("db", "restore", dir).want(t, exitRefused, "recover --clone --backup")
	staging.command("log", "recover", "--backup", dir, "--yes").want(t, exitRefused, "recover --clone")
	staging.runRecover("--clone", "--backup", dir, "--yes")
	staging.command("config", "show").want(t, 0, `"max_characters_per_player":77`)
	d.ledger.check(d.system, p)
	p.stop()
	staging.checkRecovered(d.ledger)
}

// The commands start the embedded servers, or use those that are running.
func TestDrillEmbeddedServersRecovered(t *testing.T) {
	longDrill(t)
	s := newEmbedded(t)
	embedded := func(args ...string) []string { return append(args, "--embedded", "--data-dir", s.dataDir) }
	s.command(embedded("db", "backup", filepath.Join(t.TempDir(), "none"))...).want(t, 2, "no data")
	p := s.start()
	l := newLedger(t, p.client())
	l.trade(p)
	running := s.backup(embedded()...)
	s.command(embedded("log", "recover", "--yes")...).want(t, exitRefused, "still running")
	l.trade(p)
	check := func(p *process) {
		t.Helper()
		// Other commands need the addresses, because the data is not in the working directory.
		l.check(&system{t: t, file: s.file, kafka: s.kafka, dsn: s.dsn}, p)
		p.stop()
	}
	check(p)
	lose := func(name string) {
		t.Helper()
		if err := os.RemoveAll(filepath.Join(s.dataDir, name)); err != nil {
			t.Fatal(err)
		}
	}

	lose("postgres")
	s.restore(embedded(running)...)
	check(l.resume(s))

	lose("kafka")
	s.refusedStart(exitRefused, "recover")
	s.runRecover(embedded("--yes")...)
	check(l.resume(s))

	stopped := s.backup(embedded()...)
	s.dataDir = reachableDir(t)
	s.runRecover(embedded("--backup", stopped, "--yes")...)
	check(l.resume(s))
}

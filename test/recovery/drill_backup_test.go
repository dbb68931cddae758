package recovery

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
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// submitter returns a client that submits transactions through the log, until the test ends.
func submitter(s *programtest.Platform) *txnsubmit.Client {
	s.T.Helper()
	version, err := registry.Current(s.T.Context(), s.KafkaConfig(), s.Names())
	if err != nil {
		s.T.Fatal(err)
	}
	producer, err := kafka.NewProducer(s.KafkaConfig())
	if err != nil {
		s.T.Fatal(err)
	}
	s.T.Cleanup(producer.Close)
	client, err := txnsubmit.New(txnsubmit.Config{Router: topology.NewRouter(version.GetConfig()), Sender: txntest.Delayer{Next: producer}})
	if err != nil {
		s.T.Fatal(err)
	}
	return client
}

// wantEmpty requires that the primary database has no tables.
func wantEmpty(s *programtest.Platform) {
	s.T.Helper()
	if n, err := programtest.Value[int64](s, "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"); err != nil || n != 0 {
		s.T.Fatalf("the database has %d tables, want none (%v)", n, err)
	}
}

// setTargets replaces the storage targets in the platform file with the primary and a secondary named
// "copy", and returns a platform through which to query the latter.
func setTargets(s *programtest.Platform, copyDSN string) *programtest.Platform {
	s.T.Helper()
	file, err := os.ReadFile(s.File)
	if err != nil {
		s.T.Fatal(err)
	}
	before, rest, _ := strings.Cut(string(file), "  targets:\n")
	_, after, _ := strings.Cut(rest, "processor:\n")
	s.WriteFile(fmt.Sprintf("%s  targets:\n    - {name: main, role: primary}\n"+
		"    - {name: copy, role: secondary, dsn: %q}\nprocessor:\n%s", before, copyDSN, after))
	return &programtest.Platform{T: s.T, DSN: copyDSN}
}

// awaitSame waits until another database has the same characters as the primary.
func awaitSame(s *programtest.Platform, other *programtest.Platform) {
	s.T.Helper()
	testkit.Eventually(s.T, "the targets have the same rows", func() error {
		want, err := storedCharacters(s)
		if err != nil {
			return err
		}
		got, err := storedCharacters(other)
		if err == nil && !maps.Equal(got, want) {
			err = fmt.Errorf("%d of %d rows differ", differences(got, want), len(want))
		}
		return err
	})
}

// publishLimits publishes a config Concern with one instance.
func publishLimits(s *programtest.Platform, characters int) {
	s.T.Helper()
	file := filepath.Join(s.T.TempDir(), "limits.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, "- {id: default, max_characters_per_player: %d}\n", characters), 0o600); err != nil {
		s.T.Fatal(err)
	}
	programtest.RPG(s.T, s.Env(), "config", "replace", "-f", file, "--platform-file", s.File).Want(s.T, 0)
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
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	publishLimits(d.Platform, 77)
	var dir string
	var began time.Time
	d.ledger.during(p, func() {
		began = time.Now()
		dir = d.Backup()
		t.Logf("measured: %s: backup under load %.1f s", t.Name(), time.Since(began).Seconds())
		d.ledger.awaitTrades(100)
		p.Kill()
	})
	conn, err := pgx.ParseConfig(d.DSN)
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
	d.LoseDatabase()
	d.File = filepath.Join(dir, "platform.json")

	d.Command("db", "restore", dir).Want(t, exitRefused, "recover --backup")
	d.Command("log", "recover", "--yes").Want(t, exitRefused, "--backup")
	d.Command("log", "recover", "--backup", dir, "--until", "now", "--yes").Want(t, exitRefused, "omit --until")
	d.RunRecover("--backup", dir, "--dry-run").Want(t, 0, "restore: ", "config Concern limits", "nothing was changed")
	wantEmpty(d.Platform)
	if topics := d.Topics(); len(topics) > 0 {
		t.Fatalf("a dry run has created the topics %v", topics)
	}
	d.RunRecover("--backup", dir, "--yes")
	d.Command("config", "show").Want(t, 0, `"max_characters_per_player":77`)
	d.Command("log", "recover", "--backup", dir, "--yes").Want(t, exitRefused, "not empty")
	d.ledger.expectBefore(began)
	checkRecovered(d.Platform, d.ledger)
}

// A lost primary is restored from a backup and catches up, so nothing is lost.
func TestDrillPrimaryLost(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDatabaseDrill(t)
	var dir string
	d.ledger.during(p, func() { dir = d.Backup() })
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	d.Command("db", "restore", dir).Want(t, exitRefused, "not empty")
	d.ledger.during(p, p.Kill)
	d.TryRecover("--backup", dir, "--yes").Want(t, exitRefused, "more recent than the backup")
	d.LoseDatabase()

	d.Command("db", "restore", dir, "--dry-run").Want(t, 0, "nothing was changed")
	wantEmpty(d.Platform)
	d.Restore(dir)
	p = d.ledger.resume(d.Platform)
	d.ledger.check(d.Platform, p)

	// The same works while the process keeps running. Its cache is cold, so the work that it accepts needs the database.
	p.Stop()
	d.DisablePreload()
	p = d.Start()
	client := submitter(d.Platform)
	conn, err := pgx.ParseConfig(d.DSN)
	if err != nil {
		t.Fatal(err)
	}
	server, name := &programtest.Platform{T: t, DSN: devpostgres.Test(t).DSN()}, pgx.Identifier{conn.Database}.Sanitize()
	server.Execute("DROP DATABASE " + name + " WITH (FORCE)")
	server.Execute("CREATE DATABASE " + name)
	for i, own := range d.ledger.pairs {
		request := programtest.Trade{LHS: own.payer, RHS: own.payee, Gold: 1}.Request()
		async := metadata.AppendToOutgoingContext(t.Context(), "prefer", "respond-async")
		switch i % 3 {
		case 0:
			_, err = p.Client().Trade(async, request)
		case 1:
			_, err = p.Client().Trade(metadata.AppendToOutgoingContext(async, "idempotency-key", "async "+own.payer), request)
		case 2:
			_, err = client.Submit(txntest.StartingAt(t.Context(), time.Now().Add(time.Second)), rpgv1.RpgServiceTrade(request).Step)
		}
		if err != nil {
			t.Fatalf("the trade of %s was not accepted: %v", own.payer, err)
		}
		own.trades++
	}
	testkit.Eventually(t, "status says why the work waits", func() error {
		if r := d.Command("status"); r.Code == 0 || !strings.Contains(r.Stdout, "[loads_failing]") {
			return fmt.Errorf("exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	d.WantRed("db restore")
	d.Restore(dir)
	d.ledger.check(d.Platform, p)
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// Every plain dump that is taken under load has only whole trades.
func TestDrillPlainDumpsAreExact(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	version, err := programtest.Value[int](d.Platform, "SELECT current_setting('server_version_num')::integer / 10000")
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
			run("pg_dump", "--format=custom", "--file", file, "--dbname", d.DSN)
			files = append(files, file)
			dumped, err := storedCharacters(d.Platform)
			testkit.Eventually(t, "the database advances", func() error {
				if now, failed := storedCharacters(d.Platform); err != nil || failed != nil || maps.Equal(now, dumped) {
					return fmt.Errorf("it is unchanged (%v, %v)", err, failed) //nolint:errorlint // either may be nil
				}
				return nil
			})
		}
	})
	p.Stop()
	last := int64(-1)
	for i, file := range files {
		d.LoseDatabase()
		run("pg_restore", "--dbname", d.DSN, file)
		rows, err := storedCharacters(d.Platform)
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
	p = d.ledger.resume(d.Platform)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// A backup and the log lead to the state just before a bad release, with every earlier trade. A
// secondary target that has the damage is replaced.
func TestDrillBadRelease(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	tooEarly := time.Now().Add(-time.Hour).Format(time.RFC3339)
	var dir string
	d.ledger.during(p, func() { dir = d.Backup() })
	p.Stop()
	secondary := setTargets(d.Platform, devpostgres.Test(t).NewDatabase(t))
	d.Command("db", "restore", dir, "--target", "copy").Want(t, 0)
	d.Command("platform", "update").Want(t, 0)
	p = d.Start()
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()

	// The bad release gives away gold, and trades continue on top of that.
	release, good := time.Now(), d.ledger.total()
	until := release.Format(time.RFC3339Nano)
	publishLimits(d.Platform, 99)
	p = d.Start()
	for _, own := range d.ledger.pairs {
		if _, err := audit.Call(t.Context(), p.Client().FundCharacter,
			&rpgv1.FundCharacterRequest{Id: own.payee, Currency: &rpgv1.Currency{Gold: 500}}); err != nil {
			t.Fatal(err)
		}
	}
	d.ledger.trade(p)
	late := d.Backup()
	awaitSame(d.Platform, secondary)
	d.Command("log", "recover", "--until", until, "--yes").Want(t, exitRefused, "still running")
	p.Stop()

	d.TryRecover("--until", until, "--yes").Want(t, exitRefused, "already past")
	d.LoseDatabase()
	d.Command("log", "recover", "--backup", dir, "--until", "yesterday", "--yes").Want(t, 2, "not a time")
	d.Command("log", "recover", "--backup", late, "--until", until, "--yes").Want(t, exitRefused, "already past")
	d.Command("log", "recover", "--backup", dir, "--until", tooEarly, "--yes").Want(t, exitRefused, "already past")
	d.Command("log", "recover", "--backup", dir, "--until", time.Now().Add(time.Hour).Format(time.RFC3339),
		"--yes").Want(t, exitRefused, "the log ends before")
	d.RunRecover("--backup", dir, "--until", until, "--dry-run").Want(t, 0, "replay: ", "lost: acknowledged changes",
		"stale: storage target copy", "config Concern limits")
	wantEmpty(d.Platform)
	var got struct {
		Transactions []string `json:"transactions"`
	}
	if err := json.Unmarshal([]byte(d.RunRecover("--backup", dir, "--until", until, "--yes", "--json").Stdout), &got); err != nil {
		t.Fatal(err)
	}
	if want := d.ledger.total() - good + int64(len(d.ledger.pairs)); int64(len(got.Transactions)) != want {
		t.Errorf("%d transactions are listed as lost, want %d", len(got.Transactions), want)
	}
	d.ledger.rewind(d.Platform)
	if d.ledger.total() != good {
		t.Errorf("the database has %d trades, want the %d from before the release", d.ledger.total(), good)
	}
	secondary = setTargets(d.Platform, devpostgres.Test(t).NewDatabase(t))
	d.Command("db", "restore", dir, "--target", "copy").Want(t, exitRefused, "after the last recovery")
	d.Restore(d.Backup(), "--target", "copy")
	checkRecovered(d.Platform, d.ledger)
	awaitSame(d.Platform, secondary)
}

// A time in the middle of the load divides the trades: the database gets none that began later. The
// recovery starts from a restored database, and is repeated after a failure in its last step.
func TestDrillReplayUnderLoadInterrupted(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	dir := d.Backup()
	var until, stored time.Time
	d.ledger.during(p, func() {
		stored = time.Now()
		d.Backup() // waits until the trades so far are in a cut
		until = time.Now()
		d.ledger.awaitTrades(500)
	})
	p.Stop()
	d.LoseDatabase()
	d.Restore(dir)
	args := []string{"--backup", dir, "--until", until.Format(time.RFC3339Nano), "--yes"}
	d.Execute("ALTER TABLE rkcy_position ADD CONSTRAINT interrupt CHECK (cut_number > 0)")
	if r := d.TryRecover(args...); r.Code == 0 || !strings.Contains(r.Stderr, "run again") {
		t.Fatalf("recover has exit code %d, want a failure in its last step:\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	d.Execute("ALTER TABLE rkcy_position DROP CONSTRAINT interrupt")
	d.RefusedStart(exitRefused, "recover")
	d.RunRecover(args...)

	d.ledger.expectBefore(stored)
	d.ledger.rewind(d.Platform)
	for _, own := range d.ledger.pairs {
		// A trade begins when the previous one is acknowledged. Reports have times in whole milliseconds.
		if n := len(own.times); own.times[n-2].After(until.Add(time.Millisecond)) {
			t.Errorf("%s has a trade that began %v after the time", own.payer, own.times[n-2].Sub(until))
		}
	}
	checkRecovered(d.Platform, d.ledger)
}

// A log that has lost changes cannot be replayed beyond them, but yields all earlier trades.
func TestDrillDamagedLogSalvaged(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	dir := d.Backup()
	d.ledger.during(p, func() {})
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
	// Only the last changes need the topic that is deleted.
	p = d.Start()
	programtest.CreatePlayer(t, p.Client(), "last")
	d.ledger.trade(p)
	d.Backup()
	until := recoveryPoint()
	d.ledger.trade(p)
	p.Stop()
	if err := d.KafkaAdmin().DeleteTopics(t.Context(), []string{d.Names().StorageTopic("player_username")}); err != nil {
		t.Fatal(err)
	}
	d.LoseDatabase()

	d.TryRecover("--backup", dir, "--until", until, "--yes").Want(t, exitRefused, "has been deleted", "--until now")
	wantEmpty(d.Platform)
	d.RunRecover("--backup", dir, "--until", "now", "--yes").Want(t, 0, "stops before the end of the log")
	checkRecovered(d.Platform, d.ledger)
}

// The plan counts the sagas that are running at the recovered state, whether that comes from the
// backup or from the replay, and the recovery finishes them.
func TestDrillSagaResumesFromBackup(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	before := d.Backup()
	partitionOf := func(id string) int32 { return logrecord.PartitionFor([]byte(id), programtest.Partitions) }
	own := d.ledger.pairs[slices.IndexFunc(d.ledger.pairs, func(p *pair) bool { return partitionOf(p.payer) != partitionOf(p.payee) })]
	// The payee returns one gold piece. The saga begins with the left-hand side, and then waits for the
	// payer's partition.
	request, paused := programtest.Trade{LHS: own.payee, RHS: own.payer, Gold: 1}.Request(), fmt.Sprint(partitionOf(own.payer))
	d.Command("platform", "pause", "character", paused, "--reason", "drill").Want(t, 0)
	client, done := p.Client(), make(chan error, 1)
	go func() {
		_, err := client.TradeSaga(t.Context(), request)
		done <- err
	}()
	testkit.Eventually(t, "the database has half of the saga", func() error {
		rows, err := storedCharacters(d.Platform)
		if received := rows[own.payee].gold - fortune; err == nil && received != own.trades-1 {
			err = fmt.Errorf("the payee has received %d", received)
		}
		return err
	})
	during, until := d.Backup(), recoveryPoint()
	d.Command("platform", "resume", "character", paused, "--reason", "drill").Want(t, 0)
	<-done // the saga finishes even if its request has timed out
	own.trades--
	d.ledger.check(d.Platform, p)
	p.Stop()
	d.LoseDatabase()

	const resumes = "resume: running sagas and pending retries: 1"
	d.RunRecover("--backup", before, "--until", until, "--dry-run").Want(t, 0, resumes)
	if r := d.RunRecover("--backup", during, "--until", "now", "--dry-run"); strings.Contains(r.Stdout, "resume: ") {
		t.Errorf("the plan resumes a saga that ends during the replay:\n%s", r.Stdout)
	}
	d.RunRecover("--backup", during, "--yes").Want(t, 0, resumes) // the pause in the backup has been resumed since
	p = d.Start()
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// trimStorage deletes all records of the characters' storage topic, as retention would.
func (d *drill) trimStorage() {
	d.T.Helper()
	var tps []logrecord.TopicPartition
	for i := range int32(programtest.Partitions) {
		tps = append(tps, logrecord.TopicPartition{Topic: d.Names().StorageTopic("character"), Partition: i})
	}
	admin := d.KafkaAdmin()
	ends, err := admin.EndOffsets(d.T.Context(), tps)
	if err != nil {
		d.T.Fatal(err)
	}
	for tp := range ends {
		ends[tp] = max(0, ends[tp]-2) // a new owner reads the last record
	}
	if err := admin.DeleteRecordsBefore(d.T.Context(), ends); err != nil {
		d.T.Fatal(err)
	}
}

// Once retention has deleted changes, a new storage target must start from a backup.
func TestDrillNewTargetFromBackup(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	d.trimStorage()
	setTargets(d.Platform, devpostgres.Test(t).NewDatabase(t))
	d.Command("db", "migrate").Want(t, 0)
	d.Command("platform", "update").Want(t, 0)
	d.WantRed("db restore")
	var dir string
	d.ledger.during(p, func() { dir = d.Backup() })
	d.Command("db", "restore", dir, "--target", "copy").Want(t, exitRefused, "not empty")
	d.Command("db", "restore", dir, "--target", "kopy").Want(t, 2, "main, copy")

	secondary := setTargets(d.Platform, devpostgres.Test(t).NewDatabase(t))
	d.ledger.during(p, func() { d.Restore(dir, "--target", "copy") })
	p.Stop()
	p = d.ledger.resume(d.Platform)
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	awaitSame(d.Platform, secondary)
	p.Stop()
}

// A backup that is older than the retention of the log cannot catch up. A more recent one can, and the
// old one can still start a new log.
func TestDrillBackupOlderThanRetention(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	taken, old := time.Now(), d.Backup()
	d.ledger.during(p, func() {})
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	d.trimStorage()
	recent := d.Backup()
	d.ledger.trade(p)
	p.Stop()

	d.LoseDatabase()
	d.Command("db", "restore", old).Want(t, exitRefused, "no longer has the changes", "more recent backup", "recover --backup")
	d.TryRecover("--backup", old, "--until", "now", "--yes").Want(t, exitRefused, "no longer has the changes")
	wantEmpty(d.Platform)
	d.Restore(recent)
	p = d.ledger.resume(d.Platform)
	d.ledger.check(d.Platform, p)
	p.Stop()

	d.LoseDatabase()
	d.RunRecover("--backup", old, "--yes").Want(t, 0, "lost: acknowledged changes")
	d.ledger.expectBefore(taken)
	checkRecovered(d.Platform, d.ledger)
}

// A backup may lack a migration that leaves no trace in the schema, or belong to an earlier log than a
// secondary does.
func TestDrillOutdatedBackup(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	earlier := d.Backup()
	p.Stop()
	d.RunRecover("--yes")
	checkRecovered(d.Platform, d.ledger)
	current := d.DSN
	d.Execute("DELETE FROM rkcy_application_migrations WHERE version_id = (SELECT max(version_id) FROM rkcy_application_migrations)")
	unmigrated := d.Backup("--wait", "0")

	d.LoseDatabase()
	d.Command("db", "restore", unmigrated).Want(t, 0, "lacks migrations", "db migrate", "unmigrated values")
	d.LoseDatabase()
	for range 2 { // the second run finds the backup restored
		d.TryRecover("--backup", unmigrated, "--until", "now", "--yes").Want(t, exitRefused, "lacks migrations",
			"db migrate", "unmigrated values")
	}

	d.LoseDatabase()
	setTargets(d.Platform, current)
	d.TryRecover("--backup", earlier, "--yes").Want(t, exitRefused, "storage target copy", "make it the primary")
	wantEmpty(d.Platform)
}

// A damaged or unfinished backup changes neither the database nor the log.
func TestDrillCorruptBackup(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	publishLimits(d.Platform, 77)
	dir := d.Backup()
	d.Command("db", "backup", dir).Want(t, 2, "not empty")
	d.ledger.trade(p)
	p.Stop()
	d.LoseDatabase()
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
		d.Command("db", "restore", damaged).Want(t, exitRefused, c.file, c.want, "another backup")
		d.Command("log", "recover", "--backup", damaged, "--yes").Want(t, exitRefused, c.file, c.want, "another backup")
	}
	wantEmpty(d.Platform)
	d.Restore(dir)
	p = d.ledger.resume(d.Platform)
	d.ledger.check(d.Platform, p)
	p.Stop()
}

// A backup that cannot have all acknowledged trades is taken only on request, and says so.
func TestDrillBackupOfDatabaseThatIsBehind(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	d.Command("platform", "pause", "player", "--reason", "drill").Want(t, 0)
	d.Backup() // a paused partition without locks holds nothing back
	d.Command("platform", "pause", "--target", "main", "--reason", "drill").Want(t, 0)
	d.Command("platform", "resume", "player", "--reason", "drill").Want(t, 0)
	d.ledger.trade(p)
	dir := filepath.Join(t.TempDir(), "backup")
	d.Command("db", "backup", dir, "--wait", "5s").Want(t, 4, "--wait 0")
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the failed backup has left %v (%v)", left, err)
	}
	p.Kill()
	d.broker.Close()
	d.Command("db", "backup", dir).Want(t, 4, "--wait 0")
	d.Command("db", "backup", dir, "--wait", "0").Want(t, 0, "may lack transactions", "lacks the platform file")

	d.startBroker("")
	d.LoseDatabase()
	// The players were resumed while the target was paused, so its copy of the pauses usually still has theirs.
	if r := d.RunRecover("--backup", dir, "--yes"); strings.Contains(r.Stdout+r.Stderr, "paused until you resume it") {
		d.Command("platform", "resume", "player", "--reason", "drill").Want(t, 0)
	}
	checkRecovered(d.Platform, d.ledger)
}

// A planned move to other brokers loses nothing, and takes the config Concerns along.
func TestDrillMoveToAnotherCluster(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	publishLimits(d.Platform, 77)
	p.Stop()
	dir := d.Backup()
	d.startBroker("")
	d.RunRecover("--backup", dir, "--yes")
	d.Command("config", "show").Want(t, 0, `"max_characters_per_player":77`)
	checkRecovered(d.Platform, d.ledger)
}

// Staging starts from a backup of production, which keeps running.
func TestDrillCloneFromBackup(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	publishLimits(d.Platform, 77)
	dir := d.Backup()
	staging := programtest.NewPlatform(t)
	staging.Kafka, staging.DSN = d.Kafka, d.DSN
	staging.Command("log", "recover", "--clone", "--backup", dir, "--yes").Want(t, exitRefused)
	staging.LoseDatabase()
	staging.Command("db", "restore", dir).Want(t, exitRefused, "recover --clone --backup")
	staging.Command("log", "recover", "--backup", dir, "--yes").Want(t, exitRefused, "recover --clone")
	staging.RunRecover("--clone", "--backup", dir, "--yes")
	staging.Command("config", "show").Want(t, 0, `"max_characters_per_player":77`)
	d.ledger.check(d.Platform, p)
	p.Stop()
	checkRecovered(staging, d.ledger)
}

// The commands start the embedded servers, or use those that are running.
func TestDrillEmbeddedServersRecovered(t *testing.T) {
	programtest.LongDrill(t)
	s := programtest.NewEmbedded(t)
	embedded := func(args ...string) []string { return append(args, "--embedded", "--data-dir", s.DataDir) }
	s.Command(embedded("db", "backup", filepath.Join(t.TempDir(), "none"))...).Want(t, 2, "no data")
	p := s.Start()
	l := newLedger(t, p.Client())
	l.trade(p)
	running := s.Backup(embedded()...)
	s.Command(embedded("log", "recover", "--yes")...).Want(t, exitRefused, "still running")
	l.trade(p)
	check := func(p *programtest.Process) {
		t.Helper()
		// Other commands need the addresses, because the data is not in the working directory.
		l.check(&programtest.Platform{T: t, File: s.File, Kafka: s.Kafka, DSN: s.DSN}, p)
		p.Stop()
	}
	check(p)
	lose := func(name string) {
		t.Helper()
		if err := os.RemoveAll(filepath.Join(s.DataDir, name)); err != nil {
			t.Fatal(err)
		}
	}

	lose("postgres")
	s.Restore(embedded(running)...)
	check(l.resume(s))

	lose("kafka")
	s.RefusedStart(exitRefused, "recover")
	s.RunRecover(embedded("--yes")...)
	check(l.resume(s))

	stopped := s.Backup(embedded()...)
	s.DataDir = programtest.ReachableDir(t)
	s.RunRecover(embedded("--backup", stopped, "--yes")...)
	check(l.resume(s))
}

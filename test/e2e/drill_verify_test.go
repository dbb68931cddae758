package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/verify"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// exitDifferent is the exit code of a verification that has found differences.
const exitDifferent = 1

// editByHand runs statements that bypass the write guard.
func (s *system) editByHand(sql string) {
	s.t.Helper()
	s.command("db", "sql", "--write", "SET LOCAL rkcy.writer = 'on'; "+sql).want(s.t, 0)
}

// awaitIndexes waits until the platform has rebuilt the indexes of Concerns whose tables were edited.
func (s *system) awaitIndexes(concerns ...string) {
	s.t.Helper()
	testkit.Eventually(s.t, "all indexes are complete", func() error {
		n, err := value[int](s, "SELECT count(*) FROM rkcy_index WHERE concern = ANY($1) AND (stale OR state <> 'complete')", concerns)
		if err == nil && n > 0 {
			return fmt.Errorf("%d are not", n)
		}
		if r := s.command("status"); strings.Contains(r.stdout, "[index_unavailable]") { // the rebuild has yet to end
			return fmt.Errorf("status shows:\n%s", r.stdout)
		}
		return err
	})
}

// giveGold returns the statement that gives a character 5,000,000 gold.
func giveGold(id string) string {
	return fmt.Sprintf(`UPDATE "character" SET currency = jsonb_set(currency, '{gold}', '"5000000"') WHERE id = '%s';`, id)
}

// verification is the output of "db verify --json".
type verification struct {
	Tables []struct {
		Concern                               string
		Checked, Unchecked, Cached, Different int
	}
	Differences []struct{ Key, Kind string }
}

// wantDifferences runs "db verify", and requires exactly the given differences, each written as "KIND KEY".
func (s *system) wantDifferences(want ...string) (v verification) {
	s.t.Helper()
	r := s.command("db", "verify", "--json").want(s.t, min(len(want), exitDifferent))
	if err := json.Unmarshal([]byte(r.stdout), &v); err != nil {
		s.t.Fatal(err)
	}
	var got []string
	for _, d := range v.Differences {
		got = append(got, d.Kind+" "+d.Key)
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		s.t.Fatalf("the differences are %q, want %q:\n%s", got, want, r.stdout)
	}
	return v
}

// characterCounts returns the numbers of checked, unchecked and cached characters.
func (v verification) characterCounts() [3]int {
	for _, t := range v.Tables {
		if t.Concern == "character" {
			return [3]int{t.Checked, t.Unchecked, t.Cached}
		}
	}
	return [3]int{}
}

func (s *system) repair(concern, key, from string) result {
	s.t.Helper()
	return s.command("instance", "repair", concern, key, "--from", from, "--reason", "edited by hand")
}

// duringOthers calls fn while all pairs but the first two trade, whose rows therefore keep an edit.
func (l *ledger) duringOthers(p *process, fn func()) {
	l.t.Helper()
	all := l.pairs
	l.pairs = all[2:]
	defer func() { l.pairs = all }()
	l.during(p, fn)
}

// checkAcrossRestart checks the balances, restarts the process, and checks them again as the database has them.
func (d *drill) checkAcrossRestart(p *process) {
	d.t.Helper()
	// Finish the pending trades, but leave the repaired rows as they are.
	if err := (&ledger{t: d.t, pairs: d.ledger.pairs[2:]}).run(d.t.Context(), p.client(), 1); err != nil {
		d.t.Fatal(err)
	}
	d.ledger.check(d.system, p)
	p.stop()
	p = d.start()
	d.ledger.check(d.system, p)
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	d.wantDifferences()
	p.stop()
}

// An update by hand is refused. If the guard is bypassed, the edit is found and undone.
func TestDrillRowUpdatedByHand(t *testing.T) {
	t.Parallel()
	d, p := newDrill(t, "")
	id := d.ledger.pairs[0].payer
	d.ledger.duringOthers(p, func() {
		d.command("db", "sql", "--write", giveGold(id)).want(t, exitRefused, "reserved for the Concern character", "instance update")
		d.wantDifferences()

		d.editByHand(giveGold(id))
		d.command("instance", "show", "character", id).want(t, 0, "differs", "5000000")
		d.command("db", "verify").want(t, exitDifferent, "edited", id, "5000000", "instance repair")
		d.wantRed("instance repair character")
		d.command("instance", "repair", "character", id, "--from", "log", "--dry-run").want(t, 0, "write:", "nothing was done")
		d.wantRed("instance repair character")
		d.repair("character", id, "log").want(t, 0, "done, transaction")
		d.awaitIndexes("character")
		d.command("status").want(t, 0)
		d.command("platform", "show", "--audit").want(t, 0, "repair", "edited by hand", "written by transaction")
		d.command("instance", "show", "character", id).want(t, 0, "up to date")
	})
	d.checkAcrossRestart(p)
}

// All kinds of edits are found and repaired, also after a processor has loaded the rows.
func TestDrillRowsEditedWhileStopped(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	p.stop()
	d.disablePreload() // so that the cache has only the edits that the test reads
	a, b := d.ledger.pairs[0], d.ledger.pairs[1]
	d.command("db", "sql", "--write", `ALTER TABLE "character" DISABLE TRIGGER USER;`+giveGold(a.payer)).want(t, 0)
	d.command("status", "--deep").want(t, 1, "write guard is missing or disabled", "db migrate")
	d.command("db", "migrate").want(t, 0)
	d.command("db", "sql", "--write", giveGold(a.payer)).want(t, exitRefused, "reserved")
	d.editByHand(fmt.Sprintf(
		`INSERT INTO "character" SELECT 'ghost', player_id, fullname, active, currency, items, 1, now() FROM "character" WHERE id = '%[1]s';
DELETE FROM "character" WHERE id = '%[1]s';
UPDATE "character" SET items = '[{"id": "sword"}]' WHERE id = '%[2]s';
UPDATE "character" SET currency = '[1]' WHERE id = '%[3]s';
UPDATE player SET username = 'renamed' WHERE id = 'owner0'`, a.payee, b.payer, b.payee))
	rows := []string{
		"edited " + a.payer, "deleted " + a.payee, "inserted ghost", "edited " + b.payer,
		"unreadable " + b.payee, "edited owner0",
	}
	d.wantDifferences(rows...)
	d.repair("character", a.payer, "log").want(t, exitRefused, "no processor")

	p = d.start()
	if _, err := audit.Call(t.Context(), p.client().ReadCharacter, &rpgv1.ReadCharacterRequest{Id: a.payer}); err != nil {
		t.Fatal(err)
	}
	d.awaitIndexes("player") // the rebuild loads the edited row
	d.ledger.duringOthers(p, func() {
		d.wantDifferences(append(rows, "cached "+a.payer, "cached owner0")...)
		d.repair("character", b.payee, "log").want(t, exitRefused, "delete it")
		d.editByHand(fmt.Sprintf(`DELETE FROM "character" WHERE id = '%s'`, b.payee))
		for _, id := range []string{a.payer, a.payee, b.payer, b.payee, "ghost"} {
			d.repair("character", id, "log").want(t, 0, "done, transaction")
		}
		d.wantRed("instance repair player")
		d.repair("player", "owner0", "database").want(t, 0, "renamed")
		d.awaitIndexes("player", "character")
		d.command("status").want(t, 0)
		d.wantDifferences()
	})
	for name, want := range map[string]codes.Code{"renamed": codes.AlreadyExists, "owner0": codes.OK} {
		_, err := audit.Call(t.Context(), p.client().CreatePlayer,
			&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "new-" + name, Username: name}})
		if status.Code(err) != want {
			t.Errorf("a new player with the username %q: error %v, want %v", name, err, want)
		}
	}
	d.checkAcrossRestart(p)
}

// Trades, a deleted instance, a rejected row, a lagging database and a repartitioning cause no alarm.
func TestDrillVerifyUnderLoad(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	d.command("db", "sql", "--write", `ALTER TABLE "character" ADD CONSTRAINT decent CHECK (fullname <> 'rude')`).want(t, 0)
	for _, id := range []string{"rude", "idle", "gone"} {
		if _, err := audit.Call(t.Context(), p.client().CreateCharacter,
			&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: id, PlayerId: "owner0", Fullname: id}}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := audit.Call(t.Context(), p.client().DeleteCharacter, &rpgv1.DeleteCharacterRequest{Id: "gone"}); err != nil {
		t.Fatal(err)
	}
	n := 2*len(d.ledger.pairs) + 2
	d.ledger.during(p, func() {
		d.ledger.awaitTrades(500)
		for range 5 {
			if got := d.wantDifferences().characterCounts(); got != [3]int{n, 0, n} {
				t.Errorf("%v characters are checked, unchecked and cached, want %d, 0 and %[2]d", got, n)
			}
		}
		d.repair("character", "idle", "database").want(t, 0, "nothing differs", "done, transaction")
		d.command("platform", "pause", "--target", "main", "--reason", "drill").want(t, 0)
		d.ledger.awaitTrades(200)
		d.wantDifferences()
		d.command("platform", "resume", "--target", "main", "--reason", "drill").want(t, 0)

		file, err := os.ReadFile(d.file)
		if err != nil {
			t.Fatal(err)
		}
		d.write(strings.ReplaceAll(string(file), fmt.Sprint("partitions: ", partitions), "partitions: 6"))
		d.repartition()
		d.ledger.awaitTrades(200)
		if got := d.wantDifferences().characterCounts(); got[0] != n {
			t.Errorf("%d characters are checked after the repartitioning, want %d", got[0], n)
		}
	})
	d.command("db", "sql", "--write", `ALTER TABLE "character" DROP CONSTRAINT decent`).want(t, 0)
	d.command("platform", "resume", "--rejected-rows").want(t, 0)
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	p.stop()
	d.editByHand(`UPDATE "character" SET fullname = 'busy' WHERE id = 'idle'`)
	if got, want := d.verifyInPasses(),
		(verify.Summary{Concern: "character", Target: "main", Checked: int64(n), Different: 1}); got != want {
		t.Errorf("the result of several passes is %+v, want %+v", got, want)
	}
	d.editByHand(`UPDATE "character" SET fullname = 'idle' WHERE id = 'idle'`)
}

// verifyInPasses verifies the characters of a stopped platform as if their table did not fit in memory.
func (s *system) verifyInPasses() verify.Summary {
	s.t.Helper()
	version, err := registry.Current(s.t.Context(), s.stream(), s.names())
	if err != nil {
		s.t.Fatal(err)
	}
	mappings := []rkcyimpl.Mapping{rpgv1.CharacterMapping()}
	target, err := pg.Open(pg.Config{DSN: s.dsn, Mappings: mappings})
	if err != nil {
		s.t.Fatal(err)
	}
	defer target.Close()
	size, err := value[int64](s, `SELECT pg_table_size('"character"')`)
	if err != nil {
		s.t.Fatal(err)
	}
	v, err := verify.New(verify.Config{
		Log: s.stream(), Published: version.GetConfig(), Mappings: mappings,
		Targets: map[string]*pg.Target{"main": target}, PassBytes: size / 2,
	})
	if err != nil {
		s.t.Fatal(err)
	}
	defer v.Close()
	summaries, err := v.Verify(s.t.Context(), verify.Request{
		Concerns: []string{"character"}, Targets: []string{"main"}, Found: func(verify.Difference) {}, Progress: func(float64) {},
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return summaries[0]
}

// expireChanges deletes the changes of a Concern that the database has applied.
func (d *drill) expireChanges(concern string) {
	t := d.t
	t.Helper()
	admin, err := kafka.NewAdmin(d.stream())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	applied := map[logrecord.TopicPartition]int64{}
	for i := range int32(partitions) {
		next, err := value[int64](d.system,
			"SELECT coalesce(max(next_offset), 0) FROM rkcy_applied_offset WHERE concern = $1 AND partition = $2", concern, i)
		if err != nil {
			t.Fatal(err)
		}
		applied[logrecord.TopicPartition{Topic: d.names().StorageTopic(concern), Partition: i}] = next
	}
	if err := admin.DeleteRecordsBefore(t.Context(), applied); err != nil {
		t.Fatal(err)
	}
}

// Rows whose last change has expired are counted as unchecked. The cache can still expose and undo an
// edit, and the expiry does not clear a difference that was found before.
func TestDrillVerifyAfterRetention(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	a, n := d.ledger.pairs[0], 2*len(d.ledger.pairs)
	d.editByHand(giveGold(a.payer))
	d.wantDifferences("edited " + a.payer)
	d.expireChanges("character")
	if got := d.wantDifferences("uncertain " + a.payer).characterCounts(); got != [3]int{0, n, n} {
		t.Errorf("%v characters are checked, unchecked and cached, want 0, %d and %[2]d", got, n)
	}
	d.command("instance", "show", "character", a.payer).want(t, 0, "not checked against the log")
	d.command("platform", "pause", "character", "--reason", "drill").want(t, 0)
	d.command("db", "verify").want(t, exitDifferent, "unresolved", fmt.Sprintf("unchecked: %d rows", n))
	d.wantRed("instance repair character")
	d.command("platform", "resume", "character", "--reason", "drill").want(t, 0)
	d.repair("character", a.payer, "log").want(t, exitRefused, "does not have the last change")
	d.editByHand(fmt.Sprintf(`UPDATE "character" SET currency = '{"gold": "%d"}' WHERE id = '%s'`, fortune-a.trades, a.payer))
	d.repair("character", a.payer, "database").want(t, 0, "done, transaction")

	d.ledger.check(d.system, p) // fills the cache
	d.editByHand(giveGold(a.payee))
	d.wantDifferences("uncertain " + a.payee)
	d.repair("character", a.payee, "cache").want(t, 0, "done, transaction")
	d.checkAcrossRestart(p)
}

// The expiry of the changes neither clears the differences beyond the recorded keys, nor lets a repair
// bypass a unique index. The remedies for those differences, and for an erasure of a recorded key, work.
func TestDrillManyEditsExpire(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	create := func(id, username string) error {
		_, err := audit.Call(t.Context(), p.client().CreatePlayer,
			&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: username}})
		return err
	}
	for i := range 23 {
		if id := fmt.Sprint("many", i); create(id, id) != nil {
			t.Fatalf("%s was not created", id)
		}
	}
	for _, id := range []string{personal, "ghost"} {
		if create(id, id) != nil {
			t.Fatalf("%s was not created", id)
		}
		if _, err := audit.Call(t.Context(), p.client().DeletePlayer, &rpgv1.DeletePlayerRequest{Id: id}); err != nil {
			t.Fatal(err)
		}
	}
	d.command("instance", "erase", "player", personal, "--dry-run").want(t, 0) // waits for the database

	// A verification does not copy the key of a deleted instance to the process topics.
	admin, err := kafka.NewAdmin(d.stream())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	var tps []logrecord.TopicPartition
	for i := range int32(partitions) {
		tps = append(tps, logrecord.TopicPartition{Topic: d.names().ProcessTopic("player"), Partition: i})
	}
	from, fromErr := admin.EndOffsets(t.Context(), tps)
	d.wantDifferences()
	until, untilErr := admin.EndOffsets(t.Context(), tps)
	if err := errors.Join(fromErr, untilErr, d.stream().Live(t.Context(), from, until, func(records []logrecord.Record) error {
		if slices.ContainsFunc(records, func(r logrecord.Record) bool { return hasPersonal(r.Value) }) {
			t.Error("verify has sent the key of a deleted instance")
		}
		return nil
	})); err != nil {
		t.Fatal(err)
	}

	const unnoticed = "SET LOCAL session_replication_role = replica; " // or a rebuild of the indexes would load the row
	d.editByHand(unnoticed + `CREATE TABLE saved AS SELECT * FROM player WHERE id = 'owner0'; UPDATE saved SET id = 'ghost';
INSERT INTO player SELECT * FROM saved; DROP TABLE saved`)
	d.wantDifferences("inserted ghost")
	d.editByHand(unnoticed + `DELETE FROM player WHERE id = 'ghost'`)
	d.command("instance", "erase", "player", "ghost", "--dry-run").want(t, exitRefused, "recorded as different", "verify player")
	d.command("db", "verify", "player").want(t, 0)
	d.command("instance", "erase", "player", "ghost", "--dry-run").want(t, 0)

	d.editByHand(`UPDATE player SET username = 'x' || username WHERE id LIKE 'many%'`)
	d.command("db", "verify", "player").want(t, exitDifferent, "23 differences")
	d.expireChanges("player")
	p.stop()
	d.disablePreload()
	p = d.start()
	if _, err := audit.Call(t.Context(), p.client().ReadPlayer, &rpgv1.ReadPlayerRequest{Id: "many0"}); err != nil { // caches the edit
		t.Fatal(err)
	}
	d.command("db", "verify", "player").want(t, exitDifferent, "20 differences", "3 more differences", "--acknowledge")
	d.editByHand(`UPDATE player SET username = id WHERE id LIKE 'many%'`)
	for i := range 23 {
		d.repair("player", fmt.Sprint("many", i), "database").want(t, 0, "done, transaction")
	}
	d.awaitIndexes("player")
	if err := create("second", "many0"); status.Code(err) != codes.AlreadyExists {
		t.Errorf("a new player with a repaired username: error %v, want ALREADY_EXISTS", err)
	}
	d.command("db", "verify", "player").want(t, exitDifferent, "3 more differences")
	d.wantRed("verify player")
	d.command("db", "verify", "player", "--acknowledge", "all are repaired").want(t, 0, "no differences")
	d.command("status").want(t, 0)
	d.command("platform", "show", "--audit").want(t, 0, "all are repaired")
	p.stop()
}

// restoreInPlace replaces the database with a copy of a backup, and disconnects its clients.
func (d *drill) restoreInPlace(backup string) {
	d.t.Helper()
	var names []any
	for _, dsn := range []string{d.dsn, backup} {
		c, err := pgx.ParseConfig(dsn)
		if err != nil {
			d.t.Fatal(err)
		}
		names = append(names, pgx.Identifier{c.Database}.Sanitize())
	}
	conn, err := pgx.Connect(d.t.Context(), devpostgres.Test(d.t).DSN())
	if err != nil {
		d.t.Fatal(err)
	}
	defer func() { _ = conn.Close(d.t.Context()) }()
	for _, sql := range []string{
		fmt.Sprintf("DROP DATABASE %s WITH (FORCE)", names[0]), fmt.Sprintf("CREATE DATABASE %s TEMPLATE %s", names...),
	} {
		if _, err := conn.Exec(d.t.Context(), sql); err != nil {
			d.t.Fatal(err)
		}
	}
}

// A database is restored beneath a running processor that has evicted the affected instances.
func TestDrillDatabaseRestoredBeneathProcessor(t *testing.T) {
	longDrill(t)
	d, p := newDrill(t, "")
	p.stop()
	backup := d.copyDatabase()
	file, err := os.ReadFile(d.file)
	if err != nil {
		t.Fatal(err)
	}
	d.write(strings.Replace(string(file), "workers: 2", "workers: 1\n  cache_bytes: 1MiB", 1))
	d.disablePreload()
	p = d.start()
	// evict creates large characters until the processor has none of the ledger's in memory.
	fillers := 0
	evict := func() {
		least := fillers + 12 // more than the cache holds
		testkit.Eventually(t, "the ledger's characters are evicted", func() error {
			for range 6 {
				fillers++
				id := fmt.Sprint("filler", fillers)
				if _, err := audit.Call(t.Context(), p.client().CreatePlayer,
					&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: id}}); err != nil {
					return err
				}
				if _, err := audit.Call(t.Context(), p.client().CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
					Id: id, PlayerId: id, Fullname: id, Items: []*rpgv1.Item{{Id: "book", Description: strings.Repeat("x", 100_000)}},
				}}); err != nil {
					return err
				}
			}
			if cached := d.wantDifferences().characterCounts()[2]; fillers < least || cached > 10 {
				return fmt.Errorf("%d characters are cached", cached)
			}
			return nil
		})
	}

	// Without a storage worker, the processor refuses to trade on the stale rows.
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	evict()
	d.command("platform", "pause", "--target", "main", "--reason", "drill").want(t, 0)
	testkit.Eventually(t, "the storage worker has stopped", func() error {
		var got struct{ Storage []struct{ Members []string } }
		if err := json.Unmarshal([]byte(d.command("status", "--json").stdout), &got); err != nil || len(got.Storage[0].Members) > 0 {
			return fmt.Errorf("the workers are %v (%v)", got.Storage, err) //nolint:errorlint // err may be nil
		}
		return nil
	})
	d.restoreInPlace(backup)
	for _, own := range d.ledger.pairs {
		if _, err := p.client().Trade(t.Context(),
			trade{lhs: own.payer, rhs: own.payee, gold: 1}.request()); status.Code(err) != codes.Unavailable {
			t.Fatalf("a trade on the restored database returned %v, want UNAVAILABLE", err)
		}
	}
	d.command("platform", "resume", "--target", "main", "--reason", "drill").want(t, 0)
	d.ledger.trade(p)
	d.ledger.check(d.system, p)

	// With one, the database heals by itself while the cached characters trade.
	evict()
	cold := &ledger{t: t, pairs: d.ledger.pairs[:2]}
	d.ledger.duringOthers(p, func() {
		d.restoreInPlace(backup)
		if err := cold.run(t.Context(), p.client(), 10); err != nil {
			t.Error(err)
		}
	})
	d.ledger.trade(p)
	d.ledger.check(d.system, p)
	d.wantDifferences()
	p.stop()
}

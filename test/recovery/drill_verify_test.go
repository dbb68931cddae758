package recovery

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
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// exitDifferent is the exit code of a verification that has found differences.
const exitDifferent = 1

// awaitIndexes waits until the platform has rebuilt the indexes of Concerns whose tables were edited.
func awaitIndexes(s *programtest.Platform, concerns ...string) {
	s.T.Helper()
	testkit.Eventually(s.T, "all indexes are complete", func() error {
		n, err := programtest.Value[int](s,
			"SELECT count(*) FROM rkcy_index WHERE concern = ANY($1) AND (stale OR state <> 'complete')", concerns)
		if err == nil && n > 0 {
			return fmt.Errorf("%d are not", n)
		}
		if r := s.Command("status"); strings.Contains(r.Stdout, "[index_unavailable]") { // the rebuild has yet to end
			return fmt.Errorf("status shows:\n%s", r.Stdout)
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
func wantDifferences(s *programtest.Platform, want ...string) (v verification) {
	s.T.Helper()
	r := s.Command("db", "verify", "--json").Want(s.T, min(len(want), exitDifferent))
	if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil {
		s.T.Fatal(err)
	}
	var got []string
	for _, d := range v.Differences {
		got = append(got, d.Kind+" "+d.Key)
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		s.T.Fatalf("the differences are %q, want %q:\n%s", got, want, r.Stdout)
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

func repair(s *programtest.Platform, concern, key, from string) programtest.Result {
	s.T.Helper()
	return s.Command("instance", "repair", concern, key, "--from", from, "--reason", "edited by hand")
}

// duringOthers calls fn while all pairs but the first two trade, whose rows therefore keep an edit.
func (l *ledger) duringOthers(p *programtest.Process, fn func()) {
	l.t.Helper()
	all := l.pairs
	l.pairs = all[2:]
	defer func() { l.pairs = all }()
	l.during(p, fn)
}

// checkAcrossRestart checks the balances, restarts the process, and checks them again as the database has them.
func (d *drill) checkAcrossRestart(p *programtest.Process) {
	d.T.Helper()
	// Finish the pending trades, but leave the repaired rows as they are.
	if err := (&ledger{t: d.T, pairs: d.ledger.pairs[2:]}).run(d.T.Context(), p.Client(), 1); err != nil {
		d.T.Fatal(err)
	}
	d.ledger.check(d.Platform, p)
	p.Stop()
	p = d.Start()
	d.ledger.check(d.Platform, p)
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	wantDifferences(d.Platform)
	p.Stop()
}

// An update by hand is refused. If the guard is bypassed, the edit is found and undone.
func TestDrillRowUpdatedByHand(t *testing.T) {
	t.Parallel()
	d, p := newDrill(t, "")
	id := d.ledger.pairs[0].payer
	d.ledger.duringOthers(p, func() {
		d.Command("db", "sql", "--write", giveGold(id)).Want(t, exitRefused, "reserved for the Concern character", "instance update")
		wantDifferences(d.Platform)

		d.EditByHand(giveGold(id))
		d.Command("instance", "show", "character", id).Want(t, 0, "differs", "5000000")
		d.Command("db", "verify").Want(t, exitDifferent, "edited", id, "5000000", "instance repair")
		d.WantRed("instance repair character")
		d.Command("instance", "repair", "character", id, "--from", "log", "--dry-run").Want(t, 0, "write:", "nothing was done")
		d.WantRed("instance repair character")
		repair(d.Platform, "character", id, "log").Want(t, 0, "done, transaction")
		awaitIndexes(d.Platform, "character")
		d.Command("status").Want(t, 0)
		d.Command("platform", "show", "--audit").Want(t, 0, "repair", "edited by hand", "written by transaction")
		d.Command("instance", "show", "character", id).Want(t, 0, "up to date")
	})
	d.checkAcrossRestart(p)
}

// All kinds of edits are found and repaired, also after a processor has loaded the rows.
func TestDrillRowsEditedWhileStopped(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	p.Stop()
	d.DisablePreload() // so that the cache has only the edits that the test reads
	a, b := d.ledger.pairs[0], d.ledger.pairs[1]
	d.Command("db", "sql", "--write", `ALTER TABLE "character" DISABLE TRIGGER USER;`+giveGold(a.payer)).Want(t, 0)
	d.Command("status", "--deep").Want(t, 1, "write guard is missing or disabled", "db migrate")
	d.Command("db", "migrate").Want(t, 0)
	d.Command("db", "sql", "--write", giveGold(a.payer)).Want(t, exitRefused, "reserved")
	d.EditByHand(fmt.Sprintf(
		`INSERT INTO "character" SELECT 'ghost', player_id, fullname, active, currency, items, 1, now() FROM "character" WHERE id = '%[1]s';
DELETE FROM "character" WHERE id = '%[1]s';
UPDATE "character" SET items = '[{"id": "sword"}]' WHERE id = '%[2]s';
UPDATE "character" SET currency = '[1]' WHERE id = '%[3]s';
UPDATE player SET username = 'renamed' WHERE id = 'owner0'`, a.payee, b.payer, b.payee))
	rows := []string{
		"edited " + a.payer, "deleted " + a.payee, "inserted ghost", "edited " + b.payer,
		"unreadable " + b.payee, "edited owner0",
	}
	wantDifferences(d.Platform, rows...)
	repair(d.Platform, "character", a.payer, "log").Want(t, exitRefused, "no processor")

	p = d.Start()
	if _, err := audit.Call(t.Context(), p.Client().ReadCharacter, &rpgv1.ReadCharacterRequest{Id: a.payer}); err != nil {
		t.Fatal(err)
	}
	awaitIndexes(d.Platform, "player") // the rebuild loads the edited row
	d.ledger.duringOthers(p, func() {
		wantDifferences(d.Platform, append(rows, "cached "+a.payer, "cached owner0")...)
		repair(d.Platform, "character", b.payee, "log").Want(t, exitRefused, "delete it")
		d.EditByHand(fmt.Sprintf(`DELETE FROM "character" WHERE id = '%s'`, b.payee))
		for _, id := range []string{a.payer, a.payee, b.payer, b.payee, "ghost"} {
			repair(d.Platform, "character", id, "log").Want(t, 0, "done, transaction")
		}
		d.WantRed("instance repair player")
		repair(d.Platform, "player", "owner0", "database").Want(t, 0, "renamed")
		awaitIndexes(d.Platform, "player", "character")
		d.Command("status").Want(t, 0)
		wantDifferences(d.Platform)
	})
	for name, want := range map[string]codes.Code{"renamed": codes.AlreadyExists, "owner0": codes.OK} {
		_, err := audit.Call(t.Context(), p.Client().CreatePlayer,
			&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "new-" + name, Username: name}})
		if status.Code(err) != want {
			t.Errorf("a new player with the username %q: error %v, want %v", name, err, want)
		}
	}
	d.checkAcrossRestart(p)
}

// Trades, a deleted instance, a rejected row, a lagging database and a repartitioning cause no alarm.
func TestDrillVerifyUnderLoad(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	d.Command("db", "sql", "--write", `ALTER TABLE "character" ADD CONSTRAINT decent CHECK (fullname <> 'rude')`).Want(t, 0)
	for _, id := range []string{"rude", "idle", "gone"} {
		if _, err := audit.Call(t.Context(), p.Client().CreateCharacter,
			&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: id, PlayerId: "owner0", Fullname: id}}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := audit.Call(t.Context(), p.Client().DeleteCharacter, &rpgv1.DeleteCharacterRequest{Id: "gone"}); err != nil {
		t.Fatal(err)
	}
	n := 2*len(d.ledger.pairs) + 2
	d.ledger.during(p, func() {
		d.ledger.awaitTrades(500)
		for range 5 {
			if got := wantDifferences(d.Platform).characterCounts(); got != [3]int{n, 0, n} {
				t.Errorf("%v characters are checked, unchecked and cached, want %d, 0 and %[2]d", got, n)
			}
		}
		repair(d.Platform, "character", "idle", "database").Want(t, 0, "nothing differs", "done, transaction")
		d.Command("platform", "pause", "--target", "main", "--reason", "drill").Want(t, 0)
		d.ledger.awaitTrades(200)
		wantDifferences(d.Platform)
		d.Command("platform", "resume", "--target", "main", "--reason", "drill").Want(t, 0)

		file, err := os.ReadFile(d.File)
		if err != nil {
			t.Fatal(err)
		}
		d.WriteFile(strings.ReplaceAll(string(file), fmt.Sprint("partitions: ", programtest.Partitions), "partitions: 6"))
		d.Repartition()
		d.ledger.awaitTrades(200)
		if got := wantDifferences(d.Platform).characterCounts(); got[0] != n {
			t.Errorf("%d characters are checked after the repartitioning, want %d", got[0], n)
		}
	})
	d.Command("db", "sql", "--write", `ALTER TABLE "character" DROP CONSTRAINT decent`).Want(t, 0)
	d.Command("platform", "resume", "--rejected-rows").Want(t, 0)
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	p.Stop()
	d.EditByHand(`UPDATE "character" SET fullname = 'busy' WHERE id = 'idle'`)
	if got, want := verifyInPasses(d.Platform),
		(verify.Summary{Concern: "character", Target: "main", Checked: int64(n), Different: 1}); got != want {
		t.Errorf("the result of several passes is %+v, want %+v", got, want)
	}
	d.EditByHand(`UPDATE "character" SET fullname = 'idle' WHERE id = 'idle'`)
}

// verifyInPasses verifies the characters of a stopped platform as if their table did not fit in memory.
func verifyInPasses(s *programtest.Platform) verify.Summary {
	s.T.Helper()
	version, err := registry.Current(s.T.Context(), s.KafkaConfig(), s.Names())
	if err != nil {
		s.T.Fatal(err)
	}
	mappings := []rkcyimpl.Mapping{rpgv1.CharacterMapping()}
	target, err := pg.Open(pg.Config{DSN: s.DSN, Mappings: mappings})
	if err != nil {
		s.T.Fatal(err)
	}
	defer target.Close()
	size, err := programtest.Value[int64](s, `SELECT pg_table_size('"character"')`)
	if err != nil {
		s.T.Fatal(err)
	}
	v, err := verify.New(verify.Config{
		Log: s.KafkaConfig(), Published: version.GetConfig(), Mappings: mappings,
		Targets: map[string]*pg.Target{"main": target}, PassBytes: size / 2,
	})
	if err != nil {
		s.T.Fatal(err)
	}
	defer v.Close()
	summaries, err := v.Verify(s.T.Context(), verify.Request{
		Concerns: []string{"character"}, Targets: []string{"main"}, Found: func(verify.Difference) {}, Progress: func(float64) {},
	})
	if err != nil {
		s.T.Fatal(err)
	}
	return summaries[0]
}

// expireChanges deletes the changes of a Concern that the database has applied.
func (d *drill) expireChanges(concern string) {
	t := d.T
	t.Helper()
	admin, err := kafka.NewAdmin(d.KafkaConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	applied := map[logrecord.TopicPartition]int64{}
	for i := range int32(programtest.Partitions) {
		next, err := programtest.Value[int64](d.Platform,
			"SELECT coalesce(max(next_offset), 0) FROM rkcy_applied_offset WHERE concern = $1 AND partition = $2", concern, i)
		if err != nil {
			t.Fatal(err)
		}
		applied[logrecord.TopicPartition{Topic: d.Names().StorageTopic(concern), Partition: i}] = next
	}
	if err := admin.DeleteRecordsBefore(t.Context(), applied); err != nil {
		t.Fatal(err)
	}
}

// Rows whose last change has expired are counted as unchecked. The cache can still expose and undo an
// edit, and the expiry does not clear a difference that was found before.
func TestDrillVerifyAfterRetention(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	a, n := d.ledger.pairs[0], 2*len(d.ledger.pairs)
	d.EditByHand(giveGold(a.payer))
	wantDifferences(d.Platform, "edited "+a.payer)
	d.expireChanges("character")
	if got := wantDifferences(d.Platform, "uncertain "+a.payer).characterCounts(); got != [3]int{0, n, n} {
		t.Errorf("%v characters are checked, unchecked and cached, want 0, %d and %[2]d", got, n)
	}
	d.Command("instance", "show", "character", a.payer).Want(t, 0, "not checked against the log")
	d.Command("platform", "pause", "character", "--reason", "drill").Want(t, 0)
	d.Command("db", "verify").Want(t, exitDifferent, "unresolved", fmt.Sprintf("unchecked: %d rows", n))
	d.WantRed("instance repair character")
	d.Command("platform", "resume", "character", "--reason", "drill").Want(t, 0)
	repair(d.Platform, "character", a.payer, "log").Want(t, exitRefused, "does not have the last change")
	d.EditByHand(fmt.Sprintf(`UPDATE "character" SET currency = '{"gold": "%d"}' WHERE id = '%s'`, fortune-a.trades, a.payer))
	repair(d.Platform, "character", a.payer, "database").Want(t, 0, "done, transaction")

	d.ledger.check(d.Platform, p) // fills the cache
	d.EditByHand(giveGold(a.payee))
	wantDifferences(d.Platform, "uncertain "+a.payee)
	repair(d.Platform, "character", a.payee, "cache").Want(t, 0, "done, transaction")
	d.checkAcrossRestart(p)
}

// The expiry of the changes neither clears the differences beyond the recorded keys, nor lets a repair
// bypass a unique index. The remedies for those differences, and for an erasure of a recorded key, work.
func TestDrillManyEditsExpire(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	create := func(id, username string) error {
		_, err := audit.Call(t.Context(), p.Client().CreatePlayer,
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
		if _, err := audit.Call(t.Context(), p.Client().DeletePlayer, &rpgv1.DeletePlayerRequest{Id: id}); err != nil {
			t.Fatal(err)
		}
	}
	d.Command("instance", "erase", "player", personal, "--dry-run").Want(t, 0) // waits for the database

	// A verification does not copy the key of a deleted instance to the process topics.
	admin, err := kafka.NewAdmin(d.KafkaConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	var tps []logrecord.TopicPartition
	for i := range int32(programtest.Partitions) {
		tps = append(tps, logrecord.TopicPartition{Topic: d.Names().ProcessTopic("player"), Partition: i})
	}
	from, fromErr := admin.EndOffsets(t.Context(), tps)
	wantDifferences(d.Platform)
	until, untilErr := admin.EndOffsets(t.Context(), tps)
	if err := errors.Join(fromErr, untilErr, d.KafkaConfig().Live(t.Context(), from, until, func(records []logrecord.Record) error {
		if slices.ContainsFunc(records, func(r logrecord.Record) bool { return hasPersonal(r.Value) }) {
			t.Error("verify has sent the key of a deleted instance")
		}
		return nil
	})); err != nil {
		t.Fatal(err)
	}

	const unnoticed = "SET LOCAL session_replication_role = replica; " // or a rebuild of the indexes would load the row
	d.EditByHand(unnoticed + `CREATE TABLE saved AS SELECT * FROM player WHERE id = 'owner0'; UPDATE saved SET id = 'ghost';
INSERT INTO player SELECT * FROM saved; DROP TABLE saved`)
	wantDifferences(d.Platform, "inserted ghost")
	d.EditByHand(unnoticed + `DELETE FROM player WHERE id = 'ghost'`)
	d.Command("instance", "erase", "player", "ghost", "--dry-run").Want(t, exitRefused, "recorded as different", "verify player")
	d.Command("db", "verify", "player").Want(t, 0)
	d.Command("instance", "erase", "player", "ghost", "--dry-run").Want(t, 0)

	d.EditByHand(`UPDATE player SET username = 'x' || username WHERE id LIKE 'many%'`)
	d.Command("db", "verify", "player").Want(t, exitDifferent, "23 differences")
	d.expireChanges("player")
	p.Stop()
	d.DisablePreload()
	p = d.Start()
	if _, err := audit.Call(t.Context(), p.Client().ReadPlayer, &rpgv1.ReadPlayerRequest{Id: "many0"}); err != nil { // caches the edit
		t.Fatal(err)
	}
	d.Command("db", "verify", "player").Want(t, exitDifferent, "20 differences", "3 more differences", "--acknowledge")
	d.EditByHand(`UPDATE player SET username = id WHERE id LIKE 'many%'`)
	for i := range 23 {
		repair(d.Platform, "player", fmt.Sprint("many", i), "database").Want(t, 0, "done, transaction")
	}
	awaitIndexes(d.Platform, "player")
	if err := create("second", "many0"); status.Code(err) != codes.AlreadyExists {
		t.Errorf("a new player with a repaired username: error %v, want ALREADY_EXISTS", err)
	}
	d.Command("db", "verify", "player").Want(t, exitDifferent, "3 more differences")
	d.WantRed("verify player")
	d.Command("db", "verify", "player", "--acknowledge", "all are repaired").Want(t, 0, "no differences")
	d.Command("status").Want(t, 0)
	d.Command("platform", "show", "--audit").Want(t, 0, "all are repaired")
	p.Stop()
}

// restoreInPlace replaces the database with a copy of a backup, and disconnects its clients.
func (d *drill) restoreInPlace(backup string) {
	d.T.Helper()
	var names []any
	for _, dsn := range []string{d.DSN, backup} {
		c, err := pgx.ParseConfig(dsn)
		if err != nil {
			d.T.Fatal(err)
		}
		names = append(names, pgx.Identifier{c.Database}.Sanitize())
	}
	conn, err := pgx.Connect(d.T.Context(), devpostgres.Test(d.T).DSN())
	if err != nil {
		d.T.Fatal(err)
	}
	defer func() { _ = conn.Close(d.T.Context()) }()
	for _, sql := range []string{
		fmt.Sprintf("DROP DATABASE %s WITH (FORCE)", names[0]), fmt.Sprintf("CREATE DATABASE %s TEMPLATE %s", names...),
	} {
		if _, err := conn.Exec(d.T.Context(), sql); err != nil {
			d.T.Fatal(err)
		}
	}
}

// A database is restored beneath a running processor that has evicted the affected instances.
func TestDrillDatabaseRestoredBeneathProcessor(t *testing.T) {
	programtest.LongDrill(t)
	d, p := newDrill(t, "")
	p.Stop()
	backup := d.copyDatabase()
	file, err := os.ReadFile(d.File)
	if err != nil {
		t.Fatal(err)
	}
	d.WriteFile(strings.Replace(string(file), "workers: 2", "workers: 1\n  cache_bytes: 1MiB", 1))
	d.DisablePreload()
	p = d.Start()
	// evict creates large characters until the processor has none of the ledger's in memory.
	fillers := 0
	evict := func() {
		least := fillers + 12 // more than the cache holds
		testkit.Eventually(t, "the ledger's characters are evicted", func() error {
			for range 6 {
				fillers++
				id := fmt.Sprint("filler", fillers)
				if _, err := audit.Call(t.Context(), p.Client().CreatePlayer,
					&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: id}}); err != nil {
					return err
				}
				if _, err := audit.Call(t.Context(), p.Client().CreateCharacter, &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
					Id: id, PlayerId: id, Fullname: id, Items: []*rpgv1.Item{{Id: "book", Description: strings.Repeat("x", 100_000)}},
				}}); err != nil {
					return err
				}
			}
			if cached := wantDifferences(d.Platform).characterCounts()[2]; fillers < least || cached > 10 {
				return fmt.Errorf("%d characters are cached", cached)
			}
			return nil
		})
	}

	// Without a storage worker, the processor refuses to trade on the stale rows.
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	evict()
	d.Command("platform", "pause", "--target", "main", "--reason", "drill").Want(t, 0)
	testkit.Eventually(t, "the storage worker has stopped", func() error {
		var got struct{ Storage []struct{ Members []string } }
		if err := json.Unmarshal([]byte(d.Command("status", "--json").Stdout), &got); err != nil || len(got.Storage[0].Members) > 0 {
			return fmt.Errorf("the workers are %v (%v)", got.Storage, err) //nolint:errorlint // err may be nil
		}
		return nil
	})
	d.restoreInPlace(backup)
	for _, own := range d.ledger.pairs {
		if _, err := p.Client().Trade(t.Context(),
			programtest.Trade{LHS: own.payer, RHS: own.payee, Gold: 1}.Request()); status.Code(err) != codes.Unavailable {
			t.Fatalf("a trade on the restored database returned %v, want UNAVAILABLE", err)
		}
	}
	d.Command("platform", "resume", "--target", "main", "--reason", "drill").Want(t, 0)
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)

	// With one, the database heals by itself while the cached characters trade.
	evict()
	cold := &ledger{t: t, pairs: d.ledger.pairs[:2]}
	d.ledger.duringOthers(p, func() {
		d.restoreInPlace(backup)
		if err := cold.run(t.Context(), p.Client(), 10); err != nil {
			t.Error(err)
		}
	})
	d.ledger.trade(p)
	d.ledger.check(d.Platform, p)
	wantDifferences(d.Platform)
	p.Stop()
}

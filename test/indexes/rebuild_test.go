package indexes

import (
	"flag"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

var recoveryRows = flag.Int("recovery.rows", 100, "number of rows in TestRecoveryKeepsCompleteIndexes")

// A replay leaves out the changes of a deleted index, so a program that has the index again must rebuild it.
func TestRecoveryRebuildsIndexDeletedSinceBackup(t *testing.T) {
	v, backup := newVenue(t, 1), filepath.Join(t.TempDir(), "backup")
	v.awaitComplete()
	v.Command(v.app(), "db", "backup", backup)
	v.Must(v.put("bid", item{title: "bid", price: 100}))
	until := v.recoveryPoint()
	v.Must(v.deploy(0))
	awaitIndex(v.Platform, priceIndex(1), inPhase(rkcyv1.IndexState_PHASE_DECLARED))
	v.Command(v.app(), "platform", "delete-index", priceIndex(1))
	v.close()

	v.ReplaceDatabase()
	v.release = 1
	command := "log recover --backup " + backup + " --until " + until
	out, err := v.output(v.app(), strings.Fields(command+" --dry-run")...)
	if err != nil || strings.Count(out, "rebuild after the start") != 1 || !strings.Contains(out, "index "+priceIndex(1)) {
		t.Errorf("the dry run does not announce exactly that rebuild (%v):\n%s", err, out)
	}
	v.WantOutput(v.app(), command+" --yes", false)
	v.open()
	v.Must(v.check())
	v.verify()
}

// A rebuild puts the effect of an edit on the entries into the log, but not the edit. A backup that undoes the edit therefore
// gets entries that do not match its rows.
func TestBackupFromBeforeEditRebuildsIndexes(t *testing.T) {
	for _, procedure := range []string{"restore", "recover"} {
		t.Run(procedure, func(t *testing.T) {
			v, backup := newVenue(t, 1), filepath.Join(t.TempDir(), "backup")
			v.Must(v.put("bid", item{title: "bid", price: 100}))
			v.awaitComplete()
			v.close()
			v.Command(v.app(), "db", "backup", backup)
			v.Exec("UPDATE ticket SET score = 7")
			v.open()
			v.awaitComplete()
			v.Must(v.put("ask", item{title: "ask", price: 50}))
			v.model["bid"] = item{title: "bid", price: 7}
			until := v.recoveryPoint()
			v.Must(v.put("late", item{title: "late"}))
			v.close()

			v.ReplaceDatabase()
			v.model["bid"] = item{title: "bid", price: 100}
			if procedure == "restore" {
				v.Command(v.app(), "db", "restore", backup)
			} else {
				delete(v.model, "late")
				v.WantOutput(v.app(), "log recover --yes --backup "+backup+" --until "+until, false, "index "+priceIndex(1))
			}
			v.open()
			v.awaitRows()
			v.Must(v.check())
			v.verify()
		})
	}
}

// The rows that a migration inserts are in the indexes before any request relies on those again.
func TestMigrationThatInsertsRebuildsIndexes(t *testing.T) {
	v := newVenue(t, 1)
	v.Must(v.put("first", item{title: "first"}))
	v.Must(v.check()) // fills the cache
	rows, _ := v.migrate()
	v.awaitNoticed()
	maps.Copy(v.model, rows)
	v.Must(v.check())

	// A processor that starts after the migration waits for the rebuild, even if no storage worker runs.
	v.close()
	rows, out := v.migrate()
	if !strings.Contains(out, "index ticket_type may have changed") {
		t.Errorf("the migration does not announce the rebuild:\n%s", out)
	}
	maps.Copy(v.model, rows)
	p := v.Start(v.app(), node.Roles{Edge: true, Processor: true})
	v.front.Store(p)
	for range 2 {
		for _, step := range []txn.Step{
			indextree.Scan("ticket_by_owner", "show3", &rkcyv1.IndexScan{Limit: 10}).Step, indexed.TicketDelete("show3").Step,
			indexed.TicketCreate(&indexed.Ticket{Id: "copy", Type: rows["show3"].title}).Step,
		} {
			if _, err := p.Run(t.Context(), step); txn.CodeOf(err) != errcode.Unavailable {
				t.Errorf("%s of %s before the rebuild: %v", step.Command, step.Concern, err)
			}
		}
		// The second round is refused by the phases, because the entries can then be loaded.
		for _, index := range []string{"ticket_type", "ticket_by_owner"} {
			awaitIndex(v.Platform, index, inPhase(rkcyv1.IndexState_PHASE_REBUILDING))
		}
		v.Exec("UPDATE rkcy_index SET stale = false, state = 'incomplete' WHERE name IN ('ticket_type', 'ticket_by_owner')")
	}
	v.Start(v.app(), node.Roles{Storage: true})
	v.Must(v.check())
	v.verify()
}

// A rebuild that finds a duplicate reports it, and lets a transaction resolve it.
func TestRebuildFailsUntilDuplicateIsChanged(t *testing.T) {
	v := newVenue(t, 0)
	v.Must(v.put("a", item{title: "same"}))
	v.Exec(insertSQL(catalog{"b": {title: "same"}, "c": {title: "other"}}))
	awaitIndex(v.Platform, "ticket_type", hasFailed)
	v.WantOutput(v.app(), "status", true, `rows "a" and "b" have the same value`)
	v.model["c"] = item{title: "other"}
	v.Must(v.put("b", item{title: "other"}))
	v.Must(v.put("b", item{title: "new"}))
	v.awaitComplete()
	v.Must(v.check())
}

// Writes fail during a rebuild, so status fails too, and a pause from an earlier day does not keep it from ending.
func TestRebuildIsAnErrorAndIgnoresEarlierPause(t *testing.T) {
	v := newVenue(t, 0)
	v.Must(v.put("a", item{title: "old"}))
	v.awaitComplete()
	v.Exec("CREATE PUBLICATION everything FOR ALL TABLES") // which must not hinder a build either
	v.Command(v.app(), "platform", "build-index", "ticket_type", "--pause")
	// The lock holds up the rebuild, but is too weak to be a problem of its own.
	conn, err := pgx.Connect(t.Context(), v.DSN)
	v.Must(err)
	defer conn.Close(t.Context())
	_, err = conn.Exec(t.Context(), `SELECT pg_advisory_lock(1);
		CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
		CREATE TRIGGER hold BEFORE INSERT ON rkcy_index_entry EXECUTE FUNCTION hold()`)
	v.Must(err)
	v.Exec("UPDATE ticket SET score = score")
	awaitIndex(v.Platform, "ticket_type", inPhase(rkcyv1.IndexState_PHASE_REBUILDING))
	v.WantOutput(v.app(), "status", true, "error: index ticket_type is being built", "[index_unavailable]")
	_, err = conn.Exec(t.Context(), "SELECT pg_advisory_unlock(1)")
	v.Must(err)
	v.awaitComplete()
	v.Must(v.put("b", item{title: "new"}))
}

// preloadEdit starts a standby that has preloaded a row that was edited by hand.
func preloadEdit(t *testing.T) (*venue, *nodetest.Node) {
	t.Helper()
	v := newVenue(t, 0)
	v.Must(v.put("brock", item{title: "brock", price: 10}))
	v.awaitRows()
	v.Exec("UPDATE ticket SET score = 1000")
	standby := v.Start(v.app(), node.AllRoles())
	testkit.Until(t, "the standby has the row", func() bool {
		s, _ := standby.Node.ProcessorStatus()
		return s.Standby.Instances > 0 && s.Preloading == 0
	})
	return v, standby
}

// The edit is undone without a repair, so only the table version tells the standby. It then preloads the table again.
func TestStandbyDropsRowsWhenTableVersionChanges(t *testing.T) {
	v, standby := preloadEdit(t)
	before, _ := standby.Node.ProcessorStatus()
	// The new row has no entries, so nothing but preloading can add an instance to the standby.
	v.Exec("UPDATE ticket SET score = 10; " + insertSQL(catalog{"new": {}}))
	testkit.Until(t, "the standby has preloaded the table again", func() bool {
		s, _ := standby.Node.ProcessorStatus()
		return s.Standby.Instances > before.Standby.Instances && s.Preloading == 0
	})
	v.front.Swap(standby).Stop()
	if got, err := answerTo(v, indexed.TicketRead("brock")); err != nil || got.GetScore() != 10 {
		t.Errorf("the new owner has %v (%v), want the score 10", got, err)
	}
}

// The edit is undone without a change of the table version, so only the repair tells the standby.
func TestRepairReachesStandby(t *testing.T) {
	v, standby := preloadEdit(t)
	v.Exec("SET session_replication_role = replica; UPDATE ticket SET score = 10")
	v.WantOutput(v.app(), "instance repair ticket brock --from log --reason test", false, "done, transaction")
	v.front.Swap(standby).Stop()
	v.Must(v.check())
}

// A recovery keeps the indexes that are complete, even one that a release has added, and the next start derives no entry.
func TestRecoveryKeepsCompleteIndexes(t *testing.T) {
	v := newVenue(t, 0)
	v.Exec(fmt.Sprintf(`INSERT INTO ticket SELECT i, i, 0, NULL, i %% 1000, false, '', '0', NULL, 1, now()
		FROM generate_series(1, %d) AS i`,
		*recoveryRows))
	v.Must(v.deploy(1))
	v.awaitComplete()
	v.front.Load().Stop()
	pages := "SELECT md5(string_agg(xmin::text, ' ' ORDER BY value)) FROM " + priceIndex(1)
	before, began := queryValue[string](v.Platform, pages), time.Now()
	v.indexed.Store(0)
	if out, err := v.output(v.app(), "log", "recover", "--yes", "--accept-loss"); err != nil || strings.Contains(out, "rebuild") {
		t.Fatalf("%v\n%s", err, out)
	}
	recovered := time.Now()
	v.open()
	got, err := answerTo(v, indextree.Scan(priceIndex(1), "all", &rkcyv1.IndexScan{Limit: 1}))
	t.Logf("the recovery took %v, and the start %v", recovered.Sub(began), time.Since(recovered))
	if err != nil || len(got.GetKeys()) != 1 || queryValue[string](v.Platform, pages) != before || v.indexed.Load() > 0 {
		t.Errorf("the first entry is %v (%v); %d rows were indexed again", got, err, v.indexed.Load())
	}
}

// A build shows its progress, obeys its pace, holds no snapshot while it corrects entries, and continues after a pause.
func TestBuildCanBeSlowedAndPaused(t *testing.T) {
	const rows = 2500
	v, index := newVenue(t, 0), priceIndex(1)
	v.Exec(fmt.Sprintf(`SET session_replication_role = replica;
		INSERT INTO ticket SELECT i, '', 0, NULL, i, false, '', '0', NULL, 1, now() FROM generate_series(1, %d) AS i`, rows))
	v.Must(v.Publish(v.program(1)))
	v.Command(v.program(1), "platform", "build-index", index, "--rate", "1")
	v.Must(v.deploy(1))
	awaitIndex(v.Platform, index, func(x *rkcyv1.IndexState) bool { return x.GetTotal() == rows })
	v.WantOutput(v.app(), "status", false, fmt.Sprintf("of %d entries", rows))
	testkit.Until(t, "no snapshot is open", func() bool {
		return queryValue[int](v.Platform, `SELECT count(backend_xmin) FROM pg_stat_activity
			WHERE datname = current_database() AND pid <> pg_backend_pid()`) == 0
	})
	v.Command(v.app(), "platform", "build-index", index, "--pause")
	v.WantOutput(v.app(), "status", false, "its build is paused")
	v.Must(v.put("new", item{title: "new"}))
	if left := queryValue[int](v.Platform, "SELECT count(*) FROM rkcy_index_entry"); left < rows/2 {
		t.Errorf("only %d differences are left, so the build has ignored its pace", left)
	}
	v.Command(v.app(), "platform", "build-index", index)
	v.awaitComplete()
	if got, err := answerTo(v, indextree.Scan(index, "all", &rkcyv1.IndexScan{})); err != nil || got.GetCount() != rows+1 {
		t.Errorf("the list has %d entries (%v)", got.GetCount(), err)
	}
}

// A write that no guard has seen is found by "db verify", which names the remedy.
func TestVerifyComparesIndexesAndReferences(t *testing.T) {
	v := newVenue(t, 1)
	v.awaitComplete()
	v.close()
	v.model["seat"] = item{title: "seat", show: "show"}
	v.Exec("SET session_replication_role = replica; " + insertSQL(v.model))
	v.Command(v.app(), "log", "recover", "--yes", "--accept-loss") // the new log cannot tell that the row is wrong
	v.open()
	out, err := v.output(v.app(), "db", "verify")
	if err == nil || !strings.Contains(out, `references from ticket to ticket in main: rows without a parent: 1, including ["seat"]`) {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, index := range []string{"ticket_type", "ticket_by_owner", priceIndex(1)} {
		remedy := "platform build-index " + index + " --again"
		if !strings.Contains(err.Error(), remedy) {
			t.Errorf("the error lacks %q: %v", remedy, err)
		}
		v.WantOutput(v.app(), "status", true, remedy)
		v.WantOutput(v.app(), remedy, false)
	}
	v.awaitNoticed()
	v.Must(v.put("show", item{title: "show"}))
	v.Must(v.check())
	v.verify()
}

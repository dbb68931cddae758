package releases

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// Each change in the guide is deployed under load, rolled back and deployed again, with the guide's commands. Every
// request succeeds, and the data is exact.
func TestDrillRelease(t *testing.T) {
	programtest.LongDrill(t)
	first := firstRelease(t)
	untested := consoles(t)
	for _, row := range []struct {
		name, section, diffs, active string
		run                          func(*deployment)
	}{
		{"job", "Fill a field", "job", "all", drillJob},
		{"concern", "Add a Concern", "concern", "all", drillConcern},
		{"concern-standby", "Add a Concern", "concern", "1", drillConcern},
		{"field", "Add a field", "field", "all", drillField},
		{"function", "Add a function", "function", "all", drillFunction},
		{"index", "Add or drop an index", "index", "all", drillIndex},
		{"replaced-index", "Replace an index", "index", "1", drillReplacedIndex},
		{"quiet-rollback", "", "index job concern", "1", drillQuietRollback},
		{"failing-index", "If an index fails to build", "index failing_index", "1", drillFailingIndex},
		{"rename", "Rename a field", "rename", "all", drillRename},
		{"report", "Migrate during a long report", "field", "1", drillReport},
		{"timestamp", "Change the type of a column", "timestamp", "1", drillTimestamp},
	} {
		delete(untested, row.section)
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			d := newDeployment(t, first, row.active, strings.Fields(row.diffs))
			defer d.stopLoad()
			d.recipe = consoles(t)[row.section]
			row.run(d)
			if len(d.recipe) > 0 {
				t.Errorf("the drill has not run %v", d.recipe)
			}
		})
	}
	got, want := slices.Sorted(maps.Keys(untested)), []string{checkSection, prepareSection, rollBackSection, upgradeSection}
	if !slices.Equal(got, want) {
		t.Errorf("the sections with commands but without a drill of their own are %q, want %q", got, want)
	}
}

// A transfer changes two accounts and an instance of a new Concern.
func drillConcern(d *deployment) {
	sendBank := func(r release) {
		api := r.api(d.t)
		d.books.hold(func() { d.books.transfers = api })
		d.books.awaitRounds()
	}
	// With one active processor, clients may use the changed function during the rollouts too.
	duringRollout := d.previous
	if d.active == "1" {
		duringRollout = d.next
	}
	collect := func() {
		before := d.books.collected()
		sendBank(d.next)
		sendBank(duringRollout)
		if d.books.collected() == before {
			d.t.Fatal("no fee was collected")
		}
	}
	sendBank(duringRollout)
	d.upgrade()
	collect()
	d.rollBackWithBacklog(collect)
	d.upgrade()
	collect()
	d.finish()
	d.restoreBackup()
}

// The previous release keeps changing instances that have a new field.
func drillField(d *deployment) {
	emails := map[string]string{}
	set := func(id, email string) {
		d.call("SetEmail", object{"id": id, "email": email}, nil)
		emails[id] = email
	}
	check := func() {
		d.awaitValue(fmt.Sprint(len(emails)), "SELECT count(*) FROM account WHERE email <> ''")
		for id, want := range emails {
			d.awaitValue(want, fmt.Sprintf("SELECT email FROM account WHERE id = '%s'", id))
			var got struct{ Email string }
			d.call("ReadAccount", object{"id": id}, &got)
			if got.Email != want {
				d.t.Errorf("%s has the email %q, want %q", id, got.Email, want)
			}
		}
	}
	d.upgrade()
	for _, id := range []string{payerOf(0), payerOf(1), "new0-00000", "new1-00000", "new2-00000"} {
		set(id, "stored@example.com")
	}
	check()
	d.rollBackWithBacklog(func() {
		for _, id := range []string{payerOf(1), payerOf(2), "new1-00000", "new3-00000"} {
			set(id, "unstored@example.com")
		}
	})
	// No process has this account in memory, so the previous release loads its row.
	d.call("Transfer", object{"from": "new0-00000", "to": "new1-00000", "amount": 5}, nil)
	d.books.move("new0-00000", "new1-00000", 5)
	d.check()
	d.upgrade()
	d.finish()
	check()
	d.restoreBackup()
	check()
}

// A new function schedules itself, so a call of it is pending during the rollback. Installment n pays n.
func drillFunction(d *deployment) {
	d.open(newAccount("debtor"), newAccount("lender"))
	var paid int64
	// record adds the installments that the database has to the ledger, going by the version of their account.
	record := func() {
		version, err := programtest.Value[int64](d.Platform, "SELECT rkcy_version FROM account WHERE id = 'lender'")
		if err != nil {
			d.t.Fatal(err)
		}
		for paid < version-1 {
			paid++
			d.books.move("debtor", "lender", paid)
		}
	}
	awaitMore := func() {
		d.awaitValue("true", fmt.Sprintf("SELECT rkcy_version > %d FROM account WHERE id = 'lender'", paid+2))
	}
	d.upgrade()
	d.call("PayInstallment", object{"from": "debtor", "to": "lender", "amount": 1}, nil)
	awaitMore()
	d.revert()
	d.followSection(d.previous, rollBackSection) // its backup waits for the database
	record()
	time.Sleep(2 * time.Second) // the pending call becomes due
	d.check()
	d.console(d.previous, d.nextBlock())

	d.rollOut()
	awaitMore()
	var debtor accountRow
	d.call("StopInstallments", object{"id": "debtor"}, &debtor)
	d.awaitValue(fmt.Sprint(-debtor.Balance), "SELECT balance FROM account WHERE id = 'lender'")
	record()
	d.finish()
}

// awaitIndex waits until status no longer mentions an index, which is then active.
func awaitIndex(d *deployment, name string) {
	d.t.Helper()
	testkit.Eventually(d.t, "the index is active", func() error {
		if r := d.run(d.running, "ledger status"); r.Stdout == "" || regexp.MustCompile("index "+name+`\b`).MatchString(r.Stdout) {
			return fmt.Errorf("%s%s", r.Stdout, r.Stderr)
		}
		return nil
	})
	d.books.awaitRounds()
}

// checkRanking waits until the index by_balance is active, and compares it with the ledger.
func checkRanking(d *deployment) {
	d.t.Helper()
	awaitIndex(d, "account_by_balance")
	compareRanking(d, strings.Compare)
}

// compareRanking compares the result of ByBalance with the ledger. breakTie orders the IDs of accounts with equal balances.
func compareRanking(d *deployment, breakTie func(a, b string) int) {
	d.t.Helper()
	d.books.hold(func() {
		var got struct{ IDs []string }
		d.call("Rank", object{}, &got)
		all := d.books.accounts
		want := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
			return cmp.Or(cmp.Compare(all[b].Balance, all[a].Balance), breakTie(a, b))
		})
		if !slices.Equal(got.IDs, want) {
			d.t.Fatalf("the index lists\n%q, want\n%q", got.IDs, want)
		}
	})
}

// Every request changes the index. It is added, and later dropped; both releases are rolled back once.
func drillIndex(d *deployment) {
	d.open(manyAccounts(2000)...)
	d.upgrade()
	checkRanking(d)
	d.rollBack()
	d.upgrade()
	checkRanking(d)

	d.prepare("drop_index")
	d.upgrade()
	d.rollBack()
	checkRanking(d)
	d.upgrade()
	d.finish()
}

// An index gets another order, without a change to the Go code. That is rolled back once, and then the old index is deleted.
func drillReplacedIndex(d *deployment) {
	byHolder := func(a, b string) int { return cmp.Compare(d.books.accounts[b].Holder, d.books.accounts[a].Holder) }
	checkNewRanking := func() {
		awaitIndex(d, "account_by_balance_2")
		compareRanking(d, byHolder)
	}
	d.upgrade()
	checkRanking(d)
	d.prepare("replace_index", "job") // the draft must not ask whether the job's table is the old index's
	d.upgrade()
	checkNewRanking()
	d.rollBack()
	checkRanking(d)
	d.upgrade()
	checkNewRanking()

	d.followRecipe()
	d.awaitValue("NULL", "SELECT to_regclass('account_by_balance')")
	awaitIndex(d, "account_by_balance")
	checkNewRanking()
	d.wantNoPage()
	d.finish()
	d.restoreBackup() // it lacks changes of the deleted index
	compareRanking(d, byHolder)
}

// A release adds a Concern, an index and a job. A standby of the previous release does not disturb it, and its rollback
// pages nobody.
func drillQuietRollback(d *deployment) {
	d.upgrade()
	checkRanking(d)
	d.replace(1, d.previous)
	d.wantNoPage()
	d.processes[0].Client() // opens a connection without retries
	if err := invoke(d.t.Context(), d.processes[0].Conn, d.next.api(d.t), "Rank", object{}, nil); err != nil {
		d.t.Errorf("a scan next to an older standby: %v", err)
	}
	d.rollBack()
	d.wantNoPage()
	d.finish()
}

// One of two new indexes cannot hold an existing instance.
func drillFailingIndex(d *deployment) {
	long := newAccount("long")
	long.Holder = strings.Repeat("x", 2000)
	d.open(long)
	d.followRecipe()
	status := d.nextBlock()
	upgradeAnyway := func() {
		d.rollOut()
		d.awaitOutput("ledger status", 1, "cannot be built")
		d.console(d.next, status)
		d.call("Transfer", object{"from": "long", "to": "new0-00000", "amount": 5}, nil)
		d.books.move("long", "new0-00000", 5)
		checkRanking(d)
		d.check()
	}
	upgradeAnyway()
	d.rollBack()
	upgradeAnyway()

	d.books.hold(func() {
		long = d.books.accounts["long"]
		long.Holder = "short"
		d.call("SetHolder", long, nil)
		d.books.accounts["long"] = long
	})
	awaitIndex(d, "account_by_holder")
	var got struct{ IDs []string }
	d.call("LastHolder", object{}, &got)
	if !slices.Equal(got.IDs, []string{"long"}) {
		d.t.Errorf("the index by_holder ends with %q, want the corrected account", got.IDs)
	}
	d.finish()
}

func drillRename(d *deployment) {
	check := func() {
		var got struct{ Customer string }
		d.call("ReadAccount", object{"id": "new0-00000"}, &got)
		if got.Customer != "holder of new0-00000" {
			d.t.Errorf("the renamed field is %q", got.Customer)
		}
	}
	d.upgrade()
	check()
	d.rollBack()
	d.upgrade()
	check()
	d.finish()
}

// A migration waits for a report. Meanwhile, requests that need the table succeed, and the table advances.
func drillReport(d *deployment) {
	ctx := d.t.Context()
	report, err := pgx.Connect(ctx, d.DSN)
	if err != nil {
		d.t.Fatal(err)
	}
	var migration sync.WaitGroup
	endReport := sync.OnceFunc(func() {
		_ = report.Close(ctx)
		migration.Wait()
	})
	defer endReport()
	if _, err := report.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM account"); err != nil {
		d.t.Fatal(err)
	}
	block := d.nextBlock()
	migration.Go(func() { d.console(d.next, block) })
	for range 6 {
		d.awaitValue("true", "SELECT count(*) > 0 FROM pg_locks WHERE relation = 'account'::regclass "+
			"AND mode = 'AccessExclusiveLock' AND NOT granted")
		d.books.awaitRounds()
		d.check()
	}
	d.run(d.previous, "ledger status").Want(d.t, 0)
	endReport()
	d.upgrade()
	d.rollBack()
	d.upgrade()
	d.finish()
}

func manyAccounts(n int) []accountRow {
	accounts := make([]accountRow, n)
	for i := range accounts {
		accounts[i] = newAccount(fmt.Sprintf("old%05d", i))
	}
	return accounts
}

// A job that is not idempotent is interrupted by the rollback, and continues after the next upgrade.
func drillJob(d *deployment) {
	const n = 50_000
	d.open(manyAccounts(n)...)
	d.upgrade()
	d.followRecipe()
	d.awaitValue("true", "SELECT count(*) > 0 FROM account WHERE points > 0")
	d.rollBack()
	d.awaitValue("true", "SELECT count(*) > 0 FROM account WHERE points = 0 AND id LIKE 'old%'")
	d.upgrade()
	d.followRecipe()
	d.finish()
	d.awaitValue(fmt.Sprint(n+2*tellers), "SELECT count(*) FROM account WHERE points = 100 AND id NOT LIKE 'new%'")
	d.awaitValue("0", "SELECT count(*) FROM account WHERE points NOT IN (0, 100)")
}

// A Timestamp moves from a jsonb column to a new field, which lists can compare.
func drillTimestamp(d *deployment) {
	const uncopied = `SELECT count(*) FROM account WHERE opened_at IS DISTINCT FROM (opened #>> '{}')::timestamptz`
	d.upgrade()
	d.followRecipe()
	d.awaitValue("0", uncopied)
	d.followRecipe()
	d.rollBack()
	d.awaitValue("true", "SELECT ("+uncopied+") > 0")
	d.upgrade()
	d.followRecipe()
	d.finish()
	d.awaitValue("0", uncopied)
}

package platform

import (
	"path/filepath"
	"strconv"
	"testing"
	"testing/fstest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// tally implements the commands of an account, which may be overdrawn.
type tally struct{}

func (tally) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (t tally) Debit(ctx concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	return t.Credit(ctx, a, &account.Amount{Value: -in.GetValue()})
}

// holds is the number of accounts that schedule a call.
const holds = 40

// setHolds promises an amount to the account "total" for every account whose number is a multiple of in.Id. The amount
// is due after an hour, and replaces the account's earlier promise. An amount of 0 cancels that.
var setHolds = txn.NewFunction("test.SetHolds", func(tx txn.Tx, in *account.Account) (*account.Account, error) {
	accounts := account.Accounts(tx)
	step, err := strconv.Atoi(in.GetId())
	if err != nil {
		return nil, err
	}
	for i := 0; i < holds; i += step {
		if credit := account.AccountCredit("total", &account.Amount{Value: in.GetBalance()}); in.GetBalance() > 0 {
			accounts.ScheduleCall(strconv.Itoa(i), "hold", credit.At(tx.Now().Add(time.Hour)))
		} else {
			accounts.CancelCall(strconv.Itoa(i), "hold")
		}
	}
	return accounts.Ensure(&account.Account{Id: "total"}).Get()
})

func holdApplication() platform.Application {
	app := platform.Application{
		Name: "holds", Concerns: []concern.Definition{account.NewAccount(tally{})}, Functions: []txn.Function{setHolds},
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + pg.Schema(app.Mappings()[0]))}}
	return app
}

func promise(t *testing.T, runner txn.Runner, step int, amount int64) {
	t.Helper()
	retry(t, func() error {
		_, err := txn.Do(t.Context(), runner, txn.Invoke[*account.Account](setHolds,
			&account.Account{Id: strconv.Itoa(step), Balance: amount}))
		return err
	})
}

// awaitTotal waits until the account "total" has reached a balance, and fails if it exceeds that.
func awaitTotal(t *testing.T, runner txn.Runner, want int64) {
	t.Helper()
	got := poll(t, func() (int64, bool) {
		total, _ := txn.Do(t.Context(), runner, account.AccountRead("total"))
		return total.GetBalance(), total.GetBalance() >= want
	})
	if got != want {
		t.Errorf("the total is %d, want %d", got, want)
	}
}

// Calls are replaced and cancelled after one processor has died, and run while the next one dies.
func TestScheduledCallsSurviveTakeovers(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for two session timeouts")
	}
	t.Parallel()
	clock := platformtest.NewClock(time.Now())
	p := platformtest.Start(t, platformtest.Config{
		Application: holdApplication(), Partitions: 6, Processors: 3, ActiveProcessors: 3, Clock: clock,
	})
	promise(t, p, 1, 1)
	p.Processors[0].Kill()
	promise(t, p, 2, 100)
	promise(t, p, 4, 0)
	clock.Advance(2 * time.Hour)
	p.Processors[1].Kill()
	const want = holds/2 + 100*holds/4
	awaitTotal(t, p, want)
	testkit.Until(t, "no call is left", func() bool { return len(p.Waiting()) == 0 })
	awaitTotal(t, p, want)
}

// A new log starts from a backup. It has the calls that were scheduled then, under their names.
func TestScheduledCallsAreInBackups(t *testing.T) {
	if testing.Short() {
		t.Skip("restores and recovers a platform")
	}
	app := holdApplication()
	w := newDepot(t, app, partitioned("account", 3))
	p := w.start(app, node.AllRoles())
	promise(t, p, 1, 1)
	promise(t, p, 2, 100)
	dir := filepath.Join(t.TempDir(), "backup")
	w.command(app, "db", "backup", dir)
	p.stop()

	w.replaceDatabase()
	w.command(app, "db", "restore", dir)
	w.command(app, "log", "recover", "--yes")
	p = w.start(app, node.AllRoles())
	promise(t, p, 4, 0)
	p.stop()

	w.ahead = 2 * time.Hour
	p = w.start(app, node.AllRoles())
	const want = holds/2 + 100*holds/4
	awaitTotal(t, p, want)
	w.command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	w.exec("DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM rkcy_pending UNION ALL SELECT FROM rkcy_scheduled); END $$")
	awaitTotal(t, p, want)
}

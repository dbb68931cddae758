package transactions

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// holds is the number of accounts that schedule a call.
const holds = 40

const month = 30 * 24 * time.Hour

// setHolds promises an amount to the account "total" for every account whose number is a multiple of in.Id. The amount
// is due after a month, and replaces the account's earlier promise. An amount of 0 cancels that.
var setHolds = txn.NewFunction("test.SetHolds", func(tx txn.Tx, in *account.Account) (*account.Account, error) {
	accounts := account.Accounts(tx)
	step, err := strconv.Atoi(in.GetId())
	if err != nil {
		return nil, err
	}
	for i := 0; i < holds; i += step {
		if credit := account.AccountCredit("total", &account.Amount{Value: in.GetBalance()}); in.GetBalance() > 0 {
			accounts.ScheduleCall(strconv.Itoa(i), "hold", credit.At(tx.Now().Add(month)))
		} else {
			accounts.CancelCall(strconv.Itoa(i), "hold")
		}
	}
	return accounts.Ensure(&account.Account{Id: "total"}).Get()
})

func holdApplication() platform.Application {
	app := platform.Application{
		Name: "holds", Concerns: []rkcyimpl.Concern{account.NewAccount(nodetest.AccountCommands{})}, Functions: []txn.Function{setHolds},
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte("-- +goose Up\n" + pg.Schema(node.Application(app).Mappings()[0]))}}
	return app
}

func promise(t *testing.T, runner txn.Runner, step int, amount int64) {
	t.Helper()
	holds := &account.Account{Id: strconv.Itoa(step), Balance: amount}
	if _, err := txn.Do(t.Context(), runner, txn.Invoke[*account.Account](setHolds, holds)); err != nil {
		t.Fatal(err)
	}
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
	clock.Advance(month + time.Hour)
	p.Processors[1].Kill()
	const want = holds/2 + 100*holds/4
	awaitTotal(t, p, want)
	testkit.Until(t, "no call is left", func() bool { return len(p.Waiting()) == 0 })
	awaitTotal(t, p, want)
}

func TestIdleWaitsForStoredCallsThatAreDue(t *testing.T) {
	t.Parallel()
	clock := platformtest.NewClock(time.Now())
	p := platformtest.Start(t, platformtest.Config{Application: holdApplication(), Clock: clock})
	promise(t, p, 1, 1)
	p.Idle()
	time.Sleep(4 * time.Second) // the calls leave memory, and the worker's ticks slow down
	clock.Advance(month)
	p.Idle()
	if got := platformtest.Sum(p, "account", (*account.Account).GetBalance); got != holds {
		t.Errorf("the total is %d, want %d", got, holds)
	}
}

// A new log starts from a backup. It has the calls that were scheduled then, under their names.
func TestScheduledCallsAreInBackups(t *testing.T) {
	if testing.Short() {
		t.Skip("restores and recovers a platform")
	}
	app := holdApplication()
	w := nodetest.NewPlatform(t, app, nodetest.Partitioned("account", 3))
	p := w.Start(app, node.AllRoles())
	promise(t, p, 1, 1)
	promise(t, p, 2, 100)
	dir := filepath.Join(t.TempDir(), "backup")
	w.Command(app, "db", "backup", dir)
	p.Stop()

	w.ReplaceDatabase()
	w.WantOutput(app, "log recover --dry-run --backup "+dir, false, "keep: scheduled calls: 40")
	w.Command(app, "db", "restore", dir)
	w.Command(app, "log", "recover", "--yes", "--accept-loss")
	p = w.Start(app, node.AllRoles())
	promise(t, p, 4, 0)
	p.Stop()

	w.Ahead = month + time.Hour
	p = w.Start(app, node.AllRoles())
	const want = holds/2 + 100*holds/4
	awaitTotal(t, p, want)
	w.Command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	w.Exec("DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM rkcy_pending UNION ALL SELECT FROM rkcy_scheduled); END $$")
	awaitTotal(t, p, want)
}

// Whatever the database lacks, due calls wait for it, and status says why.
func TestAcceptedWorkWaitsForSchema(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until a problem is reported")
	}
	t.Parallel()
	for name, sql := range map[string][2]string{
		"table":  {"ALTER TABLE account RENAME TO away", "ALTER TABLE away RENAME TO account"},
		"column": {"ALTER TABLE account RENAME balance TO away", "ALTER TABLE account RENAME away TO balance"},
		"privilege": { // a view has its owner's privileges, even if a superuser reads it
			`ALTER TABLE account RENAME TO away; CREATE VIEW account AS TABLE away; ALTER VIEW account OWNER TO pg_monitor`,
			`DROP VIEW account; ALTER TABLE away RENAME TO account`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			app, uncached := holdApplication(), nodetest.Partitioned("account", 1)
			uncached.Preload = new(false)
			w := nodetest.NewPlatform(t, app, uncached)
			p := w.Start(app, node.AllRoles())
			promise(t, p, holds/2, 1)
			w.Command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
			p.Stop()

			p = w.Start(app, node.AllRoles())
			w.Exec(sql[0])
			credit := account.AccountCredit("total", &account.Amount{Value: 100})
			ctx, err := txn.WithIdempotency(t.Context(), uuid.NewString(), []byte("credit"))
			w.Must(err)
			if _, err := txn.Do(ctx, p, credit); txn.CodeOf(err) != errcode.Unavailable {
				t.Errorf("a request got %v, want UNAVAILABLE", err)
			}
			p.Ahead.Store(int64(month + time.Hour))
			testkit.Eventually(t, "status says why the calls wait", func() error {
				var out strings.Builder
				if err := w.CommandTo(&out, app, "status"); err == nil || !strings.Contains(out.String(), "[loads_failing]") {
					return fmt.Errorf("status shows:\n%s", &out)
				}
				return nil
			})
			w.Exec(sql[1])
			awaitTotal(t, p, 2)
			_, err = txn.Do(ctx, p, credit) // the failure has not been stored with the key
			w.Must(err)
			awaitTotal(t, p, 102)
		})
	}
}

// Calls that are due in a month are only in the database, but operators see them like any other.
func TestStoredCallsAreListedShownAndCancelled(t *testing.T) {
	app := holdApplication()
	w := nodetest.NewPlatform(t, app, nodetest.Partitioned("account", 2))
	p := w.Start(app, node.AllRoles())
	ctx := t.Context()
	version, err := registry.Current(ctx, w.Kafka, w.File.Names())
	w.Must(err)
	db, err := pg.Open(pg.Config{DSN: w.DSN, Mappings: node.Application(app).Mappings()})
	w.Must(err)
	defer db.Close()
	cfg := admin.Config{Log: w.Kafka, Router: topology.NewRouter(version.GetConfig()), Primary: w.File.Primary().GetName()}
	blind := admin.New(cfg) // it has no database, and so sees only the calls in the state topics
	cfg.Calls = db
	o := admin.New(cfg)

	promise(t, p, 1, 1)
	awaitCount := func(want int64) {
		t.Helper()
		testkit.Until(t, "the status counts the calls", func() bool {
			s, err := o.GetStatus(ctx, &adminv1.GetStatusRequest{})
			return err == nil && s.GetScheduledCalls() == want && len(s.GetWaiting()) == 0
		})
	}
	awaitCount(holds)
	testkit.Until(t, "the calls have left the state topics", func() bool {
		out, err := blind.ListTransactions(ctx, &adminv1.ListTransactionsRequest{})
		return err == nil && len(out.GetTransactions()) == 0 && out.GetWarning() != ""
	})

	// list returns the IDs of the calls by the key of their instance.
	list := func() map[string]string {
		t.Helper()
		ids := map[string]string{}
		for in := (&adminv1.ListTransactionsRequest{PageSize: 7, ScheduledCall: "hold"}); ; {
			out, err := o.ListTransactions(ctx, in)
			w.Must(err)
			for _, call := range out.GetTransactions() {
				if ids[call.GetKey()] != "" {
					t.Errorf("instance %s appears twice", call.GetKey())
				}
				ids[call.GetKey()] = call.GetTxnId()
			}
			in.PageToken = out.GetNextPageToken()
			if in.GetPageToken() == "" {
				return ids
			}
		}
	}
	ids := list()
	if len(ids) != holds {
		t.Fatalf("the list has %d calls, want %d", len(ids), holds)
	}
	w.WantOutput(app, "txn list --concern account --key 1", false, ids["1"], "hold")
	w.WantOutput(app, "txn show "+ids["1"], false, "delayed", "Credit")
	w.WantOutput(app, "status", false, "open transactions: 40 scheduled calls")
	w.WantOutput(app, "txn cancel --dry-run", false, "left 40 scheduled calls alone")
	if _, err := blind.TraceTransaction(ctx, &adminv1.TraceTransactionRequest{Id: ids["1"]}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("without a database, got %v, want UNAVAILABLE", err)
	}

	w.WantOutput(app, "txn cancel --scheduled-call hold --concern account --key 1 --reason test", false, ids["1"], "aborted")
	awaitCount(holds - 1)
	// The database keeps the rows of the calls that are cancelled next.
	w.Command(app, "platform", "pause", "--target", cfg.Primary, "--reason", "test")
	promise(t, p, 2, 0)
	testkit.Until(t, "the cancelled calls are not listed", func() bool { return len(list()) == holds/2-1 })
	w.WantOutput(app, "txn show "+ids["2"], false, "unknown")
	w.Exec("DO $$ BEGIN ASSERT (SELECT count(*) FROM rkcy_scheduled) = 39; END $$")

	p.Stop()
	w.WantOutput(app, "log recover --dry-run", false, "keep: scheduled calls: 39", "cancellations of scheduled calls")
	w.WantOutput(app, "log recover --dry-run --discard-pending --json", false, "will not run: 39", ids["3"])
}

package inprocess

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestDeleteCancelsCallThatIsOnlyInDatabase(t *testing.T) {
	app := holdApplication()
	w := newDepot(t, app, partitioned("account", 2))
	p := w.start(app, node.AllRoles())
	ctx := t.Context()
	version, err := registry.Current(ctx, w.log, w.file.Names())
	w.must(err)
	// Without a database, it sees only the calls in the state topics.
	blind := admin.New(admin.Config{Log: w.log, Router: topology.NewRouter(version.GetConfig()), Primary: w.file.Primary().GetName()})

	_, err = txn.Do(ctx, p, account.AccountCreate(&account.Account{Id: "1"}))
	w.must(err)
	promise(t, p, 1, 1)
	w.command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	testkit.Until(t, "the calls have left the state topics", func() bool {
		out, err := blind.ListTransactions(ctx, &adminv1.ListTransactionsRequest{})
		return err == nil && len(out.GetTransactions()) == 0
	})
	_, err = txn.Do(ctx, p, account.AccountDelete("1"))
	w.must(err)
	w.command(app, "db", "backup", t.TempDir())
	w.exec("DO $$ BEGIN ASSERT (SELECT count(*) = 39 AND bool_and(key <> '1') FROM rkcy_scheduled); END $$")
}

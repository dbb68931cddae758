package transactions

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
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

func TestDeleteCancelsCallThatIsOnlyInDatabase(t *testing.T) {
	app := holdApplication()
	w := nodetest.NewPlatform(t, app, nodetest.Partitioned("account", 2))
	p := w.Start(app, node.AllRoles())
	ctx := t.Context()
	version, err := registry.Current(ctx, w.Kafka, w.File.Names())
	w.Must(err)
	// Without a database, it sees only the calls in the state topics.
	blind := admin.New(admin.Config{Log: w.Kafka, Router: topology.NewRouter(version.GetConfig()), Primary: w.File.Primary().GetName()})

	_, err = txn.Do(ctx, p, account.AccountCreate(&account.Account{Id: "1"}))
	w.Must(err)
	promise(t, p, 1, 1)
	w.Command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	testkit.Until(t, "the calls have left the state topics", func() bool {
		out, err := blind.ListTransactions(ctx, &adminv1.ListTransactionsRequest{})
		return err == nil && len(out.GetTransactions()) == 0
	})
	_, err = txn.Do(ctx, p, account.AccountDelete("1"))
	w.Must(err)
	w.Command(app, "db", "backup", t.TempDir())
	w.Exec("DO $$ BEGIN ASSERT (SELECT count(*) = 39 AND bool_and(key <> '1') FROM rkcy_scheduled); END $$")
}

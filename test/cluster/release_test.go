package cluster

import (
	"testing"
	"testing/fstest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// bankRelease returns an application whose Concerns are all accounts.
func bankRelease(names ...string) platform.Application {
	app, sql := platform.Application{Name: "bank"}, "-- +goose Up\n"
	for _, name := range names {
		d := account.NewAccount(nodetest.AccountCommands{})
		d.Name, d.Mapping.Concern, d.Mapping.Table = name, name, name
		app.Concerns, sql = append(app.Concerns, d), sql+pg.Schema(d.Mapping)
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte(sql)}}
	return app
}

// credit returns a step that credits the only instance of a Concern of bankRelease.
func credit(concern string, amount int64) txn.TypedStep[*account.Account] {
	s := account.AccountCredit("a", &account.Amount{Value: amount})
	s.Concern = concern
	return s
}

// The older release meets everything that a newer one can leave in its own Concern: changes that the database lacks, a
// lock, and scheduled calls.
func TestConcernSurvivesRollback(t *testing.T) {
	older, newer := bankRelease("account", "vault"), bankRelease("account", "vault", "bonus")
	// award moves 1 from the instance of a Concern to the bonus, which it locks first.
	locked := make(chan struct{}, 100)
	award := txn.NewFunction("award", func(tx txn.Tx, from *account.Account) (*account.Account, error) {
		if _, err := txn.Call(tx, credit("bonus", 1)).Get(); err != nil {
			return nil, err
		}
		if from.GetId() == "vault" {
			locked <- struct{}{}
		}
		return txn.Call(tx, credit(from.GetId(), -1)).Get()
	})
	newer.Functions = []txn.Function{award}
	w := nodetest.NewPlatform(t, older, nodetest.Partitioned("account", 1), nodetest.Partitioned("vault", 1))
	w.ActivateAll(older)
	do := func(p *nodetest.Node, s txn.TypedStep[*account.Account]) {
		t.Helper()
		_, err := txn.Do(t.Context(), p, s)
		w.Must(err)
	}
	create := func(p *nodetest.Node, concern string) {
		t.Helper()
		s := account.AccountCreate(&account.Account{Id: "a"})
		s.Concern = concern
		do(p, s)
	}
	db, err := pg.Open(pg.Config{DSN: w.DSN, Mappings: node.Application(newer).Mappings()})
	w.Must(err)
	defer db.Close()
	awaitBalances := func(want [3]int64) {
		t.Helper()
		testkit.Until(t, "the tables have the balances", func() bool {
			var got [3]int64
			err := db.Pool().QueryRow(t.Context(),
				"SELECT account.balance, vault.balance, bonus.balance FROM account, vault, bonus").Scan(&got[0], &got[1], &got[2])
			return err == nil && got == want
		})
	}
	old := w.Start(older, node.AllRoles())
	create(old, "account")

	w.Exec(pg.Schema(newer.Concerns[2].Mapping))
	_, err = pg.RecordModels(t.Context(), db)
	w.Must(err)
	oldFile := w.File.Clone()
	w.File.Concerns = append(w.File.Concerns, nodetest.Partitioned("bonus", 1))
	w.Must(w.Publish(newer))
	create(old, "vault")
	old.Stop()

	next := w.Start(newer, node.Roles{Processor: true, Edge: true}, "account", "bonus") // nothing serves the vault, or writes the tables
	create(next, "bonus")
	do(next, txn.Invoke[*account.Account](award, &account.Account{Id: "account"}))
	_, err = txn.Do(t.Context(), next.Runner, txn.ScheduleCall("bonus", "a", "later", credit("bonus", 100).At(time.Now().Add(time.Hour))))
	w.Must(err)
	_, err = txn.Submit(t.Context(), next.Runner, txn.Invoke[*account.Account](award, &account.Account{Id: "vault"}))
	w.Must(err)
	<-locked
	next.Stop()

	w.File, w.Ahead = oldFile, 2*time.Hour
	w.Must(w.Publish(older))
	old = w.Start(older, node.AllRoles())
	do(old, credit("account", 10))
	awaitBalances([3]int64{9, 0, 1})
	if _, err := txn.Do(t.Context(), old, credit("bonus", 1)); txn.CodeOf(err) != errcode.Unimplemented {
		t.Errorf("a command of the unknown Concern gave %v", err)
	}
	version, err := registry.Current(t.Context(), w.Kafka, w.File.Names())
	w.Must(err)
	status, err := admin.New(admin.Config{Log: w.Kafka, Router: topology.NewRouter(version.GetConfig())}).GetStatus(t.Context(),
		&adminv1.GetStatusRequest{})
	if err != nil || len(health.Failures(status.GetProblems())) > 0 {
		t.Errorf("status: %v, %v", health.Failures(status.GetProblems()), err)
	}
	old.Stop()

	w.File.Concerns, w.Ahead = append(w.File.Concerns, nodetest.Partitioned("bonus", 1)), 3*time.Hour
	w.Start(newer, node.AllRoles())
	awaitBalances([3]int64{9, -1, 102})
}

func TestLooserVisibilityThanPublishedIsRefused(t *testing.T) {
	shown := testkit.AllBut(&account.Account{}, "balance")
	rules := []*rkcyv1.Visibility{ // from the tightest to the loosest
		nil,
		{Owner: []string{"id"}, Shows: shown, Writable: []string{"id"}},
		{Public: true, Owner: []string{"id"}, Shows: shown, Writable: []string{"id"}},
		{Public: true, Owner: []string{"id"}, Shows: shown},
		{Public: true, Owner: []string{"id"}},
	}
	release := func(i int) platform.Application {
		d := account.NewAccount(nodetest.AccountCommands{})
		d.Visibility = rules[i]
		return platform.Application{Name: "bank", Concerns: []rkcyimpl.Concern{d}}
	}
	w := nodetest.NewPlatform(t, bankRelease("account"), nodetest.Partitioned("account", 1))
	for published := range rules {
		w.Must(w.Publish(release(published)))
		version, err := registry.Current(t.Context(), w.Kafka, w.File.Names())
		w.Must(err)
		for running := range rules {
			if err := node.Fits(node.Application(release(running)), version.GetConfig()); running > published {
				w.WantError(err, "allows end users more than the published one")
			} else {
				w.Must(err)
			}
		}
	}
}

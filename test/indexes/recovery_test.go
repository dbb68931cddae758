package indexes

import (
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Lists come back from a backup and the log, and then from the database alone. They are maintained afterwards.
func TestIndexesSurviveRestoreAndRecovery(t *testing.T) {
	if testing.Short() {
		t.Skip("restores and recovers a platform")
	}
	app := depotApplication("INSERT INTO shipment VALUES (1, 1, 'ann'), (1, 2, 'bob')",
		"INSERT INTO shipment SELECT 1, i, 'cy' FROM generate_series(100, 2000) AS i") // the list of unsent shipments is a tree
	w := newDepot(t, app)
	p := w.Start(app, node.AllRoles())
	create := func(id int64, customer string) {
		t.Helper()
		awaitActive(t, func() error {
			_, err := txn.Do(t.Context(), p, indexed.ShipmentCreate(shipment(id, customer)))
			return err
		})
	}
	create(3, "ann")
	dir := filepath.Join(t.TempDir(), "backup")
	w.Command(app, "db", "backup", dir)
	create(4, "ann")
	p.Stop()

	w.ReplaceDatabase()
	w.Command(app, "db", "restore", dir)
	p = w.Start(app, node.AllRoles())
	wantList(t, p, "ann", 1, 3, 4)
	wantList(t, p, "bob", 2)
	create(5, "bob")
	w.Command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	p.Stop()

	w.Command(app, "log", "recover", "--yes", "--accept-loss")
	p = w.Start(app, node.AllRoles())
	wantList(t, p, "bob", 2, 5)
	create(6, "ann")
	wantList(t, p, "ann", 1, 3, 4, 6)
	if sent, err := txn.Do(t.Context(), p, txn.Invoke[*indexed.Shipment](send(), wrapperspb.Int32(1))); err != nil ||
		sent.GetId() != "1/1" {
		t.Errorf("the first unsent shipment is %v, %v", sent, err)
	}
}

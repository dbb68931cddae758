package indexes

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
)

// The rows of an imported table are indexed at the first start, and again if the database loses the backfill. Lists
// that the log has changed meanwhile agree with the rows.
func TestExistingRowsAreBackfilled(t *testing.T) {
	app := depotApplication("INSERT INTO shipment SELECT 1, i, 'c' || i % 1000, CASE WHEN i < 9 THEN 0 END " +
		"FROM generate_series(2500, 1, -1) AS i")
	w := newDepot(t, app)
	p := w.Start(app, node.AllRoles())
	wantList(t, p, "c2", 2, 1002, 2002)
	for _, want := range []string{"1/9", "1/10"} {
		if sent, err := txn.Do(t.Context(), p, txn.Invoke[*indexed.Shipment](send(), wrapperspb.Int32(1))); err != nil ||
			sent.GetId() != want {
			t.Errorf("the first unsent shipment is %v, %v; want %s", sent, err, want)
		}
	}
	_, err := txn.Do(t.Context(), p, indexed.ShipmentUpdate(shipment(1002, "c3"), "customer"))
	w.Must(err)
	p.Stop()

	w.Exec("DELETE FROM rkcy_index; DELETE FROM rkcy_shipment_by_customer " +
		"WHERE value NOT IN ('1/c2', '1/c3')")
	p = w.Start(app, node.AllRoles())
	wantList(t, p, "c2", 2, 2002)
	wantList(t, p, "c3", 3, 1002, 1003, 2003)
	wantList(t, p, "c4", 4, 1004, 2004)
}

// A database can get changes of a long list from the log before it has the list. Its backfill then builds the pages
// that those changes have not touched.
func TestBackfillCompletesChangedTree(t *testing.T) {
	app := depotApplication("INSERT INTO shipment SELECT 1, 2 * i, 'ann' FROM generate_series(1, 3000) AS i")
	w := newDepot(t, app)
	p := w.Start(app, node.AllRoles())
	wantList(t, p, "bob")
	w.Exec("CREATE TABLE backfilled AS SELECT value, entries FROM rkcy_shipment_by_customer")
	ids := []int64{1001}
	for i := range int64(3000) {
		ids = append(ids, 2*i+2)
	}
	for _, step := range []txn.Step{
		indexed.ShipmentCreate(shipment(1001, "ann")).Step, indexed.ShipmentDelete(indexed.ShipmentKey{WId: 1, Id: 6000}).Step,
	} {
		_, err := p.Run(t.Context(), step)
		w.Must(err)
	}
	w.Command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	p.Stop()

	w.Exec(`CREATE TABLE complete AS SELECT value, entries FROM rkcy_shipment_by_customer; DELETE FROM rkcy_index;
DELETE FROM rkcy_shipment_by_customer WHERE (value, entries) IN (TABLE backfilled)`)
	p = w.Start(app, node.AllRoles())
	slices.Sort(ids)
	wantList(t, p, "ann", ids[:3000]...)
	w.Exec(`DO $$ BEGIN ASSERT NOT EXISTS (TABLE complete EXCEPT SELECT value, entries FROM rkcy_shipment_by_customer); END $$`)
}

// A function sees its own writes in an index even if it runs in a processor that does not serve that index.
func TestScanFromProcessorOfAnotherConcern(t *testing.T) {
	app := depotApplication()
	w := newDepot(t, app)
	w.ActivateAll(app)
	w.Start(app, node.Roles{Processor: true}, indexed.ShipmentConcern)
	p := w.Start(app, node.AllRoles(), indexed.TicketConcern)
	wantList(t, p, "ann")
	got, err := txn.Do(t.Context(), p, txn.Invoke[*rkcyv1.IndexKeys](bookBetweenTickets(), shipment(1, "ann")))
	if err != nil || !slices.Equal(got.GetKeys(), []string{"1/1"}) {
		t.Errorf("got %v, %v", got, err)
	}
}

// After AwaitIndexes, the first scan succeeds, whether the index came with its Concern or was added later.
func TestIndexIsUsableAfterAwaitIndexes(t *testing.T) {
	for name, added := range map[string]bool{"backfilled": false, "added": true} {
		t.Run(name, func(t *testing.T) {
			older, newer := depotApplication(), depotApplication()
			if added {
				older.Concerns[0].Indexes = nil
			}
			w := newDepot(t, older)
			w.Must(w.Publish(newer))
			p := w.Start(newer, node.AllRoles())
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			w.Must(p.Node.AwaitIndexes(ctx))
			_, err := list(ctx, p, "ann")
			w.Must(err)
		})
	}
}

// While the only active processor is older than an index, the partitions of that index have no owner. That must
// not keep the changes of the other Concerns from the database.
func TestIndexIsAddedWithStandby(t *testing.T) {
	older, newer := depotApplication(), depotApplication()
	older.Concerns[0].Indexes = nil
	w := newDepot(t, older)
	old := w.Start(older, node.Roles{Processor: true, Edge: true})
	w.Must(w.Publish(newer))
	standby := w.Start(newer, node.AllRoles())
	_, err := txn.Do(t.Context(), old, indexed.ShipmentCreate(shipment(1, "ann")))
	w.Must(err)
	conn, err := pgx.Connect(t.Context(), w.DSN)
	w.Must(err)
	defer func() { _ = conn.Close(t.Context()) }()
	testkit.Until(t, "the table has the row", func() bool {
		var rows int
		w.Must(conn.QueryRow(t.Context(), "SELECT count(*) FROM "+newer.Concerns[0].Mapping.Table).Scan(&rows))
		return rows == 1
	})
	old.Stop()
	wantList(t, standby, "ann", 1)
}

func TestPublishedIndexCannotBeChanged(t *testing.T) {
	app, changed := depotApplication(), depotApplication()
	changed.Concerns[0].Indexes[1].Layout += "changed"
	w := newDepot(t, app)
	w.Start(app, node.AllRoles())
	w.WantError(w.Publish(changed), "the definition of index shipment_by_carrier cannot be changed")
	_, err := w.TryStart(changed, node.AllRoles())
	w.WantError(err, "another definition of index shipment_by_carrier")

	// The database remembers the definition too, in case it is used with another log.
	db, err := pg.Open(pg.Config{DSN: w.DSN, Mappings: node.Application(changed).Mappings()})
	w.Must(err)
	defer db.Close()
	_, err = db.Load(t.Context(), "shipment_by_carrier", []string{"0"})
	w.WantError(err, "was built for another definition")
}

// A program that lacks an active unique field is refused before it serves anything, and the remedy works.
func TestPublishedUniqueFieldCannotBeRemoved(t *testing.T) {
	unique := func(field string, value func(*indexed.Ticket) string) platform.Application {
		app := depotApplication(pg.Schema(storageapi.UniqueMapping("ticket_type", nil)))
		app.Concerns[1].Unique = []rkcyimpl.Unique{{Field: field, Index: "ticket_" + field, Value: func(m proto.Message) string {
			return value(m.(*indexed.Ticket))
		}}}
		return app
	}
	const remedy = `keep the "unique" option`
	app, exchanged := unique("type", (*indexed.Ticket).GetType), unique("owner", (*indexed.Ticket).GetOwner)
	w := newDepot(t, app)
	create := func(p *nodetest.Node, id string) error {
		_, err := txn.Do(t.Context(), p, indexed.TicketCreate(&indexed.Ticket{Id: id, Type: "bug"}))
		return err
	}
	p := w.Start(app, node.AllRoles())
	awaitActive(t, func() error { return create(p, "a") })
	if err := create(p, "b"); txn.CodeOf(err) != errcode.AlreadyExists {
		t.Fatalf("a duplicate: %v", err)
	}
	p.Stop()

	// This program satisfies the published platform with an ordinary Concern that has the name of the index.
	disguised := depotApplication()
	notAnIndex := datamodel.UniqueConcern(app.Concerns[1].Unique[0])
	notAnIndex.Mapping = storageapi.UniqueMapping("ticket_type", nil)
	disguised.Concerns = append(disguised.Concerns, notAnIndex)
	w.WantError(w.Publish(depotApplication()), remedy)
	w.WantError(w.Publish(exchanged), remedy)
	for _, other := range []platform.Application{depotApplication(), exchanged, disguised} {
		_, err := w.TryStart(other, node.AllRoles())
		w.WantError(err, remedy)
	}

	p = w.Start(unique("type", func(*indexed.Ticket) string { return "" }), node.AllRoles())
	awaitActive(t, func() error { return create(p, "b") })
}

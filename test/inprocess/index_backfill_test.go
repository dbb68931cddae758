package inprocess

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// depot is a platform whose nodes can run different programs.
type depot struct {
	t    *testing.T
	log  kafka.Config
	file platformfile.Config
	dsn  string
	// ahead is added to the clock of the nodes that start from now on.
	ahead time.Duration
}

// newDepot creates the tables of an application, and publishes it. The default Concerns are those of depotApplication.
func newDepot(t *testing.T, app platform.Application, concerns ...*platformv1.Concern) *depot {
	t.Helper()
	if concerns == nil {
		concerns = []*platformv1.Concern{partitioned("shipment", 2), partitioned("ticket", 1)}
	}
	w := &depot{t: t, log: kafkatest.Config(t)}
	w.file = newFile(t, w.log, app.Migrations, concerns...)
	w.dsn = w.file.GetStorage().GetTargets()[0].GetDsn()
	w.must(w.publish(app))
	return w
}

// activateAll publishes app again, with every processor active; see allActive.
func (w *depot) activateAll(app platform.Application) {
	w.t.Helper()
	allActive(w.file)
	w.must(w.publish(app))
}

func (w *depot) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *depot) wantError(err error, text string) {
	w.t.Helper()
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), text) {
		w.t.Errorf("got %v, want FAILED_PRECONDITION with %q", err, text)
	}
}

func (w *depot) publish(app platform.Application) error {
	_, err := tryPublish(w.t.Context(), w.log, node.Application(app).Complete(w.file), "test")
	return err
}

func (w *depot) exec(sql string) {
	w.t.Helper()
	conn, err := pgx.Connect(w.t.Context(), w.dsn)
	w.must(err)
	defer func() { _ = conn.Close(w.t.Context()) }()
	_, err = conn.Exec(w.t.Context(), "SET rkcy.writer = 'on'; "+sql)
	w.must(err)
}

// process is a running node.
type process struct {
	txn.Runner // nil without the edge role
	stop       func()
	node       *node.Node
	// ahead is the time.Duration by which its clock is ahead.
	ahead atomic.Int64
}

// try starts a node, and waits until it is ready.
func (w *depot) try(app platform.Application, roles node.Roles, concerns ...string) (*process, error) {
	p := &process{}
	p.ahead.Store(int64(w.ahead))
	app.Services = []node.Service{{Register: func(_ grpc.ServiceRegistrar, r txn.Runner) { p.Runner = r }}}
	n, stop, _, err := launchNode(w.t, node.Config{
		Application: node.Application(app), Platform: node.Application(app).Complete(w.file), Roles: roles, Concerns: concerns,
		Now:    func() time.Time { return time.Now().Add(time.Duration(p.ahead.Load())) },
		Logger: slog.New(slog.NewTextHandler(w.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	p.node, p.stop = n, stop
	return p, err
}

func (w *depot) start(app platform.Application, roles node.Roles, concerns ...string) *process {
	w.t.Helper()
	p, err := w.try(app, roles, concerns...)
	w.must(err)
	return p
}

// The rows of an imported table are indexed at the first start, and again if the database loses the backfill. Lists
// that the log has changed meanwhile agree with the rows.
func TestExistingRowsAreBackfilled(t *testing.T) {
	app := depotApplication("INSERT INTO shipment SELECT 1, i, 'c' || i % 1000, CASE WHEN i < 9 THEN 0 END " +
		"FROM generate_series(2500, 1, -1) AS i")
	w := newDepot(t, app)
	p := w.start(app, node.AllRoles())
	wantList(t, p, "c2", 2, 1002, 2002)
	for _, want := range []string{"1/9", "1/10"} {
		if sent, err := txn.Do(t.Context(), p, txn.Invoke[*indexed.Shipment](send(), wrapperspb.Int32(1))); err != nil ||
			sent.GetId() != want {
			t.Errorf("the first unsent shipment is %v, %v; want %s", sent, err, want)
		}
	}
	_, err := txn.Do(t.Context(), p, indexed.ShipmentUpdate(shipment(1002, "c3"), "customer"))
	w.must(err)
	p.stop()

	w.exec("DELETE FROM rkcy_index; DELETE FROM rkcy_shipment_by_customer " +
		"WHERE value NOT IN ('1/c2', '1/c3')")
	p = w.start(app, node.AllRoles())
	wantList(t, p, "c2", 2, 2002)
	wantList(t, p, "c3", 3, 1002, 1003, 2003)
	wantList(t, p, "c4", 4, 1004, 2004)
}

// A database can get changes of a long list from the log before it has the list. Its backfill then builds the pages
// that those changes have not touched.
func TestBackfillCompletesChangedTree(t *testing.T) {
	app := depotApplication("INSERT INTO shipment SELECT 1, 2 * i, 'ann' FROM generate_series(1, 3000) AS i")
	w := newDepot(t, app)
	p := w.start(app, node.AllRoles())
	wantList(t, p, "bob")
	w.exec("CREATE TABLE backfilled AS SELECT value, entries FROM rkcy_shipment_by_customer")
	ids := []int64{1001}
	for i := range int64(3000) {
		ids = append(ids, 2*i+2)
	}
	for _, step := range []txn.Step{
		indexed.ShipmentCreate(shipment(1001, "ann")).Step, indexed.ShipmentDelete(indexed.ShipmentKey{WId: 1, Id: 6000}).Step,
	} {
		_, err := p.Run(t.Context(), step)
		w.must(err)
	}
	w.command(app, "db", "backup", t.TempDir()) // waits until the database has every transaction
	p.stop()

	w.exec(`CREATE TABLE complete AS SELECT value, entries FROM rkcy_shipment_by_customer; DELETE FROM rkcy_index;
DELETE FROM rkcy_shipment_by_customer WHERE (value, entries) IN (TABLE backfilled)`)
	p = w.start(app, node.AllRoles())
	slices.Sort(ids)
	wantList(t, p, "ann", ids[:3000]...)
	w.exec(`DO $$ BEGIN ASSERT NOT EXISTS (TABLE complete EXCEPT SELECT value, entries FROM rkcy_shipment_by_customer); END $$`)
}

// A function sees its own writes in an index even if it runs in a processor that does not serve that index.
func TestScanFromProcessorOfAnotherConcern(t *testing.T) {
	app := depotApplication()
	w := newDepot(t, app)
	w.activateAll(app)
	w.start(app, node.Roles{Processor: true}, indexed.ShipmentConcern)
	p := w.start(app, node.AllRoles(), indexed.TicketConcern)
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
			w.must(w.publish(newer))
			p := w.start(newer, node.AllRoles())
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			w.must(p.node.AwaitIndexes(ctx))
			_, err := list(ctx, p, "ann")
			w.must(err)
		})
	}
}

// While the only active processor is older than an index, the partitions of that index have no owner. That must
// not keep the changes of the other Concerns from the database.
func TestIndexIsAddedWithStandby(t *testing.T) {
	older, newer := depotApplication(), depotApplication()
	older.Concerns[0].Indexes = nil
	w := newDepot(t, older)
	old := w.start(older, node.Roles{Processor: true, Edge: true})
	w.must(w.publish(newer))
	standby := w.start(newer, node.AllRoles())
	_, err := txn.Do(t.Context(), old, indexed.ShipmentCreate(shipment(1, "ann")))
	w.must(err)
	conn, err := pgx.Connect(t.Context(), w.dsn)
	w.must(err)
	defer func() { _ = conn.Close(t.Context()) }()
	testkit.Until(t, "the table has the row", func() bool {
		var rows int
		w.must(conn.QueryRow(t.Context(), "SELECT count(*) FROM "+newer.Concerns[0].Mapping.Table).Scan(&rows))
		return rows == 1
	})
	old.stop()
	wantList(t, standby, "ann", 1)
}

func TestPublishedIndexCannotBeChanged(t *testing.T) {
	app, changed := depotApplication(), depotApplication()
	changed.Concerns[0].Indexes[1].Layout += "changed"
	w := newDepot(t, app)
	w.start(app, node.AllRoles())
	w.wantError(w.publish(changed), "the definition of index shipment_by_carrier cannot be changed")
	_, err := w.try(changed, node.AllRoles())
	w.wantError(err, "another definition of index shipment_by_carrier")

	// The database remembers the definition too, in case it is used with another log.
	db, err := pg.Open(pg.Config{DSN: w.dsn, Mappings: node.Application(changed).Mappings()})
	w.must(err)
	defer db.Close()
	_, err = db.Load(t.Context(), "shipment_by_carrier", []string{"0"})
	w.wantError(err, "was built for another definition")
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
	create := func(p *process, id string) error {
		_, err := txn.Do(t.Context(), p, indexed.TicketCreate(&indexed.Ticket{Id: id, Type: "bug"}))
		return err
	}
	p := w.start(app, node.AllRoles())
	awaitActive(t, func() error { return create(p, "a") })
	if err := create(p, "b"); txn.CodeOf(err) != errcode.AlreadyExists {
		t.Fatalf("a duplicate: %v", err)
	}
	p.stop()

	// This program satisfies the published platform with an ordinary Concern that has the name of the index.
	disguised := depotApplication()
	notAnIndex := datamodel.UniqueConcern(app.Concerns[1].Unique[0])
	notAnIndex.Mapping = storageapi.UniqueMapping("ticket_type", nil)
	disguised.Concerns = append(disguised.Concerns, notAnIndex)
	w.wantError(w.publish(depotApplication()), remedy)
	w.wantError(w.publish(exchanged), remedy)
	for _, other := range []platform.Application{depotApplication(), exchanged, disguised} {
		_, err := w.try(other, node.AllRoles())
		w.wantError(err, remedy)
	}

	p = w.start(unique("type", func(*indexed.Ticket) string { return "" }), node.AllRoles())
	awaitActive(t, func() error { return create(p, "b") })
}

package differential

import (
	"io/fs"
	"testing"
	"testing/fstest"

	rpgdb "github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	shopdb "github.com/rocketcycle/rocketcycle/examples/shop/db"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	tpccdb "github.com/rocketcycle/rocketcycle/examples/tpcc/db"
	tpccv1 "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/awkward"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/event"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/existing"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/foreign"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/kinds"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/opaque"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/plain"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/readonly"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/realm"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/relation"
	renamedpb "github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/renamed"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/saga"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/shop"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

// model is a set of Concerns with their tables. The Concerns have no validation methods, so they accept every instance
// that a handler could store.
type model struct {
	name     string
	concerns []platform.Concern
	// migrations is nil if the tables are goldenTables and those of the mappings.
	migrations fs.FS
	// least is the number of instances that the platform must acknowledge.
	least int64
}

func models() []model {
	return []model{
		{"rpg", []platform.Concern{
			rpgv1.NewPlayer(struct{ rpgv1.PlayerHandler }{}), rpgv1.NewOffer(nil),
			rpgv1.NewCharacter(struct{ rpgv1.CharacterHandler }{}),
		}, rpgdb.Migrations(), 270},
		{"shop", []platform.Concern{
			shopv1.NewProduct(struct{ shopv1.ProductHandler }{}), shopv1.NewCart(struct{ shopv1.CartHandler }{}),
			shopv1.NewOrder(struct{ shopv1.OrderHandler }{}), shopv1.NewReport(nil),
		}, shopdb.Migrations(), 340},
		{"tpcc", []platform.Concern{
			tpccv1.NewWarehouse(struct{ tpccv1.WarehouseHandler }{}), tpccv1.NewDistrict(struct{ tpccv1.DistrictHandler }{}),
			tpccv1.NewCustomer(struct{ tpccv1.CustomerHandler }{}), tpccv1.NewOrder(struct{ tpccv1.OrderHandler }{}),
			tpccv1.NewOrderLine(struct{ tpccv1.OrderLineHandler }{}), tpccv1.NewStock(struct{ tpccv1.StockHandler }{}),
			tpccv1.NewHistory(nil), tpccv1.NewNewOrderRow(nil), tpccv1.NewItem(nil),
		}, tpccdb.Migrations(), 800},
		{"golden", []platform.Concern{
			account.NewAccount(struct{ account.AccountHandler }{}), account.NewInvoice(nil),
			awkward.NewPlace(nil),
			event.NewBill(struct{ event.BillHandler }{}),
			existing.NewCustomer(nil), existing.NewOrder(nil), existing.NewSeat(nil), existing.NewPrice(nil),
			foreign.NewCounter(struct{ foreign.CounterHandler }{}),
			guarded.NewHero(struct{ guarded.HeroHandler }{}), guarded.NewClub(struct{ guarded.ClubHandler }{}),
			guarded.NewDiary(nil), guarded.NewLedger(nil), guarded.NewVault(nil),
			indexed.NewShipment(nil), indexed.NewTicket(nil),
			kinds.NewEverything(nil), kinds.NewIndexed(nil),
			nested.NewTree(nil),
			opaque.NewViolin(nil),
			plain.NewWallet(struct{ plain.WalletHandler }{}), plain.NewHTTPLog2Entry(nil),
			readonly.NewShelf(struct{ readonly.ShelfHandler }{}),
			realm.NewRealm(nil), realm.NewPurse(nil), realm.NewGuild(nil),
			relation.NewCompany(nil), relation.NewEmployee(nil), relation.NewSubsidiary(nil),
			renamedpb.NewUser(nil), renamedpb.NewThing(nil),
			saga.NewStock(struct{ saga.StockHandler }{}),
			shop.NewStock(struct{ shop.StockHandler }{}), shop.NewWallet(struct{ shop.WalletHandler }{}),
		}, nil, 2700},
	}
}

// goldenTables creates the existing tables of the golden models.
const goldenTables = `CREATE SCHEMA shop; CREATE TYPE shop.state AS ENUM ('new', 'paid');
CREATE TABLE shop."Orders" (
    id bigint PRIMARY KEY, "customerId" uuid NOT NULL, total numeric(10,2) NOT NULL, discount numeric, state shop.state NOT NULL,
    items smallint NOT NULL, created_at timestamptz NOT NULL, paid_at timestamp(0), data jsonb NOT NULL, raw json,
        tags varchar(20)[] NOT NULL,
    note varchar(255), country char(2) NOT NULL, due date, email citext NOT NULL, secret bytea NOT NULL,
    CONSTRAINT orders_total_check CHECK (total >= 0 AND items > 0));
CREATE UNIQUE INDEX ON shop."Orders" ("customerId", created_at) WHERE state = 'new';
CREATE TABLE seat (event uuid, row text, number smallint, state shop.state, since timestamptz, holder text NOT NULL,
    PRIMARY KEY (event, row, number, state, since));
CREATE TABLE shipment (s_w_id integer, s_id bigint, customer char(8) NOT NULL, carrier integer, total numeric NOT NULL,
    PRIMARY KEY (s_w_id, s_id));
CREATE TABLE shop.stock (id integer PRIMARY KEY, amount integer NOT NULL CHECK (amount >= 0), price integer NOT NULL);
CREATE TABLE shop.wallet (id bigint PRIMARY KEY, cents bigint NOT NULL CHECK (cents >= 0));`

// application returns the application of a model, and a target for its tables in the database of w.
func (m model) application(t *testing.T, w *world) (platform.Application, *pg.Target) {
	t.Helper()
	app := platform.Application{Name: m.name, Concerns: m.concerns, Migrations: m.migrations}
	target, err := pg.Open(pg.Config{DSN: w.dsn, Mappings: node.Application(app).Mappings()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(target.Close)
	if m.migrations == nil {
		w.exec(goldenTables)
		draft, err := target.Draft(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		app.Migrations = fstest.MapFS{"00001_golden.sql": {Data: []byte(draft)}}
	}
	return app, target
}

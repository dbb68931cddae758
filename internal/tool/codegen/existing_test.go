package codegen_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/existing"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/kinds"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// before is the SQL script that creates the tables which exist before the platform is introduced.
const before = `CREATE SCHEMA shop; CREATE EXTENSION citext; CREATE TYPE shop.state AS ENUM ('new', 'paid');
CREATE TABLE shop."Orders" (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, "customerId" uuid NOT NULL, total numeric(10,2) NOT NULL, discount numeric,
    state shop.state NOT NULL DEFAULT 'new', items smallint NOT NULL, created_at timestamptz NOT NULL DEFAULT now(), paid_at timestamp(0),
    data jsonb NOT NULL DEFAULT '{}', raw json, tags varchar(20)[] NOT NULL DEFAULT '{}', note varchar(255),
        country char(2) NOT NULL, due date,
    email citext NOT NULL, secret bytea NOT NULL, owned_by_others text DEFAULT 'kept');
CREATE TABLE seat (event uuid, row text, number smallint, state shop.state, since timestamptz, holder text NOT NULL,
    PRIMARY KEY (event, row, number, state, since));
CREATE TABLE price (id text PRIMARY KEY, amount numeric(12,2) NOT NULL, rkcy_version bigint NOT NULL, rkcy_time timestamptz NOT NULL);
INSERT INTO shop."Orders" ("customerId", total, items, country, email, secret, created_at, data, paid_at)
VALUES ('018F6B1E-3C5A-7D2E-9B40-5F1C2A7E6D83', 12.5, 3, 'DE', 'Zoe@x.org', '\x00', '2026-12-19 21:24:27.123456+02',
    '{"n": 9007199254740993, "a":1.50}', '2026-12-19 21:24:27');
INSERT INTO seat VALUES ('018f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83', 'A/1', 7, 'new', '2026-12-19 21:24:27+02', 'zoe');`

func order() *existing.Order {
	return &existing.Order{
		Id: "1", CustomerId: "018f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83", Total: "12.50", State: "new", Items: 3,
		CreatedAt: timestamppb.New(time.Date(2026, 12, 19, 19, 24, 27, 123456000, time.UTC)),
		PaidAt:    timestamppb.New(time.Date(2026, 12, 19, 21, 24, 27, 0, time.UTC)),
		Data:      `{"a": 1.50, "n": 9007199254740993}`, Tags: "{}", Country: "DE", Email: "Zoe@x.org", Secret: []byte{0},
	}
}

const seatKey = "018f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83/A%2F1/7/new/2026-12-19T19:24:27Z"

// Existing rows load as instances, changes are written back, and the table definitions are
// unchanged.
func TestExistingTables(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	if _, err := conn.Exec(t.Context(), before); err != nil {
		t.Fatal(err)
	}
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	mappings := []rkcyimpl.Mapping{existing.OrderMapping(), existing.SeatMapping(), existing.PriceMapping()}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: mappings})
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Fatal(err)
	}
	check := func(concern, key string, want proto.Message, version uint64) {
		t.Helper()
		have, err := target.Load(t.Context(), concern, []string{key, "0" + key, "x", "", "\x00"})
		if err != nil {
			t.Fatal(err)
		}
		if want == nil {
			if len(have) > 0 {
				t.Errorf("there is %v", have)
			}
			return
		}
		got := want.ProtoReflect().New().Interface()
		if err := proto.Unmarshal(have[key].GetValue(), got); err != nil || !proto.Equal(got, want) ||
			have[key].GetVersion() != version || len(have) != 1 {
			t.Errorf("%s %s is\n%v\nof version %d, %v; want\n%v\nof version %d",
				concern, key, got, have[key].GetVersion(), err, want, version)
		}
	}
	apply := func(concern, key string, m proto.Message, version uint64) {
		t.Helper()
		c := &rkcyv1.Change{Key: key, EffectiveTimeMs: 1}
		if m != nil {
			value, err := proto.Marshal(m)
			if err != nil {
				t.Fatal(err)
			}
			c.After = &rkcyv1.Instance{Value: value, Version: version}
		}
		if err := storagetest.WriteAll(t.Context(), target, storageapi.Batch{
			Partition: storageapi.Partition{Concern: concern, Generation: 1}, Changes: []*rkcyv1.Change{c},
		}); err != nil {
			t.Fatal(err)
		}
	}
	one, seat := order(), &existing.Seat{Id: seatKey, Holder: "zoe"}
	check("order", "1", one, 1)
	check("seat", seatKey, seat, 1)

	one.Total, one.Note, one.Discount, one.PaidAt = "0.05", proto.String(""), proto.String("0.1000"), nil
	apply("order", "1", one, 2)
	check("order", "1", one, 2)
	two := order()
	two.Id = "77"
	apply("order", "77", two, 1)
	check("order", "77", two, 1)
	seat.Holder = "anna"
	apply("seat", seatKey, seat, 2)
	check("seat", seatKey, seat, 2)
	var kept string
	if err := conn.QueryRow(t.Context(), `SELECT string_agg(owned_by_others, ',') || (SELECT holder || count(*) OVER () `+
		`FROM seat) FROM shop."Orders"`).Scan(&kept); err != nil || kept != "kept,keptanna1" {
		t.Errorf("the tables have %q, %v", kept, err)
	}
	apply("order", "1", nil, 0)
	apply("seat", seatKey, nil, 0)
	check("order", "1", nil, 0)
	check("seat", seatKey, nil, 0)
	check("order", "77", two, 1)
	if err := target.Empty(t.Context()); err != nil {
		t.Fatal(err)
	}
	check("order", "77", two, 1)
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
}

// A value that does not fit its column is rejected before commit, with the column's name. Other
// values are normalized to the column's output format.
func TestColumnsRejectValuesThatDoNotFit(t *testing.T) {
	orders, seats := concerntest.Of(existing.NewOrder(nil)), concerntest.Of(existing.NewSeat(nil))
	given := order()
	given.CustomerId, given.Total, given.Tags, given.CreatedAt = strings.ToUpper(given.GetCustomerId()), "12.5", `{"a"}`, nil
	want := order()
	want.Tags, want.CreatedAt = "{a}", timestamppb.New(concerntest.Epoch())
	concerntest.Run(t, orders, existing.OrderCreate(given)).Becomes(want)
	for _, c := range []struct {
		change func(*existing.Order)
		why    string
	}{
		{func(o *existing.Order) { o.Total = "12.345" },
			"column total of type numeric(10,2): the number has more than 2 digits after the decimal point"},
		{func(o *existing.Order) { o.Total = "123456789" },
			"column total of type numeric(10,2): the number has more than 8 digits before the decimal point"},
		{func(o *existing.Order) { o.CustomerId = "zoe" }, "column customerId of type uuid"},
		{func(o *existing.Order) { o.State = "lost" }, "column state of type shop.state: the value must be one of new, paid"},
		{func(o *existing.Order) { o.Items = 40000 }, "column items of type smallint: the number does not fit into 16 bits"},
		{func(o *existing.Order) { o.Data = "{" }, "column data of type jsonb: the value is not JSON"},
		{func(o *existing.Order) { o.Tags = "{" + strings.Repeat("x", 21) + "}" }, "column tags"},
		{func(o *existing.Order) { o.Country = "DEU" }, "column country of type character(2)"},
		{func(o *existing.Order) { o.Due = proto.String("tomorrow") }, "column due of type date"},
		{func(o *existing.Order) { o.Total = "-1" },
			"constraint orders_total_check: CHECK ((total >= (0)::numeric) AND (items > 0)) does not hold"},
		{func(o *existing.Order) { o.PaidAt = &timestamppb.Timestamp{Seconds: 1 << 50} }, "column paid_at"},
	} {
		bad := order()
		c.change(bad)
		concerntest.Run(t, orders, existing.OrderCreate(bad)).Rejected(errcode.InvalidArgument, c.why)
	}
	key := order()
	key.Id = "01"
	concerntest.Run(t, orders, existing.OrderCreate(key)).Rejected(errcode.InvalidArgument,
		"column id of type bigint: a key must be in PostgreSQL's output format: 1")
	concerntest.Run(t, seats, existing.SeatCreate(&existing.Seat{Id: seatKey})).Becomes(&existing.Seat{Id: seatKey})
	concerntest.Run(t, seats, existing.SeatCreate(&existing.Seat{Id: "a/b"})).Rejected(errcode.InvalidArgument,
		"the key has 2 parts; want 5 parts")
}

// A Timestamp without a column option holds only what its timestamptz column can.
func TestTimestampFitsDefaultColumn(t *testing.T) {
	trees := concerntest.Of(nested.NewTree(nil))
	tree := func(seconds int64, nanos int32) *nested.Tree {
		return &nested.Tree{Id: "a", Planted: &timestamppb.Timestamp{Seconds: seconds, Nanos: nanos}}
	}
	concerntest.Run(t, trees, nested.TreeCreate(tree(-1, 999_999_999))).Becomes(tree(-1, 999_999_000))
	for _, bad := range []*nested.Tree{tree(1<<40, 0), tree(-1<<40, 0), tree(0, -1), tree(0, 1e9)} {
		concerntest.Run(t, trees, nested.TreeCreate(bad)).Rejected(errcode.InvalidArgument, "column planted")
	}
}

func TestValueWithoutJSONFormIsRefused(t *testing.T) {
	for field, bad := range map[string]*nested.Tree{
		"value":  {Id: "a", Value: &structpb.Value{}},
		"tag":    {Id: "a", Tag: &anypb.Any{TypeUrl: "example.com/Unknown"}},
		"parent": {Id: "a", Parent: &nested.Tree{Planted: &timestamppb.Timestamp{Nanos: -1}}},
	} {
		concerntest.Run(t, concerntest.Of(nested.NewTree(nil)), nested.TreeCreate(bad)).
			Rejected(errcode.InvalidArgument, "field "+field+" cannot be represented in JSON")
	}
}

func TestTextWithSQLIndexMustFitIntoBtree(t *testing.T) {
	long := &kinds.Indexed{Id: "a", Name: strings.Repeat("x", 3000)}
	concerntest.Run(t, concerntest.Of(kinds.NewIndexed(nil)), kinds.IndexedCreate(long)).
		Rejected(errcode.InvalidArgument, "the SQL index on (name, id)")
}

// Foreign keys and multi-column UNIQUE constraints are enforced.
func TestExistingConstraints(t *testing.T) {
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: []rkcyimpl.Concern{existing.NewOrder(nil), existing.NewCustomer(nil)}})
	run := func(code errcode.Code, steps ...txn.Step) {
		t.Helper()
		if _, err := r.Run(t.Context(), txnfunc.List(steps...).Step); txn.CodeOf(err) != code {
			t.Fatalf("%v, want %v", err, code)
		}
	}
	put := func(id, state string) txn.Step {
		o := order()
		o.Id, o.State = id, state
		return existing.OrderCreate(o).Step
	}
	customer := existing.CustomerCreate(&existing.Customer{Email: order().GetEmail()}).Step
	run(errcode.NotFound, put("1", "new"))
	run(0, put("1", "new"), customer)
	run(errcode.AlreadyExists, put("2", "new"))
	run(0, put("2", "paid")) // the partial index covers only the state "new"
	moved := order()
	moved.Id, moved.Email = "2", "nobody"
	run(errcode.NotFound, existing.OrderUpdate(moved, "email").Step)
	run(errcode.AlreadyExists, existing.OrderUpdate(moved, "state").Step)
	run(0, existing.OrderDelete(existing.OrderKey{Id: 1}).Step, existing.OrderUpdate(moved, "state").Step)
}

func TestExistingDefinitions(t *testing.T) {
	for _, d := range []rkcyimpl.Concern{existing.NewOrder(nil), existing.NewSeat(nil), existing.NewPrice(nil)} {
		if err := d.Validate(); err != nil || d.Fit == nil {
			t.Errorf("%s: %v", d.Name, err)
		}
	}
}

// Even while an instance of an insert-only Concern is in memory, no command finds it.
func TestInsertOnlyConcernOnlyCreates(t *testing.T) {
	d := existing.NewPrice(nil)
	d.Mapping.Existing, d.Mapping.InsertOnly = true, true
	r, price := concerntest.NewRunner(t, concerntest.Config{Concerns: []rkcyimpl.Concern{d}}), &existing.Price{Id: "a", Amount: "1"}
	if _, err := txn.Do(t.Context(), r, existing.PriceCreate(price)); err != nil {
		t.Fatal(err)
	}
	for _, step := range []txn.TypedStep[*existing.Price]{
		existing.PriceRead("a"), existing.PriceUpdate(price, "amount"), existing.PriceDelete("a"),
		// These would append another row whenever the instance is not in memory.
		existing.PriceEnsure(&existing.Price{Id: "b", Amount: "1"}), existing.PriceUpsert(&existing.Price{Id: "c", Amount: "1"}, "amount"),
	} {
		if _, err := txn.Do(t.Context(), r, step); txn.CodeOf(err) != errcode.FailedPrecondition ||
			!strings.Contains(err.Error(), "can only be created") {
			t.Errorf("%s: %v", step.Command, err)
		}
	}
}

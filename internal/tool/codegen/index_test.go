package codegen_test

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/column"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestInvalidIndexesAreRejected(t *testing.T) {
	const fields = `string id = 1 [(rkcy.v1.field).key = true]; string a = 2; repeated string many = 3; Cart cart = 4;
string secret = 5 [(rkcy.v1.field).sensitive = true]; string hidden = 6 [debug_redact = true];
    string brief = 7 [(rkcy.v1.field).transient = true];
string data = 8 [(rkcy.v1.field).column = {type: "jsonb"}];`
	for _, c := range []struct{ option, more, want string }{
		{`index: {name: "ByA"}`, "", `the index name "ByA" must be in lower snake case`},
		{`index: {name: "as_caller", by: "a"}`, "", "index as_caller: its method AsCaller has the name of"},
		{`index: {name: "require_role", by: "a"}`, "", "index require_role: its method RequireRole has the name of"},
		{`index: [{name: "by_b2b"}, {name: "by_b2_b"}]`, "", "index by_b2_b: its method ByB2B has the name of"},
		{`index: {name: "x", by: "b"}`, "", `index x: "b" is neither a field nor a column; use one of id, a,`},
		{`index: {name: "x", by: "a", order: "a desc"}`, "", "index x: a is listed twice"},
		{`index: {name: "x", by: "many"}`, "", "index x: many cannot be indexed"},
		{`index: {name: "x", order: "cart"}`, "", "index x: cart cannot be indexed"},
		{`index: {name: "x", by: "data"}`, "", "index x: data cannot be indexed"},
		{`index: {name: "x", by: "secret"}`, "", "index x: secret is sensitive"},
		{`index: {name: "x", order: "hidden"}`, "", "index x: hidden is sensitive"},
		{`index: {name: "x", where: "secret = 'x'"}`, "", `index x: "where" cannot use secret, which is sensitive or transient`},
		{`index: {name: "x", where: "a = b AND brief = c"}`, "", `index x: "where" cannot use brief`},
		{`index: {name: "x", where: "a IS NULL"}`, "", `index x: "where": at "a": a comparison is missing`},
		{`index: {name: "x", where: "s = SHUT"}`, "enum S { OPEN = 0; } S s = 9;", `index x: "where": s: "SHUT" is not a value of S`},
		{`index: {name: "x", by: "brief"}`, "", "index x: brief is transient"},
		{`index: {name: "x", stored_name: "X"}`, "", `index x: its stored_name "X" must be in lower snake case`},
		{`index: [{name: "x"}, {name: "y", stored_name: "x"}]`, "",
			`the lists of an index are stored in a Concern called "item_x", and that name is taken`},
		{`index: {name: "read"}`, "", "index read: its method Read has the name of a command"},
		{`index: [{name: "x"}, {name: "x"}]`, "", "index x: its method X has the name of a command or another index"},
		{`index: {name: "x"}`, `string x = 9 [(rkcy.v1.field).unique = true];`,
			`the lists of an index are stored in a Concern called "item_x", and that name is taken`},
	} {
		dir := t.TempDir()
		source := header + cart + "message Item { option (rkcy.v1.concern) = {" + c.option + "};\n" + fields + c.more + "}"
		if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := generate(t, dir, "shop.proto"); err == nil || !strings.HasPrefix(err.Error(), "shop.proto:3: message Item: "+c.want) {
			t.Errorf("%s: got %v, want %s", c.option, err, c.want)
		}
	}
}

func TestIndexSchemaMatchesMapping(t *testing.T) {
	raw, err := os.ReadFile(filepath.Join(golden, "indexed", "indexed.rkcy.sql"))
	if err != nil {
		t.Fatal(err)
	}
	if want := pg.Schema(storageapi.ListMapping("shipment_unsent",
		&rkcyimpl.IndexSource{Of: rkcyimpl.Mapping{Existing: true}})); !strings.Contains(string(raw), want) {
		t.Errorf("the generated schema lacks\n%s", want)
	}
}

func TestSortKeysPreserveOrder(t *testing.T) {
	type (
		shipment = indexed.Shipment
		ticket   = indexed.Ticket
	)
	each := func(n int, instance func(int) proto.Message) (out []proto.Message) {
		for i := range n {
			out = append(out, instance(i))
		}
		return out
	}
	ids := []string{"-9223372036854775808", "-257", "-256", "-2", "-1", "0", "2", "10", "255", "256", "9223372036854775807"}
	totals := []string{
		"NaN", "Infinity", "100", "99.99", "10", "1.5", "1.05", "1", "0.5", "0.05", "0",
		"-0.05", "-0.5", "-1", "-1.05", "-10", "-Infinity",
	}
	scores := []float64{math.NaN(), math.Inf(1), 2, 1e-300, 0, -1e-300, -2, math.Inf(-1)}
	texts := []string{"é", "b", "ab", "a b", "a", ""}
	tags := []string{"", "\x00", "\x00\x00", "\x00\xff", "\x01", "\xff"}
	sizes := []uint64{0, 9, 10, 256, math.MaxUint64}
	times := []time.Time{time.Unix(-5, 0), time.Unix(-5, 1000), time.Unix(0, 0), time.Unix(0, 999_999_999), time.Unix(1, 0)}
	for name, c := range map[string]struct {
		index     int
		ascending []proto.Message
	}{
		"key part":      {0, each(len(ids), func(i int) proto.Message { return &shipment{Id: "1/" + ids[i]} })},
		"decimal, desc": {1, each(len(totals), func(i int) proto.Message { return &shipment{Id: "1/" + ids[i%2], Total: totals[i]} })},
		"tie": {1, []proto.Message{
			&shipment{Id: "2/10", Total: "1.50"}, &shipment{Id: "10/2", Total: "1.5"}, &shipment{Id: "10/10", Total: "1.500"},
		}},
		"float, desc": {0, each(len(scores), func(i int) proto.Message { return &ticket{Score: scores[i]} })},
		"timestamp": {0, append([]proto.Message{&ticket{}},
			each(len(times), func(i int) proto.Message { return &ticket{Due: timestamppb.New(times[i])} })...)},
		"enum":       {0, []proto.Message{&ticket{State: -1}, &ticket{}, &ticket{State: 1, Due: &timestamppb.Timestamp{}}}},
		"text, desc": {2, each(len(texts), func(i int) proto.Message { return &ticket{Type: texts[i], Tag: []byte(tags[len(tags)-1-i])} })},
		"bytes":      {2, each(len(tags), func(i int) proto.Message { return &ticket{Tag: []byte(tags[i]), Urgent: i%2 == 0} })},
		"bool":       {2, []proto.Message{&ticket{Size: 5}, &ticket{Urgent: true}}},
		"unsigned":   {2, each(len(sizes), func(i int) proto.Message { return &ticket{Size: sizes[i]} })},
	} {
		x := column.NewIndex(c.ascending[0], c.index)
		for i := 1; i < len(c.ascending); i++ {
			if a, b := c.ascending[i-1], c.ascending[i]; bytes.Compare(x.Order(a), x.Order(b)) >= 0 {
				t.Errorf("%s: %v does not sort before %v", name, a, b)
			}
		}
	}
}

// scanned is a txn.Tx that records the key of the last call.
type scanned struct {
	txn.Tx
	key string
}

func (s *scanned) Call(step txn.Step) txn.RawFuture {
	s.key = step.Key
	return nil
}

func TestLookupsSelectTheListOfTheirInstances(t *testing.T) {
	tx, seen := &scanned{}, map[string]bool{}
	byOwner := column.NewIndex(new(indexed.Ticket), 2)
	long := strings.Repeat("x", 600)
	for _, owner := range []*string{nil, new(""), new("%null"), new("%empty"), new("a/b"), new("a%2Fb"), new(long), new(long + "y")} {
		indexed.Tickets(tx).ByOwner(owner).Keys()
		if value := byOwner.Value(&indexed.Ticket{Owner: owner}); value != tx.key || seen[value] || txnlimit.CheckKey(value) != nil {
			t.Errorf("the instance is listed under %q, and the lookup reads %q; earlier values: %v", value, tx.key, seen)
		}
		seen[tx.key] = true
	}
	check := func(m proto.Message, i int, want string) {
		t.Helper()
		if value := column.NewIndex(m, i).Value(m); value != want || tx.key != want {
			t.Errorf("the instance is listed under %q, and the lookup reads %q; want %q", value, tx.key, want)
		}
	}
	due := timestamppb.New(time.Unix(60, 5e8+999)) // more precise than the column
	indexed.Tickets(tx).ByKinds("t", indexed.Ticket_STATE_OPEN, due, true, []byte{1}, 7).Keys()
	check(&indexed.Ticket{Type: "t", State: 1, Due: due, Urgent: true, Tag: []byte{1}, Size: 7}, 1, "t/1/1970-01-01T00:01:00.5Z/true/01/7")
	indexed.Tickets(tx).ByKinds("", 0, nil, false, nil, 0).Keys()
	check(&indexed.Ticket{}, 1, "%empty/0/%null/false/%empty/0")
	indexed.Tickets(tx).Queue().Keys()
	check(&indexed.Ticket{}, 0, "all")
	indexed.Shipments(tx).ByCustomer(3, "ann  ").Keys()
	check(&indexed.Shipment{Id: "3/4", Customer: "ann"}, 0, "3/ann")
	indexed.Shipments(tx).ByCarrier(new(int32(0))).Keys()
	check(&indexed.Shipment{Id: "3/4", Carrier: new(int32(0))}, 1, "0")
	indexed.Shipments(tx).Unsent(3).Keys()
	check(&indexed.Shipment{Id: "3/4"}, 2, "3")
	if value := column.NewIndex(new(indexed.Shipment), 2).Value(&indexed.Shipment{Id: "3/4", Carrier: new(int32(0))}); value != "" {
		t.Errorf("an instance that does not meet the predicate is listed under %q", value)
	}
}

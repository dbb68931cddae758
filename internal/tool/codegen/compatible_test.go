package codegen_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/cmd/protoc-gen-go/internal_gengo"
	"google.golang.org/protobuf/compiler/protogen"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// A change is refused exactly if it could alter the meaning of what the log or a table holds.
func TestCheckCompatible(t *testing.T) {
	const before = header + `import "google/protobuf/timestamp.proto"; import "google/protobuf/duration.proto";
message Cart {
  option (rkcy.v1.concern) = {};
  string id = 1 [(rkcy.v1.field).key = true];
  int64 total = 2;
  State state = 3;
  repeated Item items = 4;
  map<string, Item> marked = 5;
  Role role = 6;
  google.protobuf.Timestamp due = 7;
  reserved 9;
}
enum Role { VIEWER = 0; EDITOR = 1; ADMIN = 2; reserved 7; }
message Seat {
  option (rkcy.v1.concern) = {};
  string id = 1 [(rkcy.v1.field) = {key: true, column: [{name: "hall"}, {name: "place"}]}];
  string owner = 2;
  string payer = 3;
}
message Member {
  option (rkcy.v1.concern) = {unique: {name: "member_slot", column: ["team", "shirt"]}};
  string id = 1 [(rkcy.v1.field).key = true];
  string email = 2 [(rkcy.v1.field).unique = true];
  string nick = 3 [(rkcy.v1.field) = {unique: true, normalize: true}];
  string team = 4;
  int32 shirt = 5;
  string cart = 6 [(rkcy.v1.field).refers_to = "Cart"];
}
message Part {
  option (rkcy.v1.concern) = {existing: true, version_columns: true, table: "part"};
  string code = 1 [(rkcy.v1.field).key = true];
}
message Tool {
  option (rkcy.v1.concern) = {existing: true, table: "tool"};
  string code = 1 [(rkcy.v1.field).key = true];
}
message Payment { string from = 1; int64 cents = 2; optional int32 tip = 3; optional bool urgent = 4; }
message Receipt { uint32 serial = 1; }
message Query { string text = 1; }
enum State { OPEN = 0; PAID = 1; }
message Item { string name = 1; int32 count = 2; }
message Add { Item item = 1; string why = 2; }
message Seen { string by = 1; }
service CartCommands {
  option (rkcy.v1.commands) = {concern: "Cart", retired: ["Old"]};
  rpc Put(Add) returns (Cart);
  rpc Empty(Add) returns (Cart);
}
service Shop {
  rpc Look(Seen) returns (Seen);
  rpc Pay(Payment) returns (Receipt) { option (rkcy.v1.function) = {}; }
  rpc Find(Query) returns (Query) { option (rkcy.v1.function) = {read_only: true}; }
}
`
	renamed := strings.Replace(strings.ReplaceAll(before, "Cart", "Basket"), "concern) = {}", `concern) = {name: "cart"}`, 1)
	for name, c := range map[string]struct{ change, want []string }{
		"nothing":                    {nil, nil},
		"a new field and a new name": {[]string{"int64 total = 2;", "int64 sum = 2; string note = 10;"}, nil},
		"a wider number":             {[]string{"int32 count = 2", "int64 count = 2"}, nil},
		"what is not stored":         {[]string{"message Seen { string by = 1; }", "message Seen {}"}, nil},
		"a command": {[]string{"  rpc Empty(Add) returns (Cart);\n", ""},
			[]string{"shop.proto:3: message Cart: the command Empty was removed", `add the entry {retired: "Empty"}`}},
		"version columns are added": {[]string{`table: "tool"`, `table: "tool", version_columns: true`}, nil},
		"version columns are removed": {[]string{"version_columns: true, ", ""},
			[]string{"message Part: the versions of its instances are in its table"}},
		"normalize is added": {[]string{"field).unique = true", "field) = {unique: true, normalize: true}"},
			[]string{"field Member.email: the existing values were reserved with normalize: false"}},
		"normalize is removed": {[]string{", normalize: true", ""}, []string{"field Member.nick", "normalize: true"}},
		"a new unique field":   {[]string{"team = 4;", "team = 4 [(rkcy.v1.field) = {unique: true, normalize: true}];"}, nil},
		"the columns of a constraint": {[]string{`["team", "shirt"]`, `["shirt", "team"]`},
			[]string{"message Member: the values in member_slot were reserved for another definition"}},
		"the condition of a constraint": {[]string{`"shirt"]}`, `"shirt"], where: "(shirt > 0)"}`}, []string{"member_slot"}},
		"NULL in a constraint":          {[]string{`"shirt"]}`, `"shirt"], nulls_not_distinct: true}`}, []string{"member_slot"}},
		"a caseless column": {[]string{"team = 4;", `team = 4 [(rkcy.v1.field).column = {type: "public.citext"}];`},
			[]string{"member_slot"}},
		"a wider and a renamed column": {[]string{
			"int32 shirt", "int64 shirt", "team = 4;", `club = 4 [(rkcy.v1.field).column = {name: "team", type: "character varying(9)"}];`,
		}, nil},
		"another parent": {[]string{`refers_to = "Cart"`, `refers_to = "Member"`}, []string{"keys of Cart, not of Member"}},
		"another part of the key": {[]string{`{name: "place"}`, `{name: "place"}, {name: "night"}`},
			[]string{"field Seat.id: stored keys have 2 parts"}},
		"another table":     {[]string{"concern) = {}", `concern) = {table: "carts"}`}, []string{"table public.cart, not in public.carts"}},
		"the same table":    {[]string{"concern) = {}", `concern) = {table: "cart", schema: "public"}`}, nil},
		"an existing table": {[]string{"concern) = {}", `concern) = {existing: true}`}, []string{"existing: false"}},
		"a retired command": {[]string{"  rpc Empty(Add) returns (Cart);\n", "", `["Old"]`, `["Old", "Empty"]`}, nil},
		"all commands": {[]string{
			before[strings.Index(before, "service CartCommands"):strings.Index(before, "service Shop")], "",
		}, []string{"command Put was removed", "command Empty was removed", "command Old must stay retired"}},
		"a field of a Concern": {[]string{"  int64 total = 2;\n", ""},
			[]string{"shop.proto:3: message Cart: field total = 2 was removed", `add "reserved 2;"`}},
		"a reserved field":     {[]string{"  int64 total = 2;\n", "reserved 2;\n"}, nil},
		"a field of a part":    {[]string{"int32 count = 2;", ""}, []string{"message Item: field count = 2 was removed"}},
		"a field of a payload": {[]string{"string why = 2;", ""}, []string{"message Add: field why = 2 was removed"}},
		"another type": {[]string{"int64 total = 2;", "string total = 2;"},
			[]string{"field Cart.total: number 2 had the type int64"}},
		"one instead of many": {[]string{"repeated Item items", "Item items"},
			[]string{"field Cart.items: number 4 had the type repeated message"}},
		"a value of an enum": {[]string{" PAID = 1;", ""}, []string{"enum State: value PAID = 1 was removed"}},
		"a reservation":      {[]string{"  reserved 9;\n", ""}, []string{"message Cart: number 9 was reserved"}},
		"a renamed Concern":  {[]string{"concern) = {}", `concern) = {name: "basket"}`}, []string{"the Concern cart was removed"}},
		"a renamed message":  {[]string{before, renamed}, nil},
		"a renamed message without a field and a command": {
			[]string{before, renamed, "int64 total = 2;", "", "rpc Empty(Add) returns (Basket);", ""},
			[]string{"field total = 2 was removed", "the command Empty was removed"},
		},
		"an enum value in the middle": {[]string{"EDITOR = 1; ADMIN = 2;", "COMMENTER = 1; EDITOR = 2; ADMIN = 3;"},
			[]string{"enum Role: value EDITOR had the number 1", "enum Role: value ADMIN had the number 2"}},
		"an enum value at the end":      {[]string{"ADMIN = 2;", "ADMIN = 2; COMMENTER = 3;"}, nil},
		"a replaced enum value":         {[]string{"ADMIN = 2;", "GUEST = 2;"}, []string{"for ADMIN, and would be read as GUEST"}},
		"a renamed enum value":          {[]string{"ADMIN = 2;", `OWNER = 2; reserved "ADMIN";`}, nil},
		"a reservation of an enum":      {[]string{"reserved 7;", "GUEST = 7;"}, []string{"enum Role: number 7 was reserved"}},
		"another enum":                  {[]string{"Role role", "State role"}, []string{"for VIEWER, and would be read as OPEN"}},
		"a number instead of an enum":   {[]string{"Role role", "int32 role"}, nil},
		"a narrower number":             {[]string{"int64 total", "int32 total"}, []string{"Cart.total: number 2 had the type int64"}},
		"an unsigned number":            {[]string{"int32 count", "uint32 count"}, []string{"Item.count: number 2 had the type int32"}},
		"bytes instead of a string":     {[]string{"string name", "bytes name"}, []string{"Item.name: number 1 had the type string"}},
		"another key of a map":          {[]string{"map<string,", "map<int64,"}, []string{"key: number 1 had the type string"}},
		"another message in one use":    {[]string{"Item item = 1", "Receipt item = 1"}, []string{"field Receipt.serial: number 1"}},
		"another well-known type":       {[]string{"protobuf.Timestamp", "protobuf.Duration"}, []string{"it replaces google."}},
		"swapped numbers":               {[]string{"owner = 2", "owner = 3", "payer = 3", "payer = 2"}, []string{"had the number 2"}},
		"swapped parts of a key":        {[]string{`"hall"}, {name: "place"`, `"place"}, {name: "hall"`}, []string{"column hall holds"}},
		"the type of a request's field": {[]string{"int64 cents", "string cents"}, []string{"Payment.cents: number 2 had the type int64"}},
		"a renumbered field":            {[]string{"int64 cents = 2", "reserved 2; string cents = 5"}, []string{"it had the number 2"}},
		"the type of a response":        {[]string{"uint32 serial", "string serial"}, []string{"Receipt.serial: number 1"}},
		"gained presence":               {[]string{"int64 cents", "optional int64 cents"}, []string{"Payment.cents: it has gained or"}},
		"lost presence":                 {[]string{"optional int32 tip", "int32 tip"}, []string{"Payment.tip: it has gained or lost"}},
		"a oneof with a new field":      {[]string{"optional int32 tip = 3;", "oneof x { int32 tip = 3; bool round = 5; }"}, nil},
		"a renamed function":            {[]string{"rpc Pay(", "rpc Charge("}, nil},
		"a read-only function":          {[]string{"string text", "int64 text"}, nil},
		"a oneof of old fields": {
			[]string{"optional int32 tip = 3; optional bool urgent = 4;", "oneof x { int32 tip = 3; bool urgent = 4; }"},
			[]string{"Payment.urgent: it now shares a oneof with tip"},
		},
		"swapped columns": {
			[]string{"owner = 2", `owner = 2 [(rkcy.v1.field).column = {name: "payer"}]`,
				"payer = 3", `payer = 3 [(rkcy.v1.field).column = {name: "owner"}]`},
			[]string{"field Seat.payer: column owner holds the values of field owner = 2"},
		},
		"another key": {
			[]string{"key: true, ", "", "owner = 2", "owner = 2 [(rkcy.v1.field).key = true]"}, []string{"the key has moved"},
		},
		"the name of a removed field": {
			[]string{"string owner = 2;", "reserved 2;", "payer = 3", `owner = 3 [(rkcy.v1.field).column = {name: "payer"}]`}, nil,
		},
		"a Concern": {
			[]string{
				before[strings.Index(before, "message Cart"):strings.Index(before, "enum Role")], "message Cart {}\n",
				before[strings.Index(before, "service CartCommands"):strings.Index(before, "service Shop")], "",
			}, []string{"shop.proto: message Cart: the Concern cart was removed"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			run := func(source string, generate func(*protogen.Plugin) error) ([]compile.File, error) {
				t.Helper()
				if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(source), 0o600); err != nil {
					t.Fatal(err)
				}
				request, err := compile.Compile(t.Context(), []string{dir}, "shop.proto")
				if err != nil {
					t.Fatal(err)
				}
				return compile.Function("paths=source_relative", generate)(t.Context(), request)
			}
			check := func(plugin *protogen.Plugin) error { return codegen.CheckCompatible(plugin, dir) }
			if _, err := run(before, check); err != nil {
				t.Errorf("nothing was generated yet, but: %v", err)
			}
			files, err := run(before, func(plugin *protogen.Plugin) error {
				for _, f := range plugin.Files {
					if f.Generate {
						internal_gengo.GenerateFile(plugin, f)
					}
				}
				return nil
			})
			if err == nil {
				err = compile.Write(dir, files)
			}
			if err != nil {
				t.Fatal(err)
			}
			after := before
			for i := 0; i < len(c.change); i += 2 {
				if !strings.Contains(after, c.change[i]) {
					t.Fatalf("%q not found", c.change[i])
				}
				after = strings.Replace(after, c.change[i], c.change[i+1], 1)
			}
			_, err = run(after, check)
			if (err == nil) != (len(c.want) == 0) {
				t.Fatalf("got %v", err)
			}
			for _, want := range c.want {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("%q is not in %v", want, err)
				}
			}
		})
	}
}

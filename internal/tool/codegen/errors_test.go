package codegen_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/compiler/protogen"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
)

// header is the first line of every input, so the rest begins at line 2.
const header = `syntax = "proto3"; package shop; import "rkcy/v1/options.proto"; option go_package = "example.com/shop";` + "\n"

// cart is the source of a minimal Concern. It takes up a single line.
const cart = `message Cart { option (rkcy.v1.concern) = {}; string id = 1 [(rkcy.v1.field).key = true]; }` + "\n"

func TestInvalidOptionsAreRejected(t *testing.T) {
	const keyHint = "mark one plain string field with [(rkcy.v1.field).key = true]"
	for name, c := range map[string]struct {
		source string
		want   []string // the whole error, one line per problem
	}{
		"no key": {
			"\nmessage Cart {\n  option (rkcy.v1.concern) = {};\n  string id = 1;\n}",
			[]string{"shop.proto:3: message Cart: a Concern needs a key; " + keyHint},
		},
		"insert-only": {
			"message Log {\n  option (rkcy.v1.concern) = {existing: true, insert_only: true};\n" +
				"  string id = 1 [(rkcy.v1.field).key = true];\n  string a = 2 [(rkcy.v1.field).unique = true];\n}\n" +
				"service Logs { rpc Read(Log) returns (Log) { option (rkcy.v1.crud) = READ; } }",
			[]string{
				"shop.proto:2: message Log: an insert-only Concern cannot have commands, relations, unique values, " +
					"indexes, lists or key columns; remove them, or give the table a primary key",
				"shop.proto:7: rpc Logs.Read: shop.Log is insert-only, so option (rkcy.v1.crud) must be CREATE",
			},
		},
		"two keys": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  string a = 1 [(rkcy.v1.field).key = true];\n" +
				"  string b = 2 [(rkcy.v1.field).key = true];\n}",
			[]string{"shop.proto:5: field Cart.b: a Concern has one key, and field a is already marked as the key; remove one"},
		},
		"partition key outside the key": {
			"message Cart {\n  option (rkcy.v1.concern).partition_key = \"realm\";\n" +
				"  string id = 1 [(rkcy.v1.field).key = true];\n  string realm = 2;\n}",
			[]string{`shop.proto:2: message Cart: option (rkcy.v1.concern).partition_key is "realm", ` +
				`but must be the key id or a part of it, because requests are routed by key; ` +
				`instead of a separate field, give the key two columns: column: [{name: "realm", type: "text"}, ` +
				`{name: "id", type: "text"}]`},
		},
		"partition key with several columns": {
			"message Cart {\n  option (rkcy.v1.concern).partition_key = \"id\";\n" +
				"  string id = 1 [(rkcy.v1.field) = {key: true, column: [{name: \"a\"}, {name: \"b\"}]}];\n}",
			[]string{
				`shop.proto:2: message Cart: option (rkcy.v1.concern).partition_key is "id", ` +
					`but must name one column of the key; use one of a, b`,
			},
		},
		"partition key of a config Concern": {
			"message Cart {\n  option (rkcy.v1.concern) = {config: true, partition_key: \"id\"};\n" +
				"  string id = 1 [(rkcy.v1.field).key = true];\n}",
			[]string{
				`shop.proto:2: message Cart: every processor has all instances of a config Concern; ` +
					`remove the "partition_key" option`,
			},
		},
		"retired command": {
			cart + "service CartCommands {\n  option (rkcy.v1.commands) = {concern: \"Cart\", retired: [\"Add\"]};\n" +
				"  rpc Add(Cart) returns (Cart);\n}",
			[]string{
				"shop.proto:5: rpc CartCommands.Add: a command of this name is retired in option (rkcy.v1.commands); " +
					"choose another name",
			},
		},
		"columns": {
			"message Cart {\n  option (rkcy.v1.concern) = {schema: \"shop\"};\n" +
				"  string id = 1 [(rkcy.v1.field) = {key: true, column: [{name: \"a\"}, {name: \"b\"}]}];\n" +
				"  int64 n = 2 [(rkcy.v1.field).column = {type: \"numeric\"}];\n" +
				"  string a = 3 [(rkcy.v1.field).column = {type: \"interval\"}];\n" +
				"  string b = 4 [(rkcy.v1.field).column = {type: \"uuid\", not_null: true}];\n" +
				"  bool c = 5 [(rkcy.v1.field).column = {default: \"x\"}];\n" +
				"  string d = 6 [(rkcy.v1.field).column = {name: \"e\"}, (rkcy.v1.field).column = {name: \"f\"}];\n}",
			[]string{
				"shop.proto:2: message Cart: the \"schema\" option is allowed only for existing tables, because migrations " +
					"create tables in the first schema of the search path; remove \"schema\", or set \"existing\"",
				"shop.proto:5: field Cart.n: option (rkcy.v1.field).column: " +
					"a column of type numeric cannot store this field; use type bigint, or make the field a string",
				"shop.proto:6: field Cart.a: option (rkcy.v1.field).column: type interval is not supported",
				"shop.proto:7: field Cart.b: option (rkcy.v1.field).column: the field always has a value; remove not_null",
				"shop.proto:8: field Cart.c: option (rkcy.v1.field).column: default is allowed only on non-key string " +
					"fields, or as \"now\" on google.protobuf.Timestamp fields",
				"shop.proto:9: field Cart.d: option (rkcy.v1.field).column: only a key field can be stored in several columns",
			},
		},
		"key is a number": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  int64 id = 1 [(rkcy.v1.field).key = true];\n}",
			[]string{"shop.proto:4: field Cart.id: the key is of kind int64; " + keyHint},
		},
		"key is repeated": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  repeated string id = 1 [(rkcy.v1.field).key = true];\n}",
			[]string{"shop.proto:4: field Cart.id: the key is repeated; " + keyHint},
		},
		"key is a map": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  map<string, string> id = 1 [(rkcy.v1.field).key = true];\n}",
			[]string{"shop.proto:4: field Cart.id: the key is a map; " + keyHint},
		},
		"key is optional": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  optional string id = 1 [(rkcy.v1.field).key = true];\n}",
			[]string{
				"shop.proto:4: field Cart.id: the key is optional, but every instance has a key; " +
					"remove the \"optional\" label (in proto2 and editions: use features.field_presence = IMPLICIT)",
			},
		},
		"key in a oneof": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  oneof who { string id = 1 [(rkcy.v1.field).key = true]; }\n}",
			[]string{"shop.proto:4: field Cart.id: the key is a member of oneof who, but every instance has a key; " + keyHint},
		},
		"key is transient": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  string id = 1 [(rkcy.v1.field) = {key: true, transient: true}];\n}",
			[]string{"shop.proto:4: field Cart.id: the key is transient, but a row needs its key; remove the \"transient\" option"},
		},
		"list of nothing": {
			"message Cart {\n  option (rkcy.v1.concern) = {list: \"price\" list: \"x desc\"};\n" +
				"  string id = 1 [(rkcy.v1.field).key = true];\n  string x = 2 [(rkcy.v1.field).transient = true];\n}",
			[]string{
				"shop.proto:2: message Cart: option (rkcy.v1.concern).list: Cart has no field \"price\"; available fields: id, x",
				"shop.proto:2: message Cart: option (rkcy.v1.concern).list: x has no column, so a list cannot be ordered by it",
			},
		},
		"index on nothing": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  string id = 1 [(rkcy.v1.field).key = true];\n" +
				"  string x = 2 [(rkcy.v1.field) = {transient: true, sql_index: true}];\n}",
			[]string{
				"shop.proto:5: field Cart.x: a transient field has no column, so it cannot have an index; " +
					"remove the \"sql_index\" or \"transient\" option",
			},
		},
		"sensitive key": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  string id = 1 [(rkcy.v1.field) = {key: true, sensitive: true}];\n}",
			[]string{
				"shop.proto:4: field Cart.id: keys and unique values appear in logs and tools, and cannot be redacted; " +
					"remove the \"sensitive\" option",
			},
		},
		"sensitive and unique": {
			cart + "message Box {\n  option (rkcy.v1.concern) = {};\n  string id = 1 [(rkcy.v1.field).key = true];\n" +
				"  string x = 2 [(rkcy.v1.field) = {unique: true, sensitive: true}];\n}",
			[]string{
				"shop.proto:6: field Box.x: keys and unique values appear in logs and tools, and cannot be redacted; " +
					"remove the \"sensitive\" option",
			},
		},
		"redacted key and unique field": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  string id = 1 [(rkcy.v1.field).key = true, debug_redact = true];\n" +
				"  string x = 2 [(rkcy.v1.field).unique = true, debug_redact = true];\n  string y = 3 [debug_redact = true];\n}\n" +
				"message Limit {\n  option (rkcy.v1.concern).config = true;\n" +
				"  string id = 1 [(rkcy.v1.field).key = true, debug_redact = true];\n}",
			[]string{
				"shop.proto:4: field Cart.id: keys and unique values appear in logs and tools, and cannot be redacted; " +
					"remove the \"debug_redact\" option",
				"shop.proto:10: field Limit.id: keys and unique values appear in logs and tools, and cannot be redacted; " +
					"remove the \"debug_redact\" option",
				"shop.proto:5: field Cart.x: keys and unique values appear in logs and tools, and cannot be redacted; " +
					"remove the \"debug_redact\" option",
			},
		},
		"platform's column": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  string id = 1 [(rkcy.v1.field).key = true];\n  int64 rkcy_version = 2;\n}",
			[]string{
				"shop.proto:5: field Cart.rkcy_version: the column prefix rkcy_ is reserved for the platform; " +
					"rename the field, or mark it transient",
			},
		},
		"PostgreSQL's column": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  string id = 1 [(rkcy.v1.field).key = true];\n  int64 xmin = 2;\n}",
			[]string{
				"shop.proto:5: field Cart.xmin: every PostgreSQL table has a system column xmin; " +
					"rename the field, or mark it transient",
			},
		},
		"column in capitals": {
			"message Cart {\n  option (rkcy.v1.concern) = {};\n  string id = 1 [(rkcy.v1.field).key = true];\n  int64 itemCount = 2;\n}",
			[]string{
				"shop.proto:5: field Cart.itemCount: the name of a column must match ^[a-z_][a-z0-9_]{0,62}$; " +
					"rename the field, or mark it transient",
			},
		},
		"column too long": {
			"message Cart { option (rkcy.v1.concern) = {}; string id = 1 [(rkcy.v1.field).key = true];\n int64 " +
				strings.Repeat("x", 64) + " = 2;\n}",
			[]string{
				"shop.proto:3: field Cart." + strings.Repeat("x", 64) +
					": the name of a column must match ^[a-z_][a-z0-9_]{0,62}$; rename the field, or mark it transient",
			},
		},
		"invalid name": {
			`message Cart { option (rkcy.v1.concern) = {name: "Cart!", table: "cart"}; string id = 1 [(rkcy.v1.field).key = true]; }`,
			[]string{
				`shop.proto:2: message Cart: the Concern's name "Cart!" must match ^[a-z][a-z0-9_]{0,63}$; ` +
					`set it with option (rkcy.v1.concern).name`,
			},
		},
		"invalid table": {
			`message Cart { option (rkcy.v1.concern).table = "my-carts"; string id = 1 [(rkcy.v1.field).key = true]; }`,
			[]string{
				`shop.proto:2: message Cart: the table's name "my-carts" must match ^[a-z_][a-z0-9_]{0,62}$; ` +
					`set it with option (rkcy.v1.concern).table`,
			},
		},
		"reserved table": {
			`message Cart { option (rkcy.v1.concern).table = "rkcy_applied_offset"; string id = 1 [(rkcy.v1.field).key = true]; }`,
			[]string{
				`shop.proto:2: message Cart: the table's name "rkcy_applied_offset" is reserved (rkcy_*, pg_*); ` +
					`set another with option (rkcy.v1.concern).table`,
			},
		},
		"table twice": {
			cart + `message Basket { option (rkcy.v1.concern).table = "cart"; string id = 1 [(rkcy.v1.field).key = true]; }`,
			[]string{
				`shop.proto:3: message Basket: table "cart" is taken by message Cart (shop.proto:2); ` +
					`set another with option (rkcy.v1.concern).table`,
			},
		},
		"table of a schema twice": {
			`message A { option (rkcy.v1.concern) = {existing: true, schema: "shop", table: "cart"}; ` +
				"string id = 1 [(rkcy.v1.field).key = true]; }\n" +
				`message B { option (rkcy.v1.concern) = {existing: true, schema: "shop", table: "cart"}; ` +
				`string id = 1 [(rkcy.v1.field).key = true]; }`,
			[]string{
				`shop.proto:3: message B: table "shop.cart" is taken by message A (shop.proto:2); ` +
					`set another with option (rkcy.v1.concern).table`,
			},
		},
		"name twice": {
			cart + `message Basket { option (rkcy.v1.concern) = {name: "cart", table: "basket"}; ` +
				`string id = 1 [(rkcy.v1.field).key = true]; }`,
			[]string{
				`shop.proto:3: message Basket: the Concern's name "cart" is taken by message Cart (shop.proto:2); ` +
					`set another with option (rkcy.v1.concern).name`,
			},
		},
		"nested": {
			"message Shop {\n  message Cart {\n    option (rkcy.v1.concern) = {};\n    string id = 1 [(rkcy.v1.field).key = true];\n  }\n}",
			[]string{"shop.proto:3: message Cart: a Concern must be a message at the top level of its file; move it out of Shop"},
		},
		"option that does nothing": {
			"message Note {\n  string id = 1 [(rkcy.v1.field).sql_index = true];\n" +
				"  message Page { string id = 1 [(rkcy.v1.field).key = true]; }\n}",
			[]string{
				"shop.proto:4: field Page.id: option (rkcy.v1.field) is valid only in a Concern; " +
					"mark the message with option (rkcy.v1.concern) = {}, or remove the field option",
				"shop.proto:3: field Note.id: option (rkcy.v1.field) is valid only in a Concern; " +
					"mark the message with option (rkcy.v1.concern) = {}, or remove the field option",
			},
		},
		"command option that does nothing": {
			cart + "service S {\n  rpc Get(Cart) returns (Cart) { option (rkcy.v1.command).read_only = true; }\n}",
			[]string{
				"shop.proto:4: rpc S.Get: option (rkcy.v1.command) is valid only in a command service; " +
					"mark the service with option (rkcy.v1.commands).concern, or remove the method option",
			},
		},
		"unknown Concern": {
			cart + "service S {\n  option (rkcy.v1.commands).concern = \"Trolley\";\n  rpc Fill(Cart) returns (Cart);\n}",
			[]string{
				`shop.proto:3: service S: option (rkcy.v1.commands).concern is "Trolley", ` +
					`but must name a Concern message of the same file; it has Cart`,
			},
		},
		"no Concern": {
			"message M {}\nservice S {\n  option (rkcy.v1.commands).concern = \"M\";\n  rpc Fill(M) returns (M);\n}",
			[]string{
				`shop.proto:3: service S: option (rkcy.v1.commands).concern is "M", ` +
					`but must name a Concern message of the same file; it has none`,
			},
		},
		"provided command": {
			cart + "service S {\n  option (rkcy.v1.commands).concern = \"Cart\";\n  rpc DELETE(Cart) returns (Cart);\n" +
				"  rpc Read(Cart) returns (Cart);\n}",
			[]string{
				"shop.proto:5: rpc S.DELETE: create, read, update, upsert, " +
					"ensure and delete are provided for every Concern; choose another name",
				"shop.proto:6: rpc S.Read: create, read, update, upsert, ensure and delete are provided for every Concern; " +
					"choose another name",
			},
		},
		"command like a rule": {
			cart + "service S {\n  option (rkcy.v1.commands).concern = \"Cart\";\n  rpc ValidateUpdate(Cart) returns (Cart);\n}",
			[]string{
				"shop.proto:5: rpc S.ValidateUpdate: ValidateCreate, ValidateUpdate and ValidateDelete are reserved " +
					"for a handler's optional validation methods; choose another name",
			},
		},
		"streams": {
			cart + "service S {\n  option (rkcy.v1.commands).concern = \"Cart\";\n" +
				"  rpc Up(stream Cart) returns (Cart);\n  rpc Down(Cart) returns (stream Cart);\n}",
			[]string{
				"shop.proto:5: rpc S.Up: a command takes one message and returns one; remove the \"stream\" keyword",
				"shop.proto:6: rpc S.Down: a command takes one message and returns one; remove the \"stream\" keyword",
			},
		},
		"two commands of one Go name": {
			cart + "service S { option (rkcy.v1.commands).concern = \"Cart\"; rpc fill_up(Cart) returns (Cart); }\n" +
				"service T { option (rkcy.v1.commands).concern = \"Cart\"; rpc FillUp(Cart) returns (Cart); }",
			[]string{
				"shop.proto:4: rpc T.FillUp: the handler's method FillUp is already generated for rpc S.fill_up " +
					"(shop.proto:3); choose another name",
			},
		},
		"Go name of a message": {
			cart + "\nmessage CartConcern {}\nmessage NewCart {}",
			[]string{
				"shop.proto:2: message Cart: the Go name CartConcern, the name of the Concern, " +
					"is taken by message CartConcern (shop.proto:4); rename one of the two",
				"shop.proto:2: message Cart: the Go name NewCart, the constructor of the definition, " +
					"is taken by message NewCart (shop.proto:5); choose another with option (rkcy.v1.concern).go_constructor",
			},
		},
		"Go names of enums, nested messages and oneofs": {
			"message Cart_ { option (rkcy.v1.concern) = {}; string id = 1 [(rkcy.v1.field).key = true]; }\n" +
				"message Cart { message Read {} enum Update { DELETE = 0; } oneof o { string create = 1; } }\nenum NewCart_ { ZERO = 0; }",
			[]string{
				"shop.proto:2: message Cart_: the Go name Cart_Create, the constructor of the create step, " +
					"is taken by oneof member create (shop.proto:3); rename one of the two",
				"shop.proto:2: message Cart_: the Go name Cart_Read, the constructor of the read step, " +
					"is taken by message Read (shop.proto:3); rename one of the two",
				"shop.proto:2: message Cart_: the Go name Cart_Update, the constructor of the update step, " +
					"is taken by enum Update (shop.proto:3); rename one of the two",
				"shop.proto:2: message Cart_: the Go name NewCart_, the constructor of the definition, " +
					"is taken by enum NewCart_ (shop.proto:4); choose another with option (rkcy.v1.concern).go_constructor",
			},
		},
		"Go name of a command": {
			cart + "service S {\n  option (rkcy.v1.commands).concern = \"Cart\";\n  rpc Mapping(Cart) returns (Cart);\n}",
			[]string{
				"shop.proto:5: rpc S.Mapping: the Go name CartMapping, the constructor of the step, " +
					"is taken by the storage mapping of message Cart (shop.proto:2); rename the rpc",
			},
		},
		"Go name of a second Concern": {
			cart + "message CartRead { option (rkcy.v1.concern) = {}; string id = 1 [(rkcy.v1.field).key = true]; }",
			[]string{
				"shop.proto:2: message Cart: the Go name CartRead, the constructor of the read step, " +
					"is taken by message CartRead (shop.proto:3); rename one of the two",
			},
		},
		"Go name of a service": {
			cart + "service Cart2 {}\nservice CartSell { option (rkcy.v1.commands).concern = \"Cart\"; " +
				"rpc SellClient(Cart) returns (Cart); }",
			[]string{
				"shop.proto:4: rpc CartSell.SellClient: the Go name CartSellClient, the constructor of the step, " +
					"is taken by service CartSell (shop.proto:4); rename the rpc",
			},
		},
		"compensation": {
			cart + `message N {} service S { option (rkcy.v1.commands).concern = "Cart";
rpc A(Cart) returns (Cart) { option (rkcy.v1.command).compensation = "Z"; }
rpc B(Cart) returns (Cart) { option (rkcy.v1.command).compensation = "Look"; }
rpc C(Cart) returns (Cart) { option (rkcy.v1.command).compensation = "E"; }
rpc D(Cart) returns (Cart) { option (rkcy.v1.command) = {compensation: "A", no_compensation: true}; }
rpc E(N) returns (N);
rpc Look(Cart) returns (Cart) { option (rkcy.v1.command) = {read_only: true, compensation: "A"}; }
rpc Peek(Cart) returns (Cart) { option (rkcy.v1.command) = {read_only: true, no_compensation: true}; }
}`,
			[]string{
				`shop.proto:4: rpc S.A: compensation "Z" is not a command of Cart; available commands: A, B, C, D, E`,
				"shop.proto:5: rpc S.B: compensation Look is read-only, so it undoes nothing; name one of A, B, C, D, E",
				"shop.proto:6: rpc S.C: compensation E takes a shop.N, " +
					"but must take either the payload of C (shop.Cart) or its result (shop.Cart)",
				"shop.proto:7: rpc S.D: the options \"compensation\" and \"no_compensation\" are mutually exclusive; remove one",
				"shop.proto:9: rpc S.Look: a read-only command needs no compensation; remove the \"compensation\" option",
				"shop.proto:10: rpc S.Peek: a read-only command needs no compensation; remove no_compensation",
			},
		},
		"outside": {
			cart + `service S { option (rkcy.v1.commands).concern = "Cart";
rpc A(Cart) returns (Cart) { option (rkcy.v1.command) = {external: {within: "soon", timeout: "48h"}}; }
rpc B(Cart) returns (Cart) { option (rkcy.v1.command) = {external: {timeout: "11m", rejected_retry: STUCK}, read_only: true}; }
rpc C(Cart) returns (Cart) { option (rkcy.v1.command).compensation = "A"; }
rpc D(Cart) returns (Cart) { option (rkcy.v1.command) = {external: {best_effort: true}, compensation: "D"}; }
}`,
			[]string{
				`shop.proto:4: rpc S.A: external.within is "soon", but must be a duration from 1ms to 24h0m0s, such as 90s or 10m`,
				`shop.proto:4: rpc S.A: external.timeout is "48h", but must be a duration from 1ms to 24h0m0s, such as 90s or 10m`,
				"shop.proto:4: rpc S.A: external.timeout (per call) must not exceed external.within (10m0s for all attempts)",
				"shop.proto:5: rpc S.B: a command that makes external calls never changes the instance; remove read_only",
				"shop.proto:5: rpc S.B: external.timeout (per call) must not exceed external.within (10m0s for all attempts)",
				`shop.proto:7: rpc S.D: a best-effort command needs no compensation; remove "compensation" and "no_compensation"`,
				"shop.proto:6: rpc S.C: compensation A makes external calls, so it can only undo a command that also does; " +
					"set the \"external\" option on C, or name another compensation",
				"shop.proto:7: rpc S.D: compensation D is best effort, but a compensation must not be given up; remove best_effort from it",
			},
		},
		"retries of external calls": {
			cart + `service S { option (rkcy.v1.commands).concern = "Cart";
rpc A(Cart) returns (Cart) { option (rkcy.v1.command) = {external: {backoff: "10m", max_backoff: "1m", rejected_retry: STUCK}}; }
rpc B(Cart) returns (Cart) { option (rkcy.v1.command) = {external: {}, no_compensation: true}; }
rpc C(Cart) returns (Cart) { option (rkcy.v1.command) = {external: {rejected_retry: NO_EFFECT}, compensation: "D"}; }
rpc D(Cart) returns (Cart) { option (rkcy.v1.command) = {external: {}, no_compensation: true}; }
}`,
			[]string{
				"shop.proto:4: rpc S.A: external.backoff must be less than external.within (10m0s), or the call is never retried",
				"shop.proto:4: rpc S.A: external.backoff must not exceed external.max_backoff",
				"shop.proto:5: rpc S.B: the call has no compensation, so say what happens if it times out or fails with 500, and its " +
					`retry is rejected: add "rejected_retry: NO_EFFECT" to "external" if the service never rejects a key under which it ` +
					`has acted, or "rejected_retry: STUCK" to have an operator check`,
				"shop.proto:6: rpc S.C: external.rejected_retry does not apply to a command that has a compensation or is best effort; " +
					"remove it",
			},
		},
		"raw body": {
			`import "google/api/httpbody.proto"; message Upload { google.api.HttpBody file = 1; } message Done {}
service S { rpc A(Upload) returns (Done);
rpc B(Done) returns (google.api.HttpBody); }`,
			[]string{
				"shop.proto:3: rpc S.A: google.api.HttpBody is not supported; " +
					"to read or write a raw body, add an http.Handler to the service's Routes",
				"shop.proto:4: rpc S.B: google.api.HttpBody is not supported; " +
					"to read or write a raw body, add an http.Handler to the service's Routes",
			},
		},
		"relation": {
			cart + `message Limit { option (rkcy.v1.concern).config = true; string id = 1 [(rkcy.v1.field).key = true]; }
message Line { string id = 1 [(rkcy.v1.field).key = true];
string a = 2 [(rkcy.v1.field).refers_to = "Trolley"];
string b = 3 [(rkcy.v1.field).refers_to = "Note"];
string c = 4 [(rkcy.v1.field).refers_to = "Limit"];
repeated string d = 5 [(rkcy.v1.field).refers_to = "Cart"];
int64 e = 6 [(rkcy.v1.field).refers_to = "Cart"];
map<string, string> f = 7 [(rkcy.v1.field).refers_to = "Cart"];
string g = 8 [(rkcy.v1.field) = {refers_to: "Cart", transient: true}];
string h = 9 [(rkcy.v1.field).refers_to = "Cart"];
string j = 11 [(rkcy.v1.field).refers_to = "Cart"];
string k = 12 [(rkcy.v1.field).refers_to = "Cart"];
option (rkcy.v1.concern).index = {name: "by_k", by: "k"};
}
message Note {}`,
			[]string{
				`shop.proto:5: field Line.a: option (rkcy.v1.field).refers_to is "Trolley", ` +
					`but must name a Concern message of the same file; it has Cart, Line`,
				`shop.proto:6: field Line.b: option (rkcy.v1.field).refers_to is "Note", ` +
					`but must name a Concern message of the same file; it has Cart, Line`,
				"shop.proto:7: field Line.c: refers_to names Limit, a config Concern, which cannot have children; remove refers_to",
				"shop.proto:8: field Line.d: a field with refers_to holds a key and must be a single string, " +
					"but this field is repeated; remove refers_to",
				"shop.proto:9: field Line.e: a field with refers_to holds a key and must be a single string, " +
					"but this field is of kind int64; remove refers_to",
				"shop.proto:10: field Line.f: a field with refers_to holds a key and must be a single string, " +
					"but this field is a map; remove refers_to",
				"shop.proto:11: field Line.g: a transient field is not stored, so the child could never be removed " +
					"from its parent; remove the \"refers_to\" or \"transient\" option",
				"shop.proto:14: field Line.k: refers_to generates the index by_k, " +
					"but a command or another index has the method ByK; rename or remove that one",
			},
		},
		"unique": {
			cart + `message Line { option (rkcy.v1.concern) = {}; string id = 1 [(rkcy.v1.field) = {key: true, unique: true}];
int64 a = 2 [(rkcy.v1.field).unique = true];
repeated string b = 3 [(rkcy.v1.field).unique = true];
map<string, string> c = 4 [(rkcy.v1.field).unique = true];
string d = 5 [(rkcy.v1.field) = {unique: true, transient: true}];
string e = 6 [(rkcy.v1.field).unique = true];
string f = 7 [(rkcy.v1.field).unique = true];
string ` + strings.Repeat("x", 60) + ` = 8 [(rkcy.v1.field).unique = true];
bytes g = 9 [(rkcy.v1.field).unique = true];
string h = 10 [(rkcy.v1.field).normalize = true];
}
message E { option (rkcy.v1.concern).name = "line_e"; string id = 1 [(rkcy.v1.field).key = true]; }
message F { option (rkcy.v1.concern).table = "line_f"; string id = 1 [(rkcy.v1.field).key = true]; }`,
			[]string{
				"shop.proto:3: field Line.id: a key is always unique; remove the \"unique\" option",
				"shop.proto:4: field Line.a: a unique field must be a single string, but this field is of kind int64; " +
					"remove the \"unique\" option",
				"shop.proto:5: field Line.b: a unique field must be a single string, but this field is repeated; " +
					"remove the \"unique\" option",
				"shop.proto:6: field Line.c: a unique field must be a single string, but this field is a map; remove the \"unique\" option",
				"shop.proto:7: field Line.d: a transient field is not stored, so its unique value could never be released; " +
					"remove the \"unique\" or \"transient\" option",
				`shop.proto:8: field Line.e: the values of a unique field are stored in a Concern called "line_e", ` +
					`and that name is taken by message E (shop.proto:14); rename one of the two`,
				`shop.proto:9: field Line.f: the values of a unique field are stored in table "line_f", ` +
					`and that name is taken by message F (shop.proto:15); rename one of the two`,
				`shop.proto:10: field Line.` + strings.Repeat("x", 60) +
					`: the values of a unique field are stored in a Concern and a table that are both called "line_` +
					strings.Repeat("x", 60) + `", which must match ^[a-z_][a-z0-9_]{0,62}$; rename the field`,
				"shop.proto:11: field Line.g: a unique field must be a single string, but this field is of kind bytes; " +
					"remove the \"unique\" option",
				"shop.proto:12: field Line.h: the \"normalize\" option applies only to unique fields; " +
					"remove \"normalize\", or add \"unique\"",
			},
		},
		"config Concern": {
			`message Limit { option (rkcy.v1.concern) = {config: true, table: "limits"}; ` +
				`string id = 1 [(rkcy.v1.field) = {key: true, sql_index: true}];
string a = 2 [(rkcy.v1.field) = {unique: true, refers_to: "Limit"}];
string b = 3 [(rkcy.v1.field).transient = true];
}
message Keyless { option (rkcy.v1.concern).config = true; }
message Numbered { option (rkcy.v1.concern).config = true; int64 id = 1 [(rkcy.v1.field).key = true]; }
service S { option (rkcy.v1.commands).concern = "Limit"; rpc Get(Limit) returns (Limit); }`,
			[]string{
				"shop.proto:2: message Limit: a config Concern has no table; remove the \"table\" option",
				"shop.proto:2: field Limit.id: a config Concern has no table and takes no part in transactions; " +
					"remove the \"sql_index\" option",
				"shop.proto:3: field Limit.a: a config Concern has no table and takes no part in transactions; " +
					"remove the \"unique\" option",
				"shop.proto:3: field Limit.a: a config Concern has no table and takes no part in transactions; " +
					"remove the \"refers_to\" option",
				"shop.proto:4: field Limit.b: a config Concern has no table and takes no part in transactions; " +
					"remove the \"transient\" option",
				"shop.proto:6: message Keyless: a Concern needs a key; " + keyHint,
				"shop.proto:7: field Numbered.id: the key is of kind int64; " + keyHint,
				"shop.proto:8: service S: Limit is a config Concern, which is read-only and has no commands; remove the option",
			},
		},
		"Go names of config Concerns": {
			cart + `message Limit { option (rkcy.v1.concern).config = true; string id = 1 [(rkcy.v1.field).key = true]; }
message NewLimitConfig {}
message LimitOf {}`,
			[]string{
				"shop.proto:3: message Limit: the Go name LimitOf, the instance lookup function, " +
					"is taken by message LimitOf (shop.proto:5); rename one of the two",
				"shop.proto:3: message Limit: the Go name NewLimitConfig, the constructor of the definition, " +
					"is taken by message NewLimitConfig (shop.proto:4); choose another with option (rkcy.v1.concern).go_constructor",
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(header+c.source), 0o600); err != nil {
				t.Fatal(err)
			}
			files, err := generate(t, dir, "shop.proto")
			if err == nil {
				t.Fatalf("not refused, but %d files generated", len(files))
			}
			if want := strings.Join(c.want, "\n"); err.Error() != want {
				t.Errorf("refused with\n%v\nwant\n%s", err, want)
			}
		})
	}
}

// Errors in an imported file are reported only when that file is generated, but its names still
// cause conflicts.
func TestNameConflictsAcrossFiles(t *testing.T) {
	dir := t.TempDir()
	for name, source := range map[string]string{
		"shop.proto": header + cart + "message Note { string id = 1 [(rkcy.v1.field).key = true]; }",
		"other.proto": `syntax = "proto3"; package other; import "rkcy/v1/options.proto"; import "shop.proto"; ` +
			`option go_package = "example.com/other";` + "\n" + cart + "message User { shop.Cart cart = 1; }",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	_, err := generate(t, dir, "other.proto")
	const want = `other.proto:2: message Cart: the Concern's name "cart" is taken by message Cart (shop.proto:2); ` +
		`set another with option (rkcy.v1.concern).name
other.proto:2: message Cart: table "cart" is taken by message Cart (shop.proto:2); set another with option (rkcy.v1.concern).table`
	if err == nil || err.Error() != want {
		t.Errorf("refused with\n%v\nwant\n%s", err, want)
	}
}

// A string field with UTF-8 validation disabled is rejected if it maps to a text column. It could
// hold a value that PostgreSQL rejects, which would stall the partition. Fields in jsonb columns
// are allowed, because they fall back to the protobuf wire format.
func TestTextFieldRequiresUTF8Validation(t *testing.T) {
	const begin = `edition = "2023"; package shop; import "rkcy/v1/options.proto"; ` +
		`option go_package = "example.com/shop"; option features.field_presence = IMPLICIT;`
	const why = ": a text column holds valid UTF-8 only; remove features.utf8_validation = NONE, or change the field's type to bytes"
	for name, c := range map[string]struct{ source, want string }{
		"one field": {"message Cart { option (rkcy.v1.concern) = {}; string id = 1 [(rkcy.v1.field).key = true];\n" +
			"string a = 2 [features.utf8_validation = NONE];\nrepeated string b = 3 [features.utf8_validation = NONE];\n" +
			"string c = 4 [features.utf8_validation = NONE, (rkcy.v1.field).transient = true];\nbytes d = 5; }",
			"shop.proto:3: field Cart.a" + why},
		"the file": {"option features.utf8_validation = NONE;\n" + cart, "shop.proto:3: field Cart.id" + why},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(begin+"\n"+c.source), 0o600); err != nil {
				t.Fatal(err)
			}
			if _, err := generate(t, dir, "shop.proto"); err == nil || err.Error() != c.want {
				t.Errorf("refused with\n%v\nwant\n%s", err, c.want)
			}
		})
	}
}

// A file without Concerns gets no code.
func TestNothingToGenerate(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "shop.proto"),
		[]byte(header+"message M {}\nservice S { rpc Get(M) returns (M); }"), 0o600); err != nil {
		t.Fatal(err)
	}
	files, err := generate(t, dir, "shop.proto")
	if err != nil || len(files) != 0 {
		t.Errorf("%v, %v", files, err)
	}
}

// The plugin declares that it supports protobuf editions. Otherwise protoc would refuse to run it
// on files that use them.
func TestPluginSupportsEditions(t *testing.T) {
	dir := t.TempDir()
	source := `edition = "2023"; package shop; import "rkcy/v1/options.proto"; option go_package = "example.com/shop"; ` +
		`option features.field_presence = IMPLICIT;` + "\n" + cart
	if err := os.WriteFile(filepath.Join(dir, "shop.proto"), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	files, err := generate(t, dir, "shop.proto")
	if err != nil || len(files) != 2 {
		t.Errorf("%d files, %v", len(files), err)
	}
	request, err := compile.Compile(t.Context(), []string{dir}, "shop.proto")
	if err != nil {
		t.Fatal(err)
	}
	plugin, err := protogen.Options{}.New(request)
	if err != nil {
		t.Fatal(err)
	}
	if err := codegen.Generate(plugin); err != nil {
		t.Fatal(err)
	}
	if r := plugin.Response(); r.GetSupportedFeatures() != 3 || r.GetMaximumEdition() != 1000 {
		t.Errorf("features %d, maximum edition %d", r.GetSupportedFeatures(), r.GetMaximumEdition())
	}
}

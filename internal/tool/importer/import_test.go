package importer

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// known lists CHECK expressions that the platform can evaluate, and refusedChecks lists expressions
// that it does not support.
var (
	known = []string{
		`n >= 0`, `n > m`, `n + m * 2 - 1 < 10`, `-n <> 3`, `s BETWEEN -2 AND 3`, `big > 5000000000`,
		`n::numeric <= amount`, `amount * 1.5 <> total`, `amount < 3.25`, `total >= 0 OR total IS NULL`,
		`r > 0.1`, `f <= 0.5`, `f IS NULL OR b`, `b`, `NOT b`, `b IS NOT TRUE`, `(n IS NULL) = (m IS NULL)`,
		`num_nonnulls(n, m, note) = 1`, `num_nulls(n, m) < 2`, `coalesce(m, 0) >= 0`,
		`note IN ('a', 'it''s', 'ab')`, `note NOT IN ('a', 'b')`, `code IN ('a', 'ab')`, `code <> ''`, `fixed = 'a'`,
		`fixed <> 'a '`, `fixed::text ~ '^[a-c]+$'`, `char_length(note) > 1`, `length(btrim(code)) > 0`, `octet_length(note) < 3`,
		`trim(both from note) <> ''`, `note ~ '^[a-c]+$'`, `code !~ '^(a|bc){1,2}$'`, `state IN ('new', 'done')`,
		`state <> 'done'`, `state::text = 'new'`, `u <> '018f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83'`,
		`since < until`, `since <= day_at`, `d > '2020-01-01'`, `data IS NOT NULL`, `tags IS NULL`, `email::text = 'A'`,
		`note = ANY ('{a,"it''s"}'::text[])`, `secret IS NOT NULL AND n > 0 OR m > 0`,
		`n = 1 AND (m = 2 OR m IS NULL)`, `big > 0 OR big * 9223372036854775807 > 0`, `s + s < 100`,
		`amount > 'NaN'::numeric OR amount < 'Infinity'::numeric`,
	}
	refusedChecks = map[string]string{
		`n / 2 > 1`:                     `/`,
		`note < 'b'`:                    "the sort order of type text depends on the database",
		`note ~ '\d'`:                   "is not supported",
		`fixed ~ '^[a-c]+$'`:            "it also sees the padding",
		`note ~* 'a'`:                   "is not supported",
		`jsonb_typeof(data) = 'object'`: "function jsonb_typeof",
		`email = 'a'`:                   "not built in",
		`lower(note) = note`:            "function lower",
		`since > '2020-01-01'`:          "is not supported",
		`interval_column > '1 day'`:     "interval_column is not a mapped column",
		`data = '{}'`:                   "is not supported", `note LIKE 'a%'`: "~",
		`CASE WHEN b THEN n > 0 ELSE true END`: "case is not a mapped column", `f + 1 > 0`: "is not supported",
		`note ~ note`: "regular expression", `'a' = ANY (tags)`: "is not supported",
		`n IS DISTINCT FROM m`: "IS DISTINCT",
		`f::numeric > 0`:       "a cast from double precision to numeric",
		`since::date = d`:      "a cast from",
	}
)

// The platform and PostgreSQL agree on the result of every CHECK constraint.
func TestChecks(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	ddl := `SET timezone TO 'UTC'; CREATE EXTENSION citext; CREATE TYPE state AS ENUM ('new', 'active', 'done');
CREATE TABLE it (id integer PRIMARY KEY, n integer, m integer, s smallint, big bigint, amount numeric(10,2),
    total numeric, r real, f double precision, b boolean, note text, code varchar(9), fixed char(3),
 state state, u uuid, since timestamptz, until timestamptz, day_at timestamptz, d date, data jsonb, tags text[],
     email citext, secret bytea, interval_column interval);
CREATE TABLE rows (LIKE it INCLUDING INDEXES);`
	for i, expression := range slices.Concat(known, slices.Sorted(maps.Keys(refusedChecks))) {
		ddl += fmt.Sprintf("ALTER TABLE it ADD CONSTRAINT c%03d CHECK (%s);\n", i, expression)
	}
	if _, err := conn.Exec(t.Context(), ddl); err != nil {
		t.Fatal(err)
	}
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	r := rand.New(rand.NewPCG(1, 1))
	small := func() any { return r.IntN(9) - 4 }
	text := func() any { return []string{"", "a", "ab", "it's", " ", "bca", "ä"}[r.IntN(7)] }
	at := func() any { return time.Date(2019+r.IntN(3), 1, 1, 0, 0, 0, r.IntN(3)*1e8, time.UTC) }
	const rows = 300
	for id := range rows {
		args := []any{id}
		for _, v := range []func() any{
			small, small, small, func() any { return r.Int64N(1e10) }, func() any { return float64(r.IntN(1000)) / 100 },
			small, func() any { return float32(r.NormFloat64()) },
			func() any { return r.NormFloat64() }, func() any { return r.IntN(2) == 0 }, text, text, text, func() any {
				return []string{"new", "active", "done"}[r.IntN(3)]
			},
			func() any {
				return []string{"018f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83", "118f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83"}[r.IntN(2)]
			}, at, at, at, at,
			func() any { return "{}" }, func() any { return []string{"a"} },
			func() any { return []string{"a", "A"}[r.IntN(2)] }, func() any { return []byte{0} },
		} {
			value := v()
			if r.IntN(4) == 0 {
				value = nil
			}
			if s, ok := value.(string); ok && len(args) == 12 && len(s) > 3 {
				value = s[:3]
			}
			args = append(args, value)
		}
		places := make([]string, len(args))
		for i := range places {
			places[i] = fmt.Sprintf("$%d", i+1)
		}
		if _, err := conn.Exec(t.Context(), "INSERT INTO rows VALUES ("+strings.Join(places, ", ")+")", args...); err != nil {
			t.Fatal(err)
		}
	}

	tables, err := Read(t.Context(), dsn, "it")
	if err != nil {
		t.Fatal(err)
	}
	m := Decide(tables, Choices{})[0]
	var refusals []string
	for i, expression := range slices.Sorted(maps.Keys(refusedChecks)) {
		name, why := fmt.Sprintf("c%03d", len(known)+i), refusedChecks[expression]
		if !slices.ContainsFunc(m.Refused, func(s string) bool { return strings.Contains(s, name) && strings.Contains(s, why) }) {
			t.Errorf("CHECK (%s) is not refused because of %s: %s", expression, why, strings.Join(m.Refused, "\n"))
		}
		refusals = append(refusals, name)
	}
	if m = Decide(tables, Choices{Accept: refusals})[0]; len(m.Refused) > 0 || len(m.Options.GetCheck()) != len(known) {
		t.Fatalf("%d of %d constraints are checked; refused: %s", len(m.Options.GetCheck()), len(known), strings.Join(m.Refused, "\n"))
	}
	protoDir := t.TempDir()
	file := filepath.Join(protoDir, "it.proto")
	all := m.Options.GetCheck()
	for _, c := range all {
		m.Options.Check = []*rkcyv1.Check{c}
		if err := os.WriteFile(file, []byte(Proto([]Message{m}, "it", "example.com/it")), 0o600); err != nil {
			t.Fatal(err)
		}
		concerns, err := Load(t.Context(), protoDir, file)
		if err != nil {
			t.Fatal(err)
		}
		mapping := concerns[0].Mapping
		mapping.Table = "rows"
		target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{mapping}})
		if err != nil {
			t.Fatal(err)
		}
		keys := make([]string, rows)
		for i := range keys {
			keys[i] = fmt.Sprint(i)
		}
		have, err := target.Load(t.Context(), mapping.Concern, keys)
		target.Close()
		if err != nil {
			t.Fatal(err)
		}
		var refused []string
		if err := conn.QueryRow(t.Context(), "SELECT coalesce(array_agg(id::text), '{}') FROM rows WHERE NOT ("+
			c.GetExpression()+")").Scan(&refused); err != nil {
			t.Fatal(err)
		}
		if len(refused) == 0 || len(refused) == rows {
			t.Logf("CHECK %s has the same result for every row", c.GetExpression())
		}
		for key, instance := range have {
			value := mapping.New()
			if err := proto.Unmarshal(instance.GetValue(), value); err != nil {
				t.Fatal(err)
			}
			err := concerns[0].Fit(time.Now(), value)
			if (err != nil) != slices.Contains(refused, key) ||
				err != nil && txn.AsError(err).Details[errdetail.Constraint] != c.GetName() {
				t.Errorf("CHECK %s: the platform says %v of %v", c.GetExpression(), err, value)
				break
			}
		}
	}
}

// difficult is an SQL script that creates tables which the importer rejects.
const difficult = `CREATE TABLE audit (what text);
CREATE VIEW shelves AS SELECT shelf FROM reservation;
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.changed = now(); RETURN NEW; END';
CREATE TABLE touched (id text PRIMARY KEY, changed timestamptz);
CREATE TRIGGER touch BEFORE UPDATE ON touched FOR EACH ROW EXECUTE FUNCTION touch();
CREATE TABLE odd (id integer PRIMARY KEY, span interval NOT NULL, name text);
CREATE UNIQUE INDEX odd_name ON odd (lower(name));
CREATE TABLE listed (id text[] PRIMARY KEY);
CREATE TABLE numbered (id serial PRIMARY KEY, odd integer REFERENCES odd ON DELETE CASCADE);
CREATE TABLE named (id text PRIMARY KEY, name text UNIQUE, other text REFERENCES named (name));`

// An import writes a .proto file that describes the tables, and prints a report of the importer's
// decisions.
func TestImport(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	shop, err := os.ReadFile("testdata/shop.sql")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(t.Context(), string(shop)+difficult); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "go.mod"), []byte("module example.com/shop\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	cfg := Config{DSN: dsn, Dir: dir, Protos: "proto", Out: "shop/v1/shop.proto", Tables: []string{"stock", "reservation"}, Verify: true}
	if err := cfg.Run(t.Context(), &out); err == nil || !strings.Contains(err.Error(), "foreign key stock_product_id_fkey "+
		"cannot be checked before the commit, because product is not imported; either import product too") {
		t.Errorf("a parent that is not imported: %v", err)
	}
	cfg.Tables = []string{"product", "stock", "reservation"}
	for want, choices := range map[string]Choices{
		"--without stock.absent names no": {Without: []string{"stock.absent"}},
		"--without stock names no":        {Without: []string{"stock"}},
	} {
		cfg.Choices = choices
		_, _, selectErr := cfg.Select(t.Context())
		for _, err := range []error{cfg.Run(t.Context(), &out), selectErr} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%+v: got %v, want %q", choices, err, want)
			}
		}
	}
	cfg.Choices = Choices{}
	if err := cfg.Run(t.Context(), &out); err != nil {
		t.Fatal(err)
	}
	have, err := os.ReadFile(filepath.Join(dir, "proto/shop/v1/shop.proto"))
	if err != nil {
		t.Fatal(err)
	}
	if want, err := os.ReadFile("testdata/shop.proto"); err != nil || string(have) != string(want) {
		t.Errorf("testdata/shop.proto is not what import writes, %v:\n%s", err, have)
	}
	for _, want := range []string{
		"stock becomes Stock",
		"until you write a ValidateDelete method", "stock: 20 rows, 0 would change",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the report does not say %q:\n%s", want, out.String())
		}
	}
	if err := cfg.Run(t.Context(), &out); err == nil || !strings.Contains(err.Error(), "as in --out shop/v1/more.proto") {
		t.Errorf("a second time: %v", err)
	}
	if _, err := conn.Exec(t.Context(),
		"ALTER TABLE stock DROP CONSTRAINT stock_amount_check; UPDATE stock SET amount = -1 WHERE product_id = 7"); err != nil {
		t.Fatal(err)
	}
	cfg.Tables = nil
	if err := cfg.Run(t.Context(), &out); err == nil || !strings.Contains(err.Error(), "1 rows would change when written back") ||
		!strings.Contains(out.String(), "row 7: INVALID_ARGUMENT: constraint stock_amount_check") {
		t.Errorf("a row that does not fit: %v\n%s", err, out.String())
	}
	const others = "UPDATE stock SET amount = 1"
	if err := cfg.Guard(t.Context(), &out); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(t.Context(), others); err == nil ||
		!strings.Contains(err.Error(), "UPDATE of table stock is reserved for the Concern stock") {
		t.Errorf("the guard lets others write: %v", err)
	}
	// With a storage role, the session variable is not enough to pass the guard.
	for _, role := range []string{"", "nobody"} {
		cfg.StorageRole = role
		if err := cfg.Guard(t.Context(), &out); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Exec(t.Context(), "SET LOCAL rkcy.writer = 'on'; "+others); (err == nil) != (role == "") {
			t.Errorf("bypassing the guard for the storage role %q: %v", role, err)
		}
	}
	cfg.Out = "other.proto"
	for table, why := range map[string]string{
		"shelves": "it is not a table but a view",
		"nothing": "table nothing not found",
		"touched": "trigger touch (touch) runs before a row is written",
		"odd":     "column span: type interval is not supported, and it is NOT NULL without a default",
		"listed":  "column id of its key is of type text[]",
	} {
		cfg.Tables = []string{table}
		if err := cfg.Run(t.Context(), &out); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v, want %s", table, err, why)
		}
	}
	cfg.Tables, cfg.Verify = []string{"odd"}, false
	if err := cfg.Run(t.Context(), &out); err == nil ||
		!strings.Contains(err.Error(), "unique index odd_name cannot be checked before the commit: it is on an expression") {
		t.Errorf("an index on an expression: %v", err)
	}
	cfg.Accept = []string{"odd_name"}
	if _, err := conn.Exec(t.Context(), "ALTER TABLE odd ALTER span SET DEFAULT '0'"); err != nil {
		t.Fatal(err)
	}
	for tables, why := range map[string]string{
		"numbered": "foreign key numbered_odd_fkey makes PostgreSQL change rows of numbered when a row of odd is deleted",
		"named":    "it refers to columns of named that are not the key",
	} {
		cfg.Tables = strings.Fields(tables)
		if err := cfg.Run(t.Context(), &out); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v, want %s", tables, err, why)
		}
	}
	cfg.Tables, cfg.Accept, cfg.Out = []string{"numbered"}, []string{"numbered_odd_fkey"}, "numbered.proto"
	if err := cfg.Run(t.Context(), &out); err != nil || !strings.Contains(out.String(),
		`take id of a new instance from postgres.OpenSequence(dsn, "public.numbered_id_seq")`) {
		t.Errorf("a key that is a number: %v\n%s", err, out.String())
	}
	cfg.Out = "other.proto"
	cfg.Tables, cfg.Accept, cfg.Without = []string{"touched"}, []string{"touch"}, []string{"touched.changed"}
	if err := cfg.Run(t.Context(), &out); err != nil {
		t.Error(err)
	}
}

package pg

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// pieces holds the fragments from which random values are built, by type.
var pieces = map[string][]string{
	"smallint": {"0", "-1", "32767", "32768", "-32768", "007", "x", "", "1.5"},
	"bigint":   {"0", "9223372036854775807", "9223372036854775808", "-0"},
	"uuid":     {"018F6B1E-3c5a-7d2e-9b40-5f1c2a7e6d83", "018f6b1e", ""},
	"numeric": {"0", "-0.00", "1.50", "1e3", "1.5e-3", "12.34E1", ".5", "5.", "+7", "-0012.30", "NaN", "Infinity", "1e",
		"", "--1", "123456789012345678901234567890.123456789", "0e5", "-.0e-2"},
	"numeric(10,2)": {"0", "1.5", "-1.500", "12345678.9", "123456789", "99999999.99", "100000000", "0.01", "1e7",
		"-0.00", "NaN", "Infinity", "1e-2"},
	"numeric(3,-2)": {"0", "100", "12300", "99900", "100000", "1e4"},
	"numeric(2,4)":  {"0", "0.0012", "0.0099", "0.01", "0.5", "-0.001"},
	"date":          {"2026-12-19", "0001-01-01", "9999-12-31", "2026-02-30", "0000-01-01", "infinity", "-infinity", "x"},
	"timestamp without time zone": {"2026-12-19T21:24:27.123456", "2026-12-19T21:24:27.100", "2026-12-19T00:00:00",
		"infinity", "2026-13-19T00:00:00"},
	"timestamp(0) without time zone": {"2026-12-19T21:24:27", "infinity"},
	"timestamp with time zone":       {"2026-12-19T21:24:27.123456Z", "2026-12-19T21:24:27.10+02:00", "0001-01-01T00:00:00Z", "-infinity"},
	"time without time zone":         {"21:24:27.123456", "00:00:00", "23:59:59.10", "25:00:00", "infinity"},
	"character varying(3)":           {"", "abc", "äöü", "abcd", "a\x00", " a ", "日本語"},
	"character(3)":                   {"", "abc", "a ", "a  ", "abcd", "abc  "},
	"text":                           {"", "x'\"\\", "\x00", "\xff"},
	"json":                           {`{"a":1.0, "a" : 1e2}`, `[]`, `"\ud800"`, `"\u0000"`, `{`, `01`, ` 1 `, `tru`},
	"jsonb": {
		`{"bb":1.0, "a" : 1e2, "bb": -0, "": null}`, `[]`, ` [ 1.50,true , false,null,{}] `, `"\ud800"`,
		`"\ud83d\ude00"`, `"\u0000"`, `"\\u0000"`, `{`, `9007199254740993`,
		`"\/\b\f\n\r\t\u001f\u007f\u2028<>&"`, `-0.0`, `1E-5`, `"ä"`, `{"ä":1,"zz":2,"b":3}`, `"\udc00\ud800"`, `"\\"`,
	},
	"text[]": {`{}`, `{a,"b c",NULL}`, `{"NULL","",null}`, `{"a\"b","c\\d"}`, `{a,}`, `{`, `a`, `{"{x}","a,b"}`,
		"{\"\v\"}", `{{a}}`, `{,}`},
	"integer[]":              {`{1,02,NULL}`, `{x}`, `{2147483648}`},
	"numeric(4,1)[]":         {`{1,2.5}`, `{1.25}`},
	"character varying(2)[]": {`{ab,c}`, `{abc}`},
	"test.state":             {"new", "done", "other", ""},
	"public.citext":          {"Abc", ""},
}

// For every type, the value in memory equals the value read back from the row, and values that do
// not fit are rejected in advance.
func TestFormsMatchPostgreSQLOutput(t *testing.T) {
	target := open(t, Config{DSN: devpostgres.Test(t).NewDatabase(t)})
	execute(t, target.cfg.DSN, `CREATE SCHEMA test; CREATE EXTENSION citext; CREATE TYPE test.state AS ENUM ('new', 'done')`)
	r := rand.New(rand.NewPCG(1, 2))
	for typ, texts := range pieces {
		var labels []string
		if typ == "test.state" {
			labels = []string{"new", "done"}
		}
		form, err := pgtype.FormOf(typ, labels)
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasPrefix(typ, "numeric") && !strings.HasSuffix(typ, "[]") {
			for range 20 {
				texts = append(texts, fmt.Sprintf("%d.%0*de%d", r.IntN(2000)-1000, r.IntN(5)+1, r.IntN(100), r.IntN(9)-4))
			}
		}
		c := rkcyimpl.Column{Name: "v", Type: typ, Text: true}
		execute(t, target.cfg.DSN, `DROP TABLE IF EXISTS v; CREATE TABLE v (v `+typ+`)`)
		held := 0
		for _, text := range texts {
			want, refused := form(text)
			if refused != nil {
				continue // a Form may be stricter than the database, which rounds and truncates
			}
			held++
			var got string
			if _, err := target.pool.Exec(t.Context(), `TRUNCATE v`); err != nil {
				t.Fatal(err)
			}
			if _, err := target.pool.Exec(t.Context(),
				`INSERT INTO v SELECT `+pgtable.WriteAs(c, "u.v")+` FROM unnest($1::text[]) AS u(v)`, []string{want}); err != nil {
				t.Errorf("%s refuses %q, which is written for %q: %v", typ, want, text, err)
				continue
			}
			if err := target.pool.QueryRow(t.Context(), `SELECT `+pgtable.ReadAs(c, "v")+` FROM v`).Scan(&got); err != nil || got != want {
				t.Errorf("%s gives %q back, %v; %q is written as %q", typ, got, err, text, want)
			}
			if again, err := form(want); err != nil || again != want {
				t.Errorf("%s: %q is written as %q the second time, %v", typ, want, again, err)
			}
			// The database parses the text to the same value.
			if !strings.HasPrefix(typ, "timestamp") {
				if err := target.pool.QueryRow(t.Context(), `SELECT `+pgtable.ReadAs(c, "$1::text::"+typ),
					text).Scan(&got); err != nil || got != want {
					t.Errorf("%s reads %q as %q, %v; want %q", typ, text, got, err, want)
				}
			}
		}
		if held == 0 {
			t.Errorf("%s holds none of %q", typ, texts)
		}
	}
}

// A Form rejects every value that PostgreSQL rejects.
func TestFormsRejectInvalidValues(t *testing.T) {
	target := open(t, Config{DSN: devpostgres.Test(t).NewDatabase(t)})
	refused := 0
	for typ, texts := range pieces {
		if strings.HasPrefix(typ, "test.") || strings.HasPrefix(typ, "public.") {
			continue
		}
		form, err := pgtype.FormOf(typ, nil)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range texts {
			var got string
			if err := target.pool.QueryRow(t.Context(), `SELECT ($1::text::`+pgtable.CastType(typ)+`)::text`, text).Scan(&got); err == nil {
				continue
			}
			refused++
			if written, err := form(text); err == nil {
				t.Errorf("%s refuses %q, and it was written as %q", typ, text, written)
			}
		}
	}
	if refused < 20 {
		t.Errorf("%d texts were refused", refused)
	}
}

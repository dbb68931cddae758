package pg

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// inMemory evaluates a live list on all instances in memory, and returns their keys.
func inMemory(t *testing.T, target *Target, s pgtype.Selection) (out []string) {
	t.Helper()
	page, err := target.List(t.Context(), pglist.Request{Concern: s.Concern, PageSize: pglist.MaxPageSize})
	if err != nil {
		t.Fatal(err)
	}
	sortKeys := map[string]pgtype.SortKey{}
	for _, i := range page.Instances {
		m := s.New()
		if err := proto.Unmarshal(i.GetValue(), m); err != nil {
			t.Fatal(err)
		}
		if s.Filter.Matches(m.ProtoReflect()) {
			out, sortKeys[i.Key] = append(out, i.Key), s.Sorter.Key(i.Key, m.ProtoReflect())
			for _, e := range s.Filter.Equalities {
				if got := e.Value(m.ProtoReflect()); !slices.Contains(e.Want, got) {
					t.Errorf("%s matches %s, although its %s is %#v instead of %#v", i.Key, s.Where, e.Name, got, e.Want)
				}
			}
		}
	}
	slices.SortFunc(out, func(a, b string) int { return s.Sorter.Compare(sortKeys[a], sortKeys[b]) })
	return out
}

// wantSameInMemory checks that a live list has the same rows in memory as in SQL, and returns their keys.
func wantSameInMemory(t *testing.T, target *Target, in pglist.Request) (want []string, _ error) {
	t.Helper()
	s, err := target.Selection(in)
	if err != nil {
		return nil, err
	}
	in.PageSize = 7
	if _, err := target.Scan(t.Context(), in, s, func(key string, _ *rkcyv1.Instance, _ bool) bool {
		want = append(want, key)
		return true
	}); err != nil {
		return nil, err
	}
	if got := inMemory(t, target, s); !slices.Equal(got, want) {
		t.Errorf("%s by %s selects %q in memory, and %q in SQL", in.Filter, in.OrderBy, got, want)
	}
	return want, nil
}

func TestSelectionAgreesWithSQLOnColumnTypes(t *testing.T) {
	columns := modelColumns()
	var mapped, defined []string
	for _, c := range columns {
		definition := c.name + " " + strings.TrimSuffix(strings.TrimSuffix(c.typ, " null"), " key")
		mapped, defined = append(mapped, c.name+" "+c.typ), append(defined, definition)
	}
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		"CREATE EXTENSION citext; CREATE SCHEMA app; CREATE TYPE app.mood AS ENUM ('low', 'mid', 'high'); CREATE TABLE task ("+
			strings.Join(defined, ", ")+", tags text[], PRIMARY KEY (region, id))",
		existing(t, "task", append(mapped, "tags text[] null")...))
	for seed := range seeds(2, 20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		rows := randomRows(t, rng, target, columns)
		for range 150 {
			in := pglist.Request{Concern: "task"}
			in.Filter, _ = randomFilter(rng, columns, rows, rng.IntN(3))
			in.OrderBy, _ = randomOrder(rng, columns)
			refusable := strings.Contains(in.Filter+in.OrderBy, "nick")
			if _, err := wantSameInMemory(t, target, in); err != nil && (!refusable || txn.CodeOf(err) != errcode.InvalidArgument) {
				t.Fatalf("%s by %s: %v", in.Filter, in.OrderBy, err)
			}
		}
	}
}

func TestSelectionAgreesWithSQLOnFieldKinds(t *testing.T) {
	k := storagetest.NewKind()
	target := listable(t,
		storagetest.Put(k.Thing("a", map[string]any{
			"user": "u", "big": int64(-5), "flag": true, "huge": uint64(9), "color": protoreflect.EnumNumber(7),
			"maybe_int": int32(0), "part": part(k, "x", 7),
		}), 1),
		storagetest.Put(k.Thing("b", map[string]any{
			"user": "u", "huge": uint64(1 << 63), "maybe_int": int32(3), "maybe_text": "t", "part": part(k, "\x00", 9),
		}), 1),
		storagetest.Put(k.Thing("c", nil), 1))
	for query, want := range map[string]string{
		";": "abc", "id = a;": "a", `user != "";id desc`: "ba", "user = u* AND flag = false;": "b", "big <= -05;": "a",
		"huge > 08;huge desc": "ba", "color = COLOR_RED;": "a", ";color desc, flag": "abc", "maybe_int = 0;": "ac",
		"maybe_int:*;": "ab", `maybe_text = "";`: "ac", "NOT part:*;": "c", "user:*;": "ab",
		"maybe_int IN (3, 0);": "abc", "maybe_int NOT IN (3);": "ac", "id IN ();": "", "NOT id IN (a,c);": "b",
		"id IN (" + strings.Repeat(`"0192f0c1-7c4e-7000-8000-000000000000", `, 499) + "c);": "c",
		"part.n > 0;": "a", ";part.n desc": "abc", // SQL does not see inside the part of b
	} {
		filter, orderBy, _ := strings.Cut(query, ";")
		if got, err := wantSameInMemory(t, target, pglist.Request{
			Concern: "thing", Filter: filter, OrderBy: orderBy,
		}); err != nil || strings.Join(got, "") != want {
			t.Errorf("%s selects %q, %v; want %s", query, got, err, want)
		}
	}
	for _, filter := range []string{
		"nothing = 1", "big = x", strings.Repeat("big != 1 AND ", pglist.MaxLiveComparisons) + "big != 1",
	} {
		if _, err := target.Selection(pglist.Request{Concern: "thing", Filter: filter}); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%s: got %v", filter, err)
		}
	}
}

func TestSelectionAgreesWithSQLOnArrays(t *testing.T) {
	target := withTables(t, devpostgres.Test(t).NewDatabase(t), `CREATE TABLE bag (id text PRIMARY KEY, prices numeric[], sizes integer[]);
INSERT INTO bag VALUES ('a', '{1.50,NULL}', '{-1}'), ('b', '{15}', '{}'), ('c', NULL, NULL)`,
		existing(t, "bag", "id text key", "prices numeric[] null", "sizes integer[] null"))
	for filter, want := range map[string]string{"prices:1.5": "a", "NOT prices:1.5": "bc", "sizes:-01": "a", "sizes:*": "ab"} {
		if got, err := wantSameInMemory(t, target, pglist.Request{Concern: "bag", Filter: filter}); strings.Join(got, "") != want {
			t.Errorf("%s selects %q, %v; want %q", filter, got, err, want)
		}
	}
	if _, err := target.List(t.Context(), pglist.Request{Concern: "bag",
		Filter: `sizes = "{}"`}); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("a comparison of arrays, which a live list cannot make: %v", err)
	}
}

func TestListsIgnoreCollationOfColumn(t *testing.T) {
	target := withTables(t, devpostgres.Test(t).NewDatabase(t), `CREATE COLLATION words (provider = icu, locale = 'en');
CREATE COLLATION caseless (provider = icu, locale = 'en-u-ks-level2', deterministic = false);
CREATE TABLE word (id text COLLATE words PRIMARY KEY, plain text COLLATE "C", english text COLLATE words, loose text COLLATE caseless);
INSERT INTO word SELECT w, w, w, w FROM unnest('{a,B,c,D,e,F,g,H,é}'::text[]) AS w`,
		existing(t, "word", "id text key", "plain text null", "english text null", "loose text null"))
	for query, want := range map[string]string{
		";": "BDFHacegé", ";id desc": "égecaHFDB", "plain > a;plain": "cegé", "english != a AND english = c*;": "c",
		";english": "BDFHacegé", "english > a;": "cegé", "id > a;": "cegé", "loose = b;": "", "loose = B*;": "B",
	} {
		filter, orderBy, _ := strings.Cut(query, ";")
		got, err := wantSameInMemory(t, target, pglist.Request{Concern: "word", Filter: filter, OrderBy: orderBy})
		if strings.Join(got, "") != want || err != nil {
			t.Errorf("%s selects %q, %v; want %q", query, got, err, want)
		}
	}
}

func TestScanReadsOneStateWithItsRejectedChanges(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, `ALTER TABLE first ADD CHECK ("user" <> 'bad')`)
	apply := func(from uint64, changes ...*rkcyv1.Change) {
		u := update(from, storagetest.First, changes...)
		u.To.Frontier = []byte(fmt.Sprint("after ", from))
		if err := target.Apply(t.Context(), u); err != nil {
			t.Fatal(err)
		}
	}
	apply(0, named(k, "a", "u"), named(k, "b", "u"), named(k, "c", "u"), named(k, "d", "v"))
	apply(1, storagetest.Put(k.Thing("b", map[string]any{"user": "bad"}), 2))
	var got []string
	in := pglist.Request{Concern: storagetest.First, Filter: "user = u", PageSize: 1}
	s, err := target.Selection(in)
	if err != nil {
		t.Fatal(err)
	}
	at, err := target.Scan(t.Context(), in, s, func(key string, instance *rkcyv1.Instance, rejected bool) bool {
		if got = append(got, fmt.Sprint(key, instance.GetVersion(), rejected)); len(got) == 1 {
			apply(2, storagetest.Delete("c"))
		}
		return true
	})
	if err != nil || !slices.Equal(got, []string{"b2 true", "a1 false", "c1 false"}) || at.CutNumber != 2 ||
		string(at.Frontier) != "after 1" {
		t.Errorf("got %q at %+v, %v", got, at, err)
	}
}

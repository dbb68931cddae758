package pg

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/indexed"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// withIndex is a message type that declares one secondary index.
type withIndex struct {
	protoreflect.MessageDescriptor
	index *rkcyv1.Index
}

func (m withIndex) Options() protoreflect.ProtoMessage {
	options := &descriptorpb.MessageOptions{}
	proto.SetExtension(options, rkcyv1.E_Concern, &rkcyv1.ConcernOptions{Index: []*rkcyv1.Index{m.index}})
	return options
}

// inIndex returns the keys in a secondary index with the filter and the order of a list. If operator is not empty, it
// applies a bound.
func inIndex(t *testing.T, target *Target, in pglist.Request, operator string, bound any) (out []string) {
	t.Helper()
	m := target.Own.Tables[in.Concern].Mapping.New()
	option := &rkcyv1.Index{Where: in.Filter, Order: strings.Split(in.OrderBy, ", ")}
	x, err := pgtype.NewSecondaryIndex(withIndex{m.ProtoReflect().Descriptor(), option}, 0)
	var from, to []byte
	if err == nil && operator != "" {
		from, to, err = x.Bounds(operator, bound)
	}
	if err != nil {
		t.Fatal(err)
	}
	page, err := target.List(t.Context(), pglist.Request{Concern: in.Concern})
	if err != nil {
		t.Fatal(err)
	}
	var entries []indextree.Entry
	for _, i := range page.Instances {
		if err := proto.Unmarshal(i.GetValue(), m); err != nil {
			t.Fatal(err)
		}
		order := x.Order(m)
		within := bytes.Compare(from, order) <= 0 && bytes.Compare(order, to) < 0
		if x.Value(m) != "" && (operator == "" || within) {
			entries = append(entries, indextree.Entry{Order: order, Key: []byte(i.Key)})
		}
	}
	slices.SortFunc(entries, indextree.Entry.Compare)
	for _, e := range entries {
		out = append(out, string(e.Key))
	}
	return out
}

// wantOneOrder checks that a plain list, a live list and an index have the same rows, and returns their keys.
func wantOneOrder(t *testing.T, target *Target, in pglist.Request) []string {
	t.Helper()
	plain, index := keys(t, target, in), inIndex(t, target, in, "", nil)
	unset := sortedAsZero(t, target, in)
	live, err := wantSameInMemory(t, target, in)
	// An unset field sorts first in an index, but as zero in a list, so such rows may have different places.
	isSet := func(keys []string) []string {
		return slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return slices.Contains(unset, key) })
	}
	sameRows := slices.Equal(slices.Sorted(slices.Values(plain)), slices.Sorted(slices.Values(index)))
	if err != nil || !slices.Equal(plain, live) || !sameRows || !slices.Equal(isSet(plain), isSet(index)) {
		t.Fatalf("%s by %s: %v\nplain %q\n live %q\nindex %q", in.Filter, in.OrderBy, err, plain, live, index)
	}
	return plain
}

// sortedAsZero returns the keys of the rows in which the order of a list takes an unset field for zero.
func sortedAsZero(t *testing.T, target *Target, in pglist.Request) (found []string) {
	t.Helper()
	order, err := pgtype.OrderOf(target.Own.Tables[in.Concern].Mapping.New().ProtoReflect().Descriptor(), in.OrderBy, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range order {
		if o.Zero != "" {
			found = append(found, keys(t, target, pglist.Request{Concern: in.Concern, Filter: "NOT " + o.Name + ":*"})...)
		}
	}
	return found
}

func TestUnsetNumberMeetsNoInequality(t *testing.T) {
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		`CREATE TABLE ticket (id text PRIMARY KEY, closed bigint);
INSERT INTO ticket VALUES ('open', NULL), ('minus', -5), ('zero', 0), ('old', 10), ('new', 90)`,
		existing(t, "ticket", "id text key", "closed bigint null"))
	for filter, want := range map[string]string{
		"closed < 50":                    "minus zero old",
		"closed <= 0":                    "minus zero",
		"closed > -1":                    "zero old new",
		"NOT closed >= 50":               "minus zero old",
		"NOT (closed < 0 OR closed > 0)": "zero",
		"closed < 0 OR NOT closed:*":     "minus open",
		"closed = 0":                     "open zero",
		"closed != 10":                   "minus open zero new",
	} {
		in := pglist.Request{Concern: "ticket", Filter: filter, OrderBy: "closed", PageSize: 1}
		if got := strings.Join(wantOneOrder(t, target, in), " "); got != want {
			t.Errorf("%s: got %q, want %q", filter, got, want)
		}
	}
	in := pglist.Request{Concern: "ticket", OrderBy: "closed"}
	if got := strings.Join(inIndex(t, target, in, "<", "50"), " "); got != "minus zero old" {
		t.Errorf("an index has %q below 50", got)
	}
	if got := strings.Join(inIndex(t, target, in, "", nil), " "); got != "open minus zero old new" {
		t.Errorf("an index has the order %q", got)
	}
}

func TestTiesAreInAscendingByteOrderOfKeys(t *testing.T) {
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		`CREATE TABLE player (id text COLLATE "en-US-x-icu" PRIMARY KEY, score integer NOT NULL);
INSERT INTO player VALUES ('ann', 100), ('bob', 100), ('cid', 100), ('Dan', 100)`,
		existing(t, "player", "id text key", "score integer"))
	got := wantOneOrder(t, target, pglist.Request{Concern: "player", OrderBy: "score desc", PageSize: 3})
	if want := []string{"Dan", "ann", "bob", "cid"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestUnsetTimeSortsFirstButMeetsNoInequality(t *testing.T) {
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		`CREATE TABLE ticket (id text PRIMARY KEY, closed timestamptz);
INSERT INTO ticket VALUES ('a', NULL), ('b', NULL), ('c', NULL), ('old', '2026-01-01Z'), ('new', '2026-12-01Z')`,
		existing(t, "ticket", "id text key", "closed timestamp with time zone null"))
	const at = `"2026-10-05T00:00:00Z"`
	for _, c := range []struct{ filter, order, want string }{
		{"closed < " + at, "closed", "old"},
		{"closed <= " + at, "closed desc", "old"},
		{"closed > " + at, "closed", "new"},
		{"closed >= -infinity", "closed", "old new"},
		{"NOT closed >= " + at, "closed", "old"},
		{"closed < " + at + " OR NOT closed:*", "closed", "a b c old"},
		{"closed != " + at, "closed", "a b c old new"},
		{"", "closed", "a b c old new"},
		{"", "closed desc", "new old a b c"},
		{"", "closed desc, id desc", "new old c b a"},
	} {
		in := pglist.Request{Concern: "ticket", Filter: c.filter, OrderBy: c.order, PageSize: 1}
		if got := strings.Join(wantOneOrder(t, target, in), " "); got != c.want {
			t.Errorf("%s by %s: got %q, want %q", c.filter, c.order, got, c.want)
		}
	}
	// A program that has no time at hand writes this.
	_, err := target.List(t.Context(), pglist.Request{Concern: "ticket", Filter: `closed <= ""`})
	if txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("a comparison with an empty time: %v", err)
	}
}

// Each column has only a few values, so most rows tie with others.
func TestIndexesAndListsAgreeOnRandomData(t *testing.T) {
	// Live lists refuse citext, and the database lacks the enum.
	columns := slices.DeleteFunc(modelColumns(), func(c modelColumn) bool { return c.name == "nick" || c.name == "mood" })
	columns[0] = modelColumn{name: "region", typ: "text key", stored: []string{"a", "a-b", "B", "é", "z"}}
	for _, collation := range []string{"C", "en-US-x-icu"} {
		var mapped, defined []string
		for _, c := range columns {
			typ := strings.TrimSuffix(strings.TrimSuffix(c.typ, " null"), " key")
			if pgtype.Collation(typ) != "" {
				typ += " COLLATE " + pgtable.Quote(collation)
			}
			mapped = append(mapped, c.name+" "+c.typ)
			defined = append(defined, c.name+" "+typ)
		}
		mapped = append(mapped, "tags text[] null")
		// The view has the same rows with a plain text key, which an index does not repeat in its sort keys.
		target := withTables(t, devpostgres.Test(t).NewDatabase(t),
			"CREATE TABLE task ("+strings.Join(defined, ", ")+`, tags text[], PRIMARY KEY (region, id));
CREATE VIEW flat AS SELECT region || id AS key, * FROM task`,
			existing(t, "task", mapped...),
			existing(t, "flat", append([]string{"key text key", "region text", "id integer"}, mapped[2:]...)...))
		for seed := range seeds(2, 10) {
			t.Run(fmt.Sprint(collation, " seed ", seed), func(t *testing.T) {
				rng := rand.New(rand.NewPCG(seed, 2))
				rows := randomRows(t, rng, target, columns)
				for range 60 {
					in := pglist.Request{Concern: pick(rng, []string{"task", "flat"}), PageSize: 5 + rng.IntN(15)}
					in.Filter, _ = randomFilter(rng, columns, rows, rng.IntN(2))
					in.OrderBy, _ = randomOrder(rng, columns)
					if in.OrderBy != "" {
						wantOneOrder(t, target, in)
					}
					wantBoundLikeFilter(t, rng, target, pick(rng, columns))
				}
			})
		}
	}
}

// wantBoundLikeFilter compares a random bound of an index with the filter of a list.
func wantBoundLikeFilter(t *testing.T, rng *rand.Rand, target *Target, c modelColumn) {
	t.Helper()
	operator, literal := pick(rng, []string{"<", "<=", ">", ">="}), pick(rng, slices.Concat(c.stored, c.literals))
	filter := fmt.Sprintf("%s %s %s", c.name, operator, strings.ReplaceAll(strconv.Quote(literal), "*", `\*`))
	var bound any = literal
	switch c.name {
	case "score":
		bound, _ = strconv.ParseFloat(literal, 64)
	case "ratio":
		bound, _ = strconv.ParseFloat(literal, 32)
	case "due", "done", "alarm", "owner":
		if literal == "" {
			return
		}
		bound = strings.TrimSuffix(literal, "Z")
	}
	in := pglist.Request{Concern: "task", OrderBy: c.name + pick(rng, []string{"", " desc"})}
	got := inIndex(t, target, in, operator, bound)
	in.Filter = filter
	if want := keys(t, target, in); !slices.Equal(got, want) {
		t.Fatalf("%s by %s:\nindex %q\n list %q", filter, in.OrderBy, got, want)
	}
}

func TestLargeTableWithAnotherCollationCanBeListedAfterDraft(t *testing.T) {
	m := existing(t, "thing", "id text key", "owner text", "tag text")
	m.Indexes = []string{`owner COLLATE "C", id COLLATE "C"`}
	target := withTables(t, devpostgres.Test(t).NewDatabase(t), fmt.Sprintf(
		`CREATE TABLE thing (id text COLLATE "en-US-x-icu", owner text NOT NULL, tag text NOT NULL);
INSERT INTO thing SELECT i, i / 10, i FROM generate_series(1, %d) AS i;
ALTER TABLE thing ADD PRIMARY KEY (id); CREATE INDEX ON thing (tag); ANALYZE thing`, pglist.LargeTable), m)
	target.Timeout = time.Minute
	keys(t, target, pglist.Request{Concern: "thing", Filter: "tag = 7"}) // the table's own indexes serve equalities and jobs
	if _, err := target.List(t.Context(), pglist.Request{Concern: "thing", Complete: true}); err != nil {
		t.Error(err)
	}
	draft, err := target.DraftIndexes(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	up, _, _ := strings.Cut(draft, "-- +goose Down")
	execute(t, target.cfg.DSN, strings.ReplaceAll(up, "CONCURRENTLY", ""))
	keys(t, target, pglist.Request{Concern: "thing", Filter: "owner = 7"})
	for _, live := range []bool{false, true} {
		if err := runList(t.Context(), target, live, time.Minute); err != nil {
			t.Errorf("live: %t: %v", live, err)
		}
	}
	if again, err := target.DraftIndexes(t.Context()); again != "" || err != nil {
		t.Errorf("the second draft is %q, %v", again, err)
	}
}

func TestDevelopmentDatabaseSortsLikeEnglish(t *testing.T) {
	if !query[bool](t, open(t, Config{DSN: devpostgres.Test(t).DSN()}), "SELECT 'a' < 'B'") {
		t.Error("the default collation is bytewise, which hides faults")
	}
}

func TestTimestampBoundIsNotTruncated(t *testing.T) {
	entry := &indexed.Ticket{Due: &timestamppb.Timestamp{}}
	for _, order := range []string{"due", "due desc"} {
		x, err := pgtype.NewSecondaryIndex(withIndex{entry.ProtoReflect().Descriptor(), &rkcyv1.Index{Order: []string{order}}}, 0)
		if err != nil {
			t.Fatal(err)
		}
		for operator, want := range map[string]bool{"<": true, "<=": true, ">": false, ">=": false} {
			from, to, err := x.Bounds(operator, &timestamppb.Timestamp{Nanos: 500})
			found := bytes.Compare(from, x.Order(entry)) <= 0 && bytes.Compare(x.Order(entry), to) < 0
			if err != nil || found != want {
				t.Errorf("by %s, 0 %s 500 ns is %t, %v", order, operator, found, err)
			}
		}
	}
}

func TestTimestampFilterInMemory(t *testing.T) {
	set, unset := (&indexed.Ticket{Due: &timestamppb.Timestamp{Nanos: 1000}}).ProtoReflect(), new(indexed.Ticket).ProtoReflect()
	for text, want := range map[string][2]bool{
		`due = "1970-01-01T01:00:00.000001+01:00"`: {true, false}, `due >= "1970-01-01T00:00:00.0000015Z"`: {false, false},
		`due < infinity`: {true, false}, `due >= -infinity`: {true, false},
	} {
		f, err := pgtype.NewFilter(set.Descriptor(), text)
		if err != nil || [2]bool{f.Matches(set), f.Matches(unset)} != want {
			t.Fatalf("%s: %v, want %v", text, err, want)
		}
		for _, e := range f.Equalities {
			if e.Value(set) != e.Want[0] {
				t.Errorf("%s: equal times are different keys of a map", text)
			}
		}
	}
}

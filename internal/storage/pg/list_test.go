package pg

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// listable returns a target that contains the given things.
func listable(t *testing.T, things ...*rkcyv1.Change) *Target {
	t.Helper()
	target := ready(t, []rkcyimpl.Mapping{storagetest.NewKind().Mapping("thing", "thing")})
	if err := storagetest.WriteAll(t.Context(), target, batch("thing", things...)); err != nil {
		t.Fatal(err)
	}
	return target
}

// keys returns the keys from all pages of a list.
func keys(t *testing.T, target *Target, in pglist.Request) (out []string) {
	t.Helper()
	for {
		page, err := target.List(t.Context(), in)
		if err != nil {
			t.Fatalf("%+v: %v", in, err)
		}
		for _, i := range page.Instances {
			out = append(out, i.Key)
		}
		in.PageToken = page.Next
		if page.Next == "" {
			return out
		}
	}
}

func part(k storagetest.Kind, name string, n int64) protoreflect.Message {
	m := k.New().ProtoReflect().NewField(k.New().ProtoReflect().Descriptor().Fields().ByName("part")).Message()
	m.Set(m.Descriptor().Fields().ByName("name"), protoreflect.ValueOfString(name))
	m.Set(m.Descriptor().Fields().ByName("n"), protoreflect.ValueOfInt64(n))
	return m
}

func TestListFilters(t *testing.T) {
	k := storagetest.NewKind()
	words := k.New().ProtoReflect().NewField(k.New().ProtoReflect().Descriptor().Fields().ByName("words")).List()
	words.Append(protoreflect.ValueOfString(`say "hi"`))
	words.Append(protoreflect.ValueOfString("b"))
	target := listable(t,
		storagetest.Put(k.Thing("a", map[string]any{
			"user": "Brock", "order": int32(1), "big": int64(-5), "flag": true, "huge": uint64(9),
			"color": protoreflect.EnumNumber(7), "maybe_int": int32(0),
		}), 1),
		storagetest.Put(k.Thing("b", map[string]any{
			"user": "Brock's 100%", "order": int32(2), "big": int64(5), "huge": uint64(10),
			"part": part(k, "x", 7), "double": 1.5,
		}), 1),
		storagetest.Put(k.Thing("c", map[string]any{
			"user": "", "order": int32(2), "words": words, "maybe_int": int32(3), "maybe_text": "t",
		}), 1),
	)
	for filter, want := range map[string]string{
		"":                                      "abc",
		`user = "Brock"`:                        "a",
		`user=Brock`:                            "a",
		`user = 'Brock\'s 100%'`:                "b",
		`user = "Brock*"`:                       "ab",
		`user = Brock*`:                         "ab",
		`user != "Brock*"`:                      "c",
		`NOT user = "Brock*"`:                   "c",
		`user = "Brock's 1__%*"`:                "",
		`user = "*"`:                            "abc",
		`user = ""`:                             "c",
		`order >= 2 AND big > 0`:                "b",
		`(order = 1 OR order = 2) AND big = 5`:  "b",
		`order = 1 OR (order = 2 AND big = 5)`:  "ab",
		`NOT (order = 2 AND big = 5)`:           "ac",
		`NOT (order = 1 OR NOT big = 5)`:        "b",
		`flag = true`:                           "a",
		`flag = false`:                          "bc",
		`color = COLOR_RED`:                     "a",
		`color = 7`:                             "a",
		`huge > 9`:                              "b", // by value, not as text
		`huge = 9`:                              "a",
		`double > 1e0`:                          "b",
		`part.n = 7`:                            "b",
		`part.n = 0`:                            "ac", // unset fields equal zero,
		`part.n < 7`:                            "",   // but are not less than anything
		`maybe_int < 3`:                         "a",
		`part.name = "x"`:                       "b",
		`part:*`:                                "b",
		`NOT part:*`:                            "ac",
		`maybe_int = 0`:                         "ab",
		`maybe_int:*`:                           "ac",
		`maybe_int != 3`:                        "ab",
		`maybe_text = t`:                        "c",
		`words:b`:                               "c",
		`words:"say \"hi\""`:                    "c",
		`NOT words:b`:                           "ab",
		`words:*`:                               "c",
		`(((id = a)))`:                          "a",
		`id = "a" OR id = "c"`:                  "ac",
		`user = "'; DROP TABLE thing; --"`:      "",
		`big<0`:                                 "a",
		`double = 0.0 AND NOT big != -5`:        "a",
		`real = -0`:                             "abc",
		`unsigned <= 0 AND maybe_real = 0`:      "abc",
		`left = "" AND maybe_flag = false`:      "abc",
		"user\t=\nBrock":                        "a",
		`(order=1 OR order=2)AND(id=a OR id=c)`: "ac",
	} {
		if got := strings.Join(keys(t, target, pglist.Request{Concern: "thing", Filter: filter}), ""); got != want {
			t.Errorf("%s: %q, want %q", filter, got, want)
		}
	}
}

func TestListRejectsInvalidRequests(t *testing.T) {
	target := listable(t, storagetest.Put(storagetest.NewKind().Thing("a", nil), 1),
		storagetest.Put(storagetest.NewKind().Thing("b", nil), 1))
	first, err := target.List(t.Context(), pglist.Request{Concern: "thing", PageSize: 1})
	if err != nil || first.Next == "" {
		t.Fatal(first, err)
	}
	for want, in := range map[string]pglist.Request{
		"no field \"usr\" (did you mean \"user\"?)": {Filter: "usr = x"},
		"no field \"m\"":                           {Filter: "part.m = 1"},
		"user is not a message":                    {Filter: "user.x = 1"},
		"AND or OR is missing before \"big\"":      {Filter: "user = x big = 1"},
		"a comparison is missing":                  {Filter: "user"},
		"its end: a comparison is missing":         {Filter: "user = x AND"},
		"quotation mark is missing":                {Filter: `user = "x`},
		"a parenthesis is not closed":              {Filter: "(user = x"},
		"not an integer in the field's range":      {Filter: "order = 3000000000"},
		"neither true nor false":                   {Filter: "flag = 1"},
		"not a value of Color":                     {Filter: "color = BLUE"},
		"not an unsigned integer":                  {Filter: "huge = -1"},
		"not a number":                             {Filter: "double = x"},
		"an asterisk requires = or !=":             {Filter: "big = 1*"},
		"values of words have no order":            {Filter: "words = b"},
		"the field is not a list of scalars":       {Filter: "user:x"},
		"nests deeper":                             {Filter: strings.Repeat("(", 60) + "a"},
		"at most 1024 are allowed":                 {OrderBy: strings.Repeat(" ", 2000)},
		"at most 32768 are allowed":                {Filter: strings.Repeat("x", 40_000)},
		"501 values after IN; at most 500":         {Filter: "big IN (1) OR big IN (" + strings.Repeat("1,", 499) + "1)"},
		"user IN needs a list":                     {Filter: "user IN (a b)"},
		"big IN needs a list":                      {Filter: "big IN (1,)"},
		"id IN needs a list":                       {Filter: "id IN (a"},
		"IN cannot match a prefix":                 {Filter: "user IN (a*)"},
		"id: write id:* to test":                   {Filter: "id IN (a, null)"},
		"no column can hold":                       {Filter: "user = \"a\x00*\""},
		"order_by: Thing has no field \"x\"":       {OrderBy: "x"},
		"order_by: \"\" must be a field name":      {OrderBy: "user,"},
		"\"-user\" must be a field name":           {OrderBy: "-user"},
		"user: write user:* to test":               {Filter: "user != NULL"},
		`or "\*" to compare with that text`:        {Filter: "user = *"},
		"-user: write NOT instead":                 {Filter: "-user = x"},
		"\"user up\" must be a field name":         {OrderBy: "user up"},
		"order_by: values of words have no order":  {OrderBy: "words"},
		"order_by: user is listed twice":           {OrderBy: "user, user desc"},
		"page_size: -1 is negative":                {PageSize: -1},
		"the token does not match this Concern":    {PageToken: "x"},
		"the token does not match this Concern, f": {PageToken: first.Next, Filter: "user = x"},
	} {
		in.Concern = "thing"
		if _, err := target.List(t.Context(), in); txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", in, err, want)
		}
	}
	if _, err := target.List(t.Context(), pglist.Request{Concern: "thin"}); txn.CodeOf(err) != errcode.Unimplemented {
		t.Error(err)
	}
}

// For any order and page size, a list returns each instance once, in order.
func TestListPages(t *testing.T) {
	k, rng := storagetest.NewKind(), rand.New(rand.NewPCG(1, 2))
	var things []*rkcyv1.Change
	for i := range 60 {
		fields := map[string]any{
			"user": strings.Repeat("x", rng.IntN(3)), "order": int32(rng.IntN(3)), "huge": uint64(rng.IntN(12)),
			"double": float64(rng.IntN(3)) / 3,
		}
		if i%3 > 0 {
			fields["maybe_big"], fields["part"] = int64(rng.IntN(3)-1), part(k, "", int64(rng.IntN(3)))
		}
		things = append(things, storagetest.Put(k.Thing(fmt.Sprintf("%02d", i), fields), 1))
	}
	target := listable(t, things...)
	fields := []string{"user", "order", "huge", "double", "maybe_big", "part.n", "id"}
	for range 60 {
		rng.Shuffle(len(fields), func(i, j int) { fields[i], fields[j] = fields[j], fields[i] })
		var by []string
		for _, f := range fields[:rng.IntN(4)] {
			by = append(by, f+[]string{"", " desc", " asc"}[rng.IntN(3)])
		}
		in := pglist.Request{Concern: "thing", OrderBy: strings.Join(by, ", "), PageSize: 1000}
		if rng.IntN(2) == 0 {
			in.Filter = "order != 1"
		}
		whole := keys(t, target, in)
		in.PageSize = 1 + rng.IntN(20)
		if cut := keys(t, target, in); !slices.Equal(cut, whole) {
			t.Errorf("%+v: in pages %v\nat once %v", in, cut, whole)
		}
		if all := slices.Compact(slices.Sorted(slices.Values(whole))); len(all) != len(whole) ||
			in.Filter == "" && len(all) != len(things) {
			t.Errorf("%+v: %d instances, %d different ones", in, len(whole), len(all))
		}
	}
}

// A page contains complete instances, and ends early if they are large.
func TestListInstances(t *testing.T) {
	k := storagetest.NewKind()
	large := k.Thing("a", map[string]any{"user": strings.Repeat("x", 1<<20), "order": int32(4), "part": part(k, "p", 1)})
	target := listable(t, storagetest.Put(large, 7),
		storagetest.Put(k.Thing("b", map[string]any{"user": strings.Repeat("y", 3<<20)}), 1),
		storagetest.Put(k.Thing("c", nil), 1))
	page, err := target.List(t.Context(), pglist.Request{Concern: "thing"})
	if err != nil || len(page.Instances) != 2 || page.Next == "" {
		t.Fatal(len(page.Instances), err)
	}
	got := k.New()
	if err := proto.Unmarshal(page.Instances[0].GetValue(), got); err != nil || !proto.Equal(got, large) ||
		page.Instances[0].GetVersion() != 7 {
		t.Error(err, page.Instances[0].GetVersion())
	}
	if page, err = target.List(t.Context(), pglist.Request{Concern: "thing", PageToken: page.Next}); err != nil ||
		len(page.Instances) != 1 || page.Next != "" {
		t.Error(page, err)
	}
}

// fillThings inserts LargeTable rows. columns holds SQL expressions of the row's number, i. Other columns are zero.
func fillThings(t *testing.T, target *Target, dsn string, columns map[string]string) {
	t.Helper()
	var names, values []string
	for _, c := range target.releases.own.Tables["thing"].Mapping.Columns {
		value := columns[c.Name]
		if value == "" && c.NotNull {
			value = map[string]string{"jsonb": "'[]'", "text": "'0'", "bytea": "''"}[c.Type]
			if value == "" {
				value = "0"
			}
		}
		if value != "" {
			names, values = append(names, pgtable.Quote(c.Name)), append(values, value)
		}
	}
	execute(t, dsn,
		fmt.Sprintf("INSERT INTO thing (%s, rkcy_version, rkcy_time) SELECT %s, 1, now() FROM generate_series(1, %d) AS i",
			strings.Join(names, ", "), strings.Join(values, ", "), pglist.LargeTable))
	execute(t, dsn, "ANALYZE thing")
}

// A list that reads most of a large table is rejected, and the error names the missing index.
func TestListNeedsIndex(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	target := readyAt(t, Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{storagetest.NewKind().Mapping("thing", "thing")}})
	fillThings(t, target, dsn, map[string]string{
		"id": "i::text", "user": "'u' || i % 1000", "order": "i % 5000", "double": "i", "flag": "i % 2 = 0",
		"huge": "i", "maybe_big": "i", "parts": "'{}'",
	})
	list := func(in pglist.Request) (*pglist.Page, error) {
		in.Concern, in.PageSize = "thing", 10
		return target.List(t.Context(), in)
	}
	if err := runList(t.Context(), target, true, time.Minute); err != nil {
		t.Errorf("a live list in the default order: %v", err)
	}
	for _, in := range []pglist.Request{
		{}, {OrderBy: "id desc"}, {Filter: "id = 77"}, {Filter: "user = u7"},
		{Filter: "user = u7 AND order = 7", OrderBy: "double"}, {Filter: "flag = true"},
		{Filter: "user IN (u7, u8)", OrderBy: "double"},
	} {
		if _, err := list(in); err != nil {
			t.Errorf("%+v: %v", in, err)
		}
	}
	// A short and a long list have the same SQL, but neither may get the other's verdict.
	short := pglist.Request{Filter: "user IN (u7, u8)", OrderBy: "maybe_big"}
	long := pglist.Request{Filter: "user IN (u0", OrderBy: short.OrderBy}
	for i := 1; i < 500; i++ {
		long.Filter += fmt.Sprint(", u", i)
	}
	long.Filter += ")"
	for _, in := range []pglist.Request{long, short, long} {
		if _, err := list(in); (err == nil) != (in.Filter == short.Filter) {
			t.Errorf("%.30s: %v", in.Filter, err)
		}
	}
	for _, in := range []pglist.Request{
		{Filter: "maybe_big IN (7, 8)", OrderBy: "maybe_real"},
		{Filter: "order = 7"}, {OrderBy: "double desc"}, {Filter: "flag = true", OrderBy: "huge desc, double"},
		{Filter: "real > 5"}, {Filter: "user = zz*"},
		{Filter: "words:x"}, {Filter: "part.n = 7"}, {Filter: "order = 7 OR unsigned = 7"},
		{Filter: long.Filter, OrderBy: "maybe_big, double"},
	} {
		_, err := list(in)
		if err == nil {
			t.Errorf("%+v is not refused", in)
			continue
		}
		index := txn.AsError(err).Details["missing_sql_index"]
		if txn.CodeOf(err) != errcode.FailedPrecondition || index == "" {
			t.Errorf("%+v: %v", in, err)
			continue
		}
		in.Slow = true
		if page, err := list(in); err != nil {
			t.Errorf("%+v: %v, %v", in, page, err)
		}
		in.Slow = false
		if strings.Contains(in.Filter, " OR ") {
			continue // needs two indexes
		}
		execute(t, dsn, index+"ANALYZE thing")
		if _, err := list(in); err != nil {
			t.Errorf("%+v: with %s: %v", in, index, err)
		}
	}
}

// A small table is counted, and sorted by its last changes. A large one gets an estimate, and needs only its primary key.
func TestListNewestFirst(t *testing.T) {
	k, dsn := storagetest.NewKind(), devpostgres.Test(t).NewDatabase(t)
	target := readyAt(t, Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{k.Mapping("thing", "thing")}})
	var things []*rkcyv1.Change
	for key, ms := range map[string]int64{"a": 3001, "b": 1000, "c": 3001, "d": 3000} {
		change := storagetest.Put(k.Thing(key, nil), 1)
		change.EffectiveTimeMs = ms
		things = append(things, change)
	}
	if err := storagetest.WriteAll(t.Context(), target, batch("thing", things...)); err != nil {
		t.Fatal(err)
	}
	in := pglist.Request{Concern: "thing", NewestFirst: true, Count: true, PageSize: 1}
	if got := strings.Join(keys(t, target, in), ""); got != "cadb" {
		t.Errorf("the order is %s, want cadb", got)
	}
	page, err := target.List(t.Context(), in)
	if err != nil || page.Size != (pglist.Size{Rows: 4}) || !page.ByTime {
		t.Fatalf("%+v, %v; want 4 counted rows, sorted by time", page, err)
	}
	if got := keys(t, target, pglist.Request{Concern: "thing", NewestFirst: true, OrderBy: "id"}); !slices.IsSorted(got) {
		t.Errorf("the order is %v, although the request has its own", got)
	}

	fillThings(t, target, dsn, map[string]string{"id": "'z' || (1000000 + i)", "flag": "false", "parts": "'{}'"})
	page, err = target.List(t.Context(), in) // it would be rejected if it had to sort the table
	if err != nil || page.ByTime || page.Instances[0].Key != "z1100000" {
		t.Fatalf("%+v, %v; want the highest key first", page, err)
	}
	in.PageToken = page.Next
	if _, err := target.List(t.Context(), pglist.Request{Concern: "thing", PageToken: page.Next}); err == nil {
		t.Error("the token is accepted for the opposite order")
	}
	// Only a count that does not read the table can return this.
	execute(t, dsn, "UPDATE pg_class SET reltuples = 1e8 WHERE relname = 'thing'")
	page, err = target.List(t.Context(), in)
	if err != nil || page.Size != (pglist.Size{Rows: 100_000_000, Estimated: true}) || page.Instances[0].Key != "z1099999" {
		t.Errorf("%+v, %v; want the second key, and an estimate of 100 million rows", page, err)
	}
}

package pg

import (
	"cmp"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// modelColumn describes a column to an evaluator of lists that shares no code with the target. All values are text.
type modelColumn struct {
	name, typ string
	// stored lists the values of rows, and literals further values for filters.
	stored, literals []string
	// unset is the value that NULL equals, and as which it sorts. It is never less or greater than a literal.
	unset   string
	compare func(a, b string) int
	// fold is set if the column allows prefixes, and normalizes both the prefix and the value.
	fold func(string) string
	// noZero is set if the empty literal stands for NULL.
	noZero bool
}

func comparing[T cmp.Ordered](key func(string) T) func(a, b string) int {
	return func(a, b string) int { return cmp.Compare(key(a), key(b)) }
}

func compareDecimals(a, b string) int {
	x, _ := new(big.Rat).SetString(a)
	y, _ := new(big.Rat).SetString(b)
	return x.Cmp(y)
}

// compareFloats puts NaN last, as PostgreSQL does.
func compareFloats(a, b string) int {
	x, _ := strconv.ParseFloat(a, 64)
	y, _ := strconv.ParseFloat(b, 64)
	return -cmp.Compare(-x, -y)
}

func nanoseconds(s string) int64 {
	for _, zone := range []string{"", "Z"} {
		if at, err := time.Parse(time.RFC3339Nano, s+zone); err == nil {
			return at.UnixNano()
		}
	}
	return math.MinInt64
}

func modelColumns() []modelColumn {
	same := func(s string) string { return s }
	texts := []string{"", "a", "a_b", "a%b", "axb", `a\`, "a*", "Ä", "B", "a b", `"`}
	const uuid = "00000000-0000-0000-0000-00000000000"
	return []modelColumn{
		{name: "region", typ: "integer key", stored: []string{"-1", "2", "10"}, literals: []string{"3"}, compare: compareDecimals},
		{name: "id", typ: "integer key", literals: []string{"0", "9", "10", "25"}, compare: compareDecimals},
		{name: "title", typ: "text null", stored: texts, compare: strings.Compare, fold: same},
		{name: "name", typ: "character varying(3) null", stored: texts, literals: []string{"a_bcd"}, compare: strings.Compare, fold: same},
		{
			name: "code", typ: "character(2) null", stored: []string{"", "a", "ab"}, literals: []string{"abc"},
			compare: strings.Compare, fold: same,
		},
		{
			name: "nick", typ: "public.citext null", stored: []string{"Ab", "aB", "C", "b", ""},
			compare: comparing(strings.ToLower), fold: strings.ToLower,
		},
		{
			name: "owner", typ: "uuid null", stored: []string{uuid + "1", uuid + "a"},
			literals: []string{"", uuid + "0"}, compare: strings.Compare, noZero: true,
		},
		{
			name: "mood", typ: "app.mood null", stored: []string{"low", "high"}, literals: []string{"", "mid"}, noZero: true,
			compare: comparing(func(s string) int { return slices.Index([]string{"low", "mid", "high"}, s) }),
		},
		{
			name: "due", typ: "date null", stored: []string{"2026-01-02", "2026-02-01", "2026-01-13", "-infinity"},
			literals: []string{""}, compare: strings.Compare, noZero: true,
		},
		{
			name: "alarm", typ: "time without time zone null", stored: []string{"09:00:00", "10:00:00.5"},
			literals: []string{""}, compare: strings.Compare, noZero: true,
		},
		{
			name: "at", typ: "timestamp(0) with time zone",
			stored:   []string{"2026-11-01T05:30:00Z", "2026-11-01T05:30:01Z", "2026-02-11T05:30:00Z"},
			literals: []string{"2026-11-01T05:30:00.5Z", "2026-11-01T07:30:00+02:00", "2026-11-01T05:30:00.0000001Z"},
			compare:  comparing(nanoseconds),
		},
		{
			name: "done", typ: "timestamp without time zone null",
			stored:   []string{"2026-11-01T05:59:59.9994", "2026-11-01T05:59:59.999401"},
			literals: []string{"", "2026-11-01T05:59:59.9994Z", "2026-11-01T05:59:59.9994009"}, compare: comparing(nanoseconds),
			noZero: true,
		},
		{
			name: "score", typ: "double precision null",
			stored: []string{"0.3", "0.30000000000000004", "NaN", "-Inf", "-0", "1e-300"}, literals: []string{"0"},
			unset: "0", compare: compareFloats,
		},
		{name: "ratio", typ: "real null", stored: []string{"0.33333334", "0.3333333", "Inf", "0"}, unset: "0", compare: compareFloats},
		{
			name: "amount", typ: "numeric(4,2) null", stored: []string{"0.00", "-1.25", "9.50", "10.00"},
			literals: []string{"0", "9.5", "9.501", "1e3"}, unset: "0", compare: compareDecimals,
		},
		{
			name: "pieces", typ: "smallint null", stored: []string{"0", "-3", "20"}, literals: []string{"100000", "+0"},
			unset: "0", compare: compareDecimals,
		},
		{name: "urgent", typ: "boolean null", stored: []string{"true", "false"}, unset: "false", compare: strings.Compare},
	}
}

// modelRow maps the names of columns to their values. It has no entry for NULL.
type modelRow map[string]string

func (r modelRow) key() string { return r["region"] + "/" + r["id"] }

func (c modelColumn) of(r modelRow) string {
	if v, ok := r[c.name]; ok {
		return v
	}
	return c.unset
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }

// truth is a value of SQL's three-valued logic.
type truth int

const (
	isFalse truth = iota - 1
	isUnknown
	isTrue
)

func truthOf(b bool) truth {
	if b {
		return isTrue
	}
	return isFalse
}

// randomFilter returns a filter, and a function that evaluates it.
func randomFilter(rng *rand.Rand, columns []modelColumn, rows []modelRow, depth int) (string, func(modelRow) truth) {
	if kind := rng.IntN(4); depth > 0 && kind < 3 {
		a, x := randomFilter(rng, columns, rows, depth-1)
		b, y := randomFilter(rng, columns, rows, depth-1)
		return []string{"NOT " + a, "(" + a + " AND " + b + ")", "(" + a + " OR " + b + ")"}[kind],
			func(r modelRow) truth { return []truth{-x(r), min(x(r), y(r)), max(x(r), y(r))}[kind] }
	}
	c := pick(rng, columns)
	literal := pick(rng, slices.Concat(c.stored, c.literals))
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "*", `\*`).Replace
	escaped := escape(literal)
	switch kind := rng.IntN(24); {
	case kind >= 20:
		var values, quoted []string
		for range rng.IntN(5) {
			value := pick(rng, slices.Concat(c.stored, c.literals))
			values, quoted = append(values, value), append(quoted, `"`+escape(value)+`"`)
		}
		return c.name + " IN (" + strings.Join(quoted, ", ") + ")", func(r modelRow) truth {
			return truthOf(slices.ContainsFunc(values, func(value string) bool { return c.compare(c.of(r), value) == 0 }))
		}
	case kind == 0:
		key := pick(rng, rows).key()
		return "key = " + key, func(r modelRow) truth { return truthOf(r.key() == key) }
	case kind == 1:
		tag := pick(rng, []string{"x", "y"})
		return "tags:" + tag, func(r modelRow) truth { return truthOf(strings.Contains(r["tags"], tag)) }
	case kind < 4 && strings.HasSuffix(c.typ, " null"):
		return c.name + ":*", func(r modelRow) truth { _, set := r[c.name]; return truthOf(set) }
	case kind < 10 && c.fold != nil:
		return c.name + ` = "` + escaped + `*"`, func(r modelRow) truth {
			return truthOf(strings.HasPrefix(c.fold(c.of(r)), c.fold(literal)))
		}
	}
	operator := pick(rng, []string{"=", "!=", "<", "<=", ">", ">="})
	if c.noZero && literal == "" {
		operator = pick(rng, []string{"=", "!="})
	}
	return fmt.Sprintf(`%s %s "%s"`, c.name, operator, escaped), func(r modelRow) truth {
		if _, set := r[c.name]; !set && operator != "=" && operator != "!=" {
			return isUnknown
		}
		order := c.compare(c.of(r), literal)
		return truthOf(map[string]bool{
			"=": order == 0, "!=": order != 0, "<": order < 0, "<=": order <= 0, ">": order > 0, ">=": order >= 0,
		}[operator])
	}
}

// randomOrder returns a sort order, and a function that evaluates it.
func randomOrder(rng *rand.Rand, columns []modelColumn) (string, func(a, b modelRow) int) {
	var terms []string
	var by []modelColumn
	var signs []int
	for _, i := range rng.Perm(len(columns))[:rng.IntN(4)] {
		c, sign := columns[i], 1-2*rng.IntN(2)
		terms, by, signs = append(terms, c.name+map[int]string{-1: " desc"}[sign]), append(by, c), append(signs, sign)
	}
	sign := 1
	if rng.IntN(5) == 0 {
		terms, sign = append(terms, "key desc"), -1
	}
	by, signs = append(by, columns[:2]...), append(signs, sign, sign)
	return strings.Join(terms, ", "), func(a, b modelRow) (order int) {
		for i, c := range by {
			order = cmp.Or(order, signs[i]*c.compare(c.of(a), c.of(b)))
		}
		return order
	}
}

// randomRows replaces the rows of the table task.
func randomRows(t *testing.T, rng *rand.Rand, target *Target, columns []modelColumn) (rows []modelRow) {
	t.Helper()
	var tuples []string
	for id := range 30 {
		r, values := modelRow{}, []string{}
		for _, c := range append(slices.Clip(columns), modelColumn{
			name: "tags", typ: "text[] null", stored: []string{"{}", "{x}", "{x,y}"},
		}) {
			switch {
			case c.name == "id":
				r[c.name] = strconv.Itoa(id)
			case strings.HasSuffix(c.typ, " null") && rng.IntN(4) == 0:
				values = append(values, "NULL")
				continue
			default:
				r[c.name] = pick(rng, c.stored)
			}
			values = append(values, "$v$"+r[c.name]+"$v$")
		}
		rows, tuples = append(rows, r), append(tuples, "("+strings.Join(values, ", ")+")")
	}
	if _, err := target.pool.Exec(t.Context(), "DELETE FROM task; INSERT INTO task VALUES "+strings.Join(tuples, ", ")); err != nil {
		t.Fatal(err)
	}
	return rows
}

func TestListsMatchEvaluator(t *testing.T) {
	columns := modelColumns()
	var mapped, defined []string
	for _, c := range columns {
		definition := c.name + " " + strings.TrimSuffix(strings.TrimSuffix(c.typ, " null"), " key")
		mapped, defined = append(mapped, c.name+" "+c.typ), append(defined, definition)
	}
	underHostileSettings(t, func(t *testing.T, fresh func(*testing.T) string) {
		target := withTables(t, fresh(t), "CREATE TYPE mood AS ENUM ('low', 'mid', 'high'); CREATE TABLE task ("+
			strings.Join(defined, ", ")+", tags text[], PRIMARY KEY (region, id))",
			existing(t, "task", append(mapped, "tags text[] null")...))
		for seed := range seeds(2, 5) {
			rng := rand.New(rand.NewPCG(seed, uint64(len(t.Name()))))
			rows := randomRows(t, rng, target, columns)
			for range 100 {
				filter, matches := randomFilter(rng, columns, rows, rng.IntN(3))
				order, compare := randomOrder(rng, columns)
				var want, got []string
				for _, r := range slices.SortedFunc(slices.Values(rows), compare) {
					if matches(r) == isTrue {
						want = append(want, r.key())
					}
				}
				in := pglist.Request{Concern: "task", Filter: filter, OrderBy: order, PageSize: 3 + rng.IntN(15)}
				for more := true; more && len(got) <= len(rows); more = in.PageToken != "" {
					page, err := target.List(t.Context(), in)
					if err != nil {
						t.Fatalf("seed %d, %s by %s: %v", seed, filter, order, err)
					}
					for _, i := range page.Instances {
						got = append(got, i.Key)
					}
					in.PageToken = page.Next
				}
				if !slices.Equal(got, want) {
					t.Fatalf("seed %d, %s by %s:\n got %v\nwant %v", seed, filter, order, got, want)
				}
			}
		}
	})
}

// A filter and its negation divide the instances, also if a field or the message around it is unset.
func TestFilterForSetFields(t *testing.T) {
	k := storagetest.NewKind()
	nested := part(k, "x", 0)
	nested.Set(nested.Descriptor().Fields().ByName("raw"), protoreflect.ValueOfBytes([]byte{1}))
	nested.Mutable(nested.Descriptor().Fields().ByName("parts")).List().Append(protoreflect.ValueOfMessage(part(k, "y", 1)))
	target := ready(t, []rkcyimpl.Mapping{k.Mapping("thing", "thing")})
	writeChanges(t, target, batch("thing", storagetest.Put(k.Thing("b", nil), 1),
		storagetest.Put(k.Thing("c", map[string]any{"part": part(k, "", 0)}), 1),
		storagetest.Put(k.Thing("a", map[string]any{"user": "u", "flag": true, "huge": uint64(1), "raw": []byte{0}, "part": nested}), 1)))
	for _, field := range []string{"user", "flag", "huge", "raw", "part.name", "part.raw", "part.parts"} {
		for filter, want := range map[string]string{field + ":*": "a", "NOT " + field + ":*": "bc"} {
			if got := strings.Join(keys(t, target, pglist.Request{Concern: "thing", Filter: filter}), ""); got != want {
				t.Errorf("%s: %q, want %q", filter, got, want)
			}
		}
	}
	if _, err := target.List(t.Context(), pglist.Request{Concern: "thing", Filter: "words:a*"}); err == nil {
		t.Error("a list was searched for a prefix")
	}
}

// JSON omits a zero, but that is not the same as a message that is unset.
func TestFieldOfUnsetMessageMeetsNoInequality(t *testing.T) {
	k := storagetest.NewKind()
	target := ready(t, []rkcyimpl.Mapping{k.Mapping("thing", "thing")})
	writeChanges(t, target, batch("thing", storagetest.Put(k.Thing("unset", nil), 1),
		storagetest.Put(k.Thing("empty", map[string]any{"part": part(k, "", 0)}), 1),
		storagetest.Put(k.Thing("named", map[string]any{"part": part(k, "x", 0)}), 1)))
	for filter, want := range map[string]string{
		`part.name < "m"`: "empty", `NOT part.name > "m"`: "empty", `part.name >= ""`: "empty named", `part.name = ""`: "empty unset",
	} {
		in := pglist.Request{Concern: "thing", Filter: filter}
		live, err := wantSameInMemory(t, target, in)
		if got := keys(t, target, in); err != nil || strings.Join(got, " ") != want || !slices.Equal(got, live) {
			t.Errorf("%s: %q, and %q in a live list, %v; want %q", filter, got, live, err, want)
		}
	}
}

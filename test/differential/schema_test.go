package differential

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// columnType is a type with a few values, so that random rows often collide.
type columnType struct {
	name string
	// values are in PostgreSQL's output format, or are invalid.
	values []string
	// aliases are other spellings of some values.
	aliases []string
	// conditions are predicates on a column, which @ stands for.
	conditions []string
}

var (
	integer = columnType{"integer", []string{"0", "1", "2", "3", "-1", "2147483647"}, nil,
		[]string{"@ >= 0", "@ IN (1, 2, 3)", "@ + 1 <> 3", "@ BETWEEN -1 AND 2", "@ % 2 = 0"}}
	text = columnType{"text", []string{"a", "A", "b", "a ", "a/b", "%", "ä'\\", ""}, nil,
		[]string{"@ <> 'a'", "length(@) < 3", "@ ~ '^[a-z]+$'", "btrim(@) <> 'a'"}}

	// keyTypes lists the types that keys use. Import must refuse the last three.
	keyTypes = []columnType{
		integer, integer, integer, text, text,
		{"bigint", []string{"0", "1", "-7", "9223372036854775807"}, nil, []string{"@ * 2 <> 2"}},
		{"varchar(2)", []string{"a", "A", "ää", "abc", "b"}, nil, []string{"@ IN ('a', 'ää', 'b')"}},
		{"character(2)", []string{"a", "A", "ab", "abc"}, []string{"a "}, []string{"@ <> 'a '"}},
		{"numeric(3,1)", []string{"1.5", "0.0", "-2.0", "99.9", "100.0", "-0.5"}, []string{"1.50", "-0.0", "-2"},
			[]string{"@ < 2", "@ * 2 <> 3"}},
		{"uuid", []string{
			"018f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83", "118f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83",
			"218f6b1e-3c5a-7d2e-9b40-5f1c2a7e6d83", "x",
		}, []string{"018F6B1E-3C5A-7D2E-9B40-5F1C2A7E6D83"}, nil},
		{"date", []string{"2026-01-01", "2024-02-29", "2026-02-29", "0000-01-01", "infinity"}, nil, []string{"@ > '2025-01-01'"}},
		{"time", []string{"00:00:00", "12:30:00.5", "23:59:59", "infinity"}, []string{"12:30:00.50"}, nil},
		{"timestamptz", []string{"2026-01-01T00:00:00Z", "2026-01-01T00:00:00.5Z", "1969-12-31T23:59:59Z"},
			[]string{"2026-01-01T02:00:00+02:00"}, nil},
		{"public.mood", []string{"low", "mid", "high", "none"}, nil, []string{"@ <> 'mid'"}},
		{"numeric", []string{"1.5", "1.50", "0", "0.00", "10", "1"}, nil, []string{"@ <> 1.5"}},
		{"public.citext", []string{"anna", "ANNA", "bert", "Bert"}, nil, []string{"@::text <> 'anna'"}},
		{"text COLLATE public.anycase", []string{"anna", "ANNA", "bert"}, nil, []string{"@ <> 'anna'"}},
	}
	columnTypes = slices.Concat(keyTypes, []columnType{
		{"smallint", []string{"0", "1", "32767", "32768"}, nil, []string{"@ + @ >= 0"}},
		{"boolean", []string{"true", "false"}, nil, []string{"@", "@ IS NOT TRUE"}},
		{"double precision", []string{"0", "-0", "0.1", "NaN", "Infinity"}, nil, []string{"@ > 0", "@ <> 0.1"}},
		{"real", []string{"0", "-0", "0.1", "NaN"}, nil, []string{"@ <= 0.1"}},
		{"bytea", []string{"", "a", "b"}, nil, nil},
		{"jsonb", []string{`{"a": 1}`, `{"a":1.0}`, "null", "{"}, nil, nil},
		{"integer[]", []string{"{}", "{1,NULL}", "{x}"}, nil, nil},
	})
)

type tableColumn struct {
	name string
	columnType
	key, notNull bool
}

// table lists the columns that operations set, with the key first.
type table struct {
	name    string
	columns []tableColumn
}

// schema is a group of tables. A table refers only to itself and to earlier ones.
type schema struct {
	tables []*table
	// ddl creates the tables. Statements that PostgreSQL rejects are skipped.
	ddl []string
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func (t *table) key() (columns []tableColumn) {
	return slices.DeleteFunc(slices.Clone(t.columns), func(c tableColumn) bool { return !c.key })
}

func names(columns []tableColumn) string {
	var out []string
	for _, c := range columns {
		out = append(out, c.name)
	}
	return strings.Join(out, ", ")
}

// add adds a column, and returns it.
func (t *table) add(typ columnType, key, notNull bool) tableColumn {
	t.columns = append(t.columns, tableColumn{fmt.Sprint("c", len(t.columns)), typ, key, key || notNull})
	return t.columns[len(t.columns)-1]
}

// create returns the CREATE TABLE statement. The platform has no field for the column "extra".
func (t *table) create() string {
	var b strings.Builder
	for _, c := range t.columns {
		fmt.Fprintf(&b, "%s %s", c.name, c.columnType.name)
		if c.notNull {
			b.WriteString(" NOT NULL")
		}
		b.WriteString(", ")
	}
	return fmt.Sprintf("CREATE TABLE %s (%sextra interval DEFAULT '1 day', PRIMARY KEY (%s))", t.name, b.String(), names(t.key()))
}

func (t *table) condition(r *rand.Rand) string {
	c := pick(r, t.columns...)
	one := strings.ReplaceAll(pick(r, append([]string{"@ IS NOT NULL"}, c.conditions...)...), "@", c.name)
	if r.IntN(3) == 0 {
		return fmt.Sprintf("(%s %s (%s))", one, pick(r, "AND", "OR", "OR NOT"), t.condition(r))
	}
	return one
}

// randomSchema returns up to three tables whose names begin with prefix.
func randomSchema(r *rand.Rand, prefix string) *schema {
	s := &schema{}
	for i := range 1 + r.IntN(3) {
		t := &table{name: fmt.Sprintf("%s_%c", prefix, 'a'+i)}
		s.tables = append(s.tables, t)
		for range pick(r, 1, 1, 2) {
			t.add(pick(r, keyTypes[:len(keyTypes)-pick(r, 0, 3, 3, 3, 3)]...), true, true)
		}
		for range 1 + r.IntN(3) {
			t.add(pick(r, columnTypes...), false, r.IntN(2) == 0)
		}
		var later []string
		if parent := pick(r, s.tables...); parent != t || r.IntN(4) == 0 {
			var columns []tableColumn
			for _, c := range parent.key() {
				columns = append(columns, t.add(c.columnType, false, false))
			}
			later = append(later, fmt.Sprintf("ALTER TABLE %s ADD FOREIGN KEY (%s) REFERENCES %s %s", t.name, names(columns), parent.name,
				pick(r, "", "", "MATCH FULL", "MATCH FULL", "DEFERRABLE", "ON UPDATE CASCADE", "ON DELETE RESTRICT", "ON DELETE CASCADE")))
		}
		parts := s.addTable(r, t)
		s.ddl = append(s.ddl, later...)
		for range 1 + r.IntN(3) {
			s.ddl = append(s.ddl, t.feature(r, pick(r, parts...)))
		}
	}
	return s
}

// addTable adds the statements that create t, and returns the names of t and its partitions.
func (s *schema) addTable(r *rand.Rand, t *table) []string {
	if r.IntN(4) > 0 {
		s.ddl = append(s.ddl, t.create())
		return []string{t.name}
	}
	s.ddl = append(s.ddl, t.create()+" PARTITION BY LIST (c0)",
		fmt.Sprintf("CREATE TABLE %[1]s_1 PARTITION OF %[1]s FOR VALUES IN (%[2]s, %[3]s)",
			t.name, literal(t.columns[0].values[0]), literal(t.columns[0].values[1])))
	if r.IntN(6) > 0 {
		s.ddl = append(s.ddl, fmt.Sprintf("CREATE TABLE %[1]s_2 PARTITION OF %[1]s DEFAULT", t.name))
	}
	return []string{t.name, t.name + "_1", t.name + "_2"}
}

// feature returns a statement that adds a random feature to t or to the named partition.
func (t *table) feature(r *rand.Rand, part string) string {
	one, other := pick(r, t.columns[len(t.key()):]...).name, pick(r, t.columns...).name
	statement := pick(r,
		"ALTER TABLE PART ADD CHECK ("+t.condition(r)+")",
		"ALTER TABLE PART ADD CHECK ("+t.condition(r)+") NOT VALID",
		"ALTER TABLE PART ADD UNIQUE (ONE)",
		"ALTER TABLE PART ADD UNIQUE (ONE) DEFERRABLE",
		"ALTER TABLE PART ADD UNIQUE NULLS NOT DISTINCT (ONE, "+other+")",
		"CREATE UNIQUE INDEX ON PART (ONE) NULLS NOT DISTINCT",
		"CREATE UNIQUE INDEX ON PART (ONE) WHERE "+t.condition(r),
		"CREATE INDEX ON PART (ONE) WHERE "+t.condition(r),
		"ALTER TABLE WHOLE ADD number "+pick(r, "serial", "bigint GENERATED ALWAYS AS IDENTITY",
			"integer GENERATED BY DEFAULT AS IDENTITY"),
		"ALTER TABLE WHOLE ADD derived "+pick(r, "integer GENERATED ALWAYS AS (ONE + 1) STORED",
			"boolean NOT NULL GENERATED ALWAYS AS ("+t.condition(r)+") STORED"),
	)
	if r.IntN(15) == 0 { // import is expected to refuse these
		statement = pick(r,
			"ALTER TABLE PART ADD EXCLUDE (ONE WITH =)",
			"CREATE UNIQUE INDEX ON PART (lower(ONE))",
			"CREATE UNIQUE INDEX ON PART (ONE COLLATE public.anycase)",
			"CREATE INDEX ON PART ((ONE::integer + 1))",
			"CREATE TRIGGER skip BEFORE UPDATE ON PART FOR EACH ROW EXECUTE FUNCTION public.undo()",
			"CREATE RULE keep AS ON DELETE TO WHOLE DO INSTEAD NOTHING",
			"ALTER TABLE WHOLE ADD wrapped public.needed",
		)
	}
	return strings.NewReplacer("PART", part, "WHOLE", t.name, "ONE", one).Replace(statement)
}

func literal(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

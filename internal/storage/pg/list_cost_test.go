package pg

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// analyzed is a node in the JSON output of EXPLAIN (ANALYZE, BUFFERS).
type analyzed struct {
	Table    string     `json:"Relation Name"`
	Rows     float64    `json:"Actual Rows"`
	Filtered float64    `json:"Rows Removed by Filter"`
	Hit      int        `json:"Shared Hit Blocks"`
	Read     int        `json:"Shared Read Blocks"`
	Plans    []analyzed `json:"Plans"`
}

// entries returns the number of rows that the scans of a plan have fetched.
func (n analyzed) entries() (sum int) {
	if n.Table != "" {
		return int(n.Rows + n.Filtered)
	}
	for _, p := range n.Plans {
		sum += p.entries()
	}
	return sum
}

// costliestPage goes through a list, and returns the most entries and blocks that a page of 50 reads on the way.
func costliestPage(t *testing.T, target *Target, in pglist.Request) (entries, blocks int) {
	t.Helper()
	for {
		in.PageSize = 983 // the pages end at various distances from the end of a tie
		in.PageToken = must[*pglist.Page](t)(target.List(t.Context(), in)).Next
		if in.PageToken == "" {
			return entries, blocks
		}
		in.PageSize = 50
		q := must[*pglist.Query](t)(pglist.Compile(target.Own.Tables[in.Concern], in))
		var raw []byte
		var explained [1]struct{ Plan analyzed }
		if err := target.pool.QueryRow(t.Context(), "EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) "+q.SQL, q.Args...).Scan(&raw); err != nil {
			t.Fatal(err)
		}
		if err := json.Unmarshal(raw, &explained); err != nil {
			t.Fatal(err)
		}
		plan := explained[0].Plan
		entries, blocks = max(entries, plan.entries()), max(blocks, plan.Hit+plan.Read)
	}
}

// Nearly all rows tie, and those that do not have the highest keys, so neither the start of a tie nor the primary key is
// near a late page. The entries that an index skips by itself show only as blocks, so its pages are left almost empty.
func TestLatePageReadsOnePageOfItsIndex(t *testing.T) {
	rows := 300_000
	if testing.Short() {
		rows = 20_000
	}
	columns := []string{
		"id text key", "score integer", "level integer", "realm text", "best integer null", "guild text null", "new boolean",
		"banned timestamp with time zone null",
	}
	player := existing(t, "player", columns...)
	player.Indexes = []string{`(COALESCE(guild, '')) COLLATE "C", score DESC, id COLLATE "C"`}
	target := withTables(t, devpostgres.Test(t).NewDatabase(t), fmt.Sprintf(`
CREATE TABLE player (id text COLLATE "C" PRIMARY KEY, score integer NOT NULL, level integer NOT NULL,
    realm text COLLATE "C" NOT NULL, best integer, guild text COLLATE "C", new boolean NOT NULL, banned timestamptz);
INSERT INTO player SELECT lpad(i::text, 6, '0'), greatest(0, i - %[1]d * 99 / 100), i %% 2, 'r' || i %% 3,
    nullif(greatest(0, i - %[1]d * 99 / 100), 0), 'g' || nullif(i %% 3, 0), i > 9850,
    CASE WHEN i > %[1]d * 9 / 10 THEN to_timestamp(i) END FROM generate_series(1, %[1]d) AS i;
CREATE TABLE member (realm text COLLATE "C", id text COLLATE "C", score integer NOT NULL,
    PRIMARY KEY (realm, id) WITH (fillfactor = 10));
INSERT INTO member SELECT realm, id, score FROM player`, rows),
		player, existing(t, "member", "realm text key", "id text key", "score integer"))
	for _, c := range []struct {
		table, list, filter, order string
		// ranges is the number of index ranges from which a page may have to be sorted.
		ranges int
	}{
		{"player", "score desc", "", "score desc", 1},
		{"player", "score", "", "score", 1},
		{"player", "score", "score >= 0", "score", 1},
		{"player", "score", "score = 0", "score", 1},
		{"player", "new", "", "new", 1}, // a page begins just before the end of the first tie
		{"player", "best desc", "", "best desc", 1},
		{"player", "banned", "", "banned", 1},
		{"player", "banned desc", "", "banned desc", 1},
		{"player", "banned desc", `banned < "2026-01-01T00:00:00Z"`, "banned desc", 1},
		{"player", "realm, banned desc", "realm = r1", "banned desc", 1},
		{"player", "realm, score desc", "realm = r1", "score desc", 1},
		{"player", "realm, score desc", "realm = r1", "realm, score desc", 1},
		{"player", "guild, score desc", "guild = g1", "score desc", 1},
		{"player", "score desc, level", "", "score desc, level", 2},
		{"player", "score desc, level, realm desc", "", "score desc, level, realm desc", 3},
		{"member", "", "realm = r1", "", 1},
		{"member", "realm, score desc", "realm = r1", "score desc", 1},
	} {
		script := "DROP INDEX IF EXISTS list;"
		if c.list != "" {
			declared := must[*pglist.Query](t)(pglist.Compile(target.Own.Tables[c.table], pglist.Request{OrderBy: c.list}))
			script += fmt.Sprintf("CREATE INDEX list ON %s (%s) WITH (fillfactor = 10);", c.table, pgtype.Index(declared.Orders))
		}
		execute(t, target.cfg.DSN, script+"ANALYZE "+c.table)
		target.Scans = pglist.Scans{}
		entries, blocks := costliestPage(t, target, pglist.Request{Concern: c.table, Filter: c.filter, OrderBy: c.order})
		t.Logf("%+v: %d entries, %d blocks", c, entries, blocks)
		if want := 51*c.ranges + 1; entries < 51 || entries > want || blocks > want {
			t.Errorf("%+v: a page reads %d entries and %d blocks, want at most %d", c, entries, blocks, want)
		}
	}
}

func TestListOptionOnTimeServesPlainSQL(t *testing.T) {
	m := nested.TreeMapping()
	order := must[[]pgtype.Order](t)(pgtype.OrderOf(m.New().ProtoReflect().Descriptor(), "planted", nil))
	target, _ := plantTrees(t, 5000, 4)
	execute(t, target.cfg.DSN, pgtype.CreateIndex("tree", pgtype.Index(order)))
	const sql = "SELECT id FROM tree WHERE planted BETWEEN $1 AND $2"
	end := time.Now().AddDate(0, 0, -200)
	if plan, err := pglist.Explain(t.Context(), target.pool, sql, []any{end.AddDate(0, 0, -7), end}); err != nil || !plan.Searches() {
		t.Errorf("the plan is %+v, want a search of the index: %v", plan, err)
	}
}

// PostgreSQL keeps about 35 bytes for each byte of a prepared statement, and a client can make it keep hundreds of those.
func TestOrderDoesNotMultiplyLongestStatement(t *testing.T) {
	columns, order := []string{"id text key"}, strings.Split("abcdefghijklmno", "")
	for _, name := range order {
		columns = append(columns, name+" text null")
	}
	wide := pgtable.New(existing(t, "wide", columns...))
	filter := func(comparisons int) string { return strings.Repeat("a=1 OR ", comparisons-1) + "a=1" }
	longest := must[*pglist.Query](t)(pglist.Compile(wide, pglist.Request{Filter: filter(1170)})).SQL
	for _, comparisons := range []int{75, 1170} {
		in := pglist.Request{Filter: filter(comparisons), OrderBy: strings.Join(order, ",")}
		first, err := pglist.Compile(wide, in)
		if comparisons > 75 && txn.CodeOf(err) == errcode.InvalidArgument {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		in.PageToken = must[string](t)(first.Token(slices.Repeat([]any{"1"}, len(first.Orders))))
		if n := len(must[*pglist.Query](t)(pglist.Compile(wide, in)).SQL); n > 2*len(longest) {
			t.Errorf("with %d comparisons, the second page has %d bytes of SQL; without an order, it has %d", comparisons, n, len(longest))
		}
	}
}

package pglist

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const (
	// LargeTable is the row count at or above which a full scan is flagged.
	LargeTable = 100_000
	// planLife is the time for which query plans and table sizes are cached.
	planLife = time.Minute
	// plansMax limits the number of cached plans.
	plansMax = 10_000

	readSize = `SELECT reltuples::float8, relpages::float8 FROM pg_class WHERE oid = to_regclass($1)`
)

// Scans detects list queries that read most of a large table. The zero value is ready to use.
type Scans struct {
	mu    sync.Mutex
	sizes map[string]tableSize
	// plans has the times until which queries are known to need no index. A refusal is not cached: it can depend on the
	// values, and one client's would then be refused to all.
	plans map[planKey]time.Time
}

type tableSize struct {
	rows, pages float64
	until       time.Time
}

// planKey identifies the queries that are assumed to have the same plan.
type planKey struct {
	// sql is a hash, because a client controls the length.
	sql [sha256.Size]byte
	// listed is the binary logarithm of the number of values after IN, which the SQL does not show.
	listed int
}

// missing returns the statement that creates the index that a list needs, or "" if it needs none.
func (s *Scans) missing(ctx context.Context, db pgtable.Querier, q *Query) (string, error) {
	name, now := pgtable.NameOf(q.Mapping), time.Now()
	key := planKey{sha256.Sum256([]byte(q.SQL)), bits.Len(q.filter.listed)}
	s.mu.Lock()
	size, goodUntil := s.sizes[name], s.plans[key]
	s.mu.Unlock()
	if size.until.Before(now) {
		rows, err := db.Query(ctx, readSize, name)
		if err != nil {
			return "", err
		}
		for rows.Next() {
			if err := rows.Scan(&size.rows, &size.pages); err != nil {
				return "", err
			}
		}
		if err := rows.Err(); err != nil {
			return "", err
		}
		size.until = now.Add(planLife)
		s.mu.Lock()
		if s.sizes == nil {
			s.sizes, s.plans = map[string]tableSize{}, map[planKey]time.Time{}
		}
		s.sizes[name] = size
		s.mu.Unlock()
	}
	if size.rows < LargeTable || goodUntil.After(now) {
		return "", nil
	}
	top, err := Explain(ctx, db, q.SQL, q.Args)
	if err != nil {
		return "", err
	}
	// With PostgreSQL's default settings, reading the table costs 1 per page and 0.01 per row. A plan is expensive
	// if it costs more than half of that.
	if top.scans(size.rows, top.Cost > (size.pages+size.rows/100)/2 || q.filter.guesses()) {
		return q.index(), nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.plans) > plansMax {
		clear(s.plans)
	}
	s.plans[key] = now.Add(planLife)
	return "", nil
}

// countRows returns the size of a table. It reads at most LargeTable rows, and none of a table that is known to be large.
func countRows(ctx context.Context, db pgtable.Querier, table string) (Size, error) {
	// Unlike reltuples, the planner's estimate allows for growth since the last ANALYZE, and for partitions.
	plan, err := Explain(ctx, db, "SELECT FROM "+table, nil)
	if err != nil || plan.Rows >= LargeTable {
		return Size{Rows: int64(plan.Rows), Estimated: true}, err
	}
	var rows int64
	err = db.QueryRow(ctx, fmt.Sprintf("SELECT count(*) FROM (SELECT FROM %s LIMIT %d) AS first", table, LargeTable)).Scan(&rows)
	return Size{Rows: rows, Estimated: rows == LargeTable}, err
}

// planNode is a node in the JSON output of EXPLAIN.
type planNode struct {
	Type  string     `json:"Node Type"`
	Cond  string     `json:"Index Cond"`
	Cost  float64    `json:"Total Cost"`
	Rows  float64    `json:"Plan Rows"`
	Plans []planNode `json:"Plans"`
}

// Explain returns the plan of a query.
func Explain(ctx context.Context, db pgtable.Querier, sql string, args []any) (planNode, error) {
	var raw []byte
	if err := db.QueryRow(ctx, "EXPLAIN (FORMAT JSON) "+sql, args...).Scan(&raw); err != nil {
		return planNode{}, err
	}
	var explained [1]struct{ Plan planNode }
	if err := json.Unmarshal(raw, &explained); err != nil {
		return planNode{}, fmt.Errorf("plan: %w", err)
	}
	return explained[0].Plan, nil
}

// scans reports whether a plan contains a full scan of a table that has the given number of rows. An index scan without
// a condition counts as a full scan only if the plan is expensive, that is, if the page's LIMIT is not expected to end
// the scan early. A bitmap scan counts if it returns a tenth of the rows, because it then reads almost every page.
// Whether such a query gets a bitmap scan or a sequential one depends on the version of PostgreSQL.
func (n planNode) scans(rows float64, expensive bool) bool {
	switch {
	case n.Type == "Seq Scan":
		return true
	case n.Type == "Bitmap Heap Scan" && n.Rows >= rows/10:
		return true
	case strings.HasPrefix(n.Type, "Index") && n.Cond == "" && expensive:
		return true
	}
	return slices.ContainsFunc(n.Plans, func(p planNode) bool { return p.scans(rows, expensive) })
}

// guesses reports whether the filter compares a nested or repeated field. PostgreSQL has no
// statistics for these, so its cost estimate is unreliable.
func (f *filter) guesses() bool {
	return slices.ContainsFunc(slices.Concat(f.equal, f.others), func(at field) bool { return !at.Whole() || at.Field.IsList() })
}

// index returns the CREATE INDEX statements for the list: one for each owner field that can select a row, or else
// usually a single one.
func (q *Query) index() string {
	equal := slices.Concat(q.filter.equal, q.filter.among)
	var statements []string
	for _, owner := range q.scope.owners {
		statements = append(statements, q.indexOn(append([]field{owner}, equal...)))
	}
	if len(statements) == 0 {
		statements = append(statements, q.indexOn(equal))
	}
	// Rows that match one of several values or owner fields must be sorted. If they are much of the table, only an index
	// that leaves those fields out ends the scan early.
	hasAlternatives := len(q.filter.among) > 0 || len(q.scope.owners) > 1
	if ordered := len(q.Orders) > len(q.Mapping.KeyColumns()); ordered && hasAlternatives {
		statements = append(statements, q.indexOn(q.filter.equal))
	}
	return strings.Join(statements, " ")
}

// indexOn returns a CREATE INDEX statement. The index starts with the given fields, which are compared for
// equality, followed by the sort order or else the first other compared field.
func (q *Query) indexOn(equal []field) string {
	var parts []string
	has := map[string]bool{}
	add := func(sql, suffix string) {
		if !has[sql] {
			has[sql], parts = true, append(parts, pgtype.Indexed(sql)+suffix)
		}
	}
	for _, f := range equal {
		add(f.indexed(true), pgtype.Collation(f.Type))
	}
	keys := len(q.Mapping.KeyColumns())
	if ordered := len(q.Orders) > keys; !ordered && len(q.filter.others) > 0 {
		f := q.filter.others[0]
		switch {
		case f.Field.IsList():
			return fmt.Sprintf("CREATE INDEX ON %s USING gin (%s jsonb_path_ops);", pgtable.NameOf(q.Mapping), pgtype.Indexed(f.Bare))
		case strings.HasSuffix(f.Type, "[]"):
			return fmt.Sprintf("CREATE INDEX ON %s USING gin (%s);", pgtable.NameOf(q.Mapping), f.Bare)
		default:
			add(f.SQL, pgtype.Collation(f.Type))
		}
	} else {
		for _, o := range q.Orders {
			add(o.SQL, pgtype.Collation(o.Type)+o.Direction())
		}
	}
	return strings.TrimSpace(pgtype.CreateIndex(pgtable.NameOf(q.Mapping), strings.Join(parts, ", ")))
}

// errScan returns the error for a list that would read most of a large table.
func errScan(concern, index string) error {
	return txn.Errorf(errcode.FailedPrecondition, "this list would read most of a large table; it needs an index: %s", index).
		With(errdetail.Concern, concern).With("missing_sql_index", index)
}

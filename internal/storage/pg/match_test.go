package pg

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// plantTrees inserts trees with keys of the given length. Of every 10, one has no time, one is new, and 8 are old.
func plantTrees(t *testing.T, n, keyBytes int) (target *Target, old pgtype.Condition) {
	target = ready(t, []rkcyimpl.Mapping{nested.TreeMapping()})
	execute(t, target.cfg.DSN, fmt.Sprintf(`%s;
INSERT INTO tree (id, planted, leaves, labels, by_number, by_bool, rkcy_version, rkcy_time)
SELECT lpad(i::text, %d, '0'), CASE i %% 10 WHEN 0 THEN NULL WHEN 1 THEN now() ELSE now() - (100 + i) * interval '1 day' END,
'[]', '{}', '{}', '{}', 1, now() FROM generate_series(1, %d) i; ANALYZE tree`, passGuard, keyBytes, n))
	old, err := pgtype.ParseFilterAt((&nested.Tree{}).ProtoReflect().Descriptor(), "planted < now-90d", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return target, old
}

// Most rows match, so the planner would rather read the table.
func TestExtentUsesAnIndexThatServesTheFilter(t *testing.T) {
	target, old := plantTrees(t, 1000, 4)
	for columns, want := range map[string]pgtype.Extent{
		"pear":                    {Count: 1000, Last: "1000"},
		"planted":                 {Indexed: true, Count: 800, Last: "1000"}, // sql_index
		"planted NULLS FIRST, id": {Indexed: true, Count: 800, Last: "1000"}, // list
	} {
		execute(t, target.cfg.DSN, "DROP INDEX IF EXISTS x; CREATE INDEX x ON tree ("+columns+")")
		if got, err := target.Extent(t.Context(), nested.TreeConcern, old); err != nil || got != want {
			t.Errorf("with an index on %s, the extent is %+v, want %+v: %v", columns, got, want, err)
		}
	}
}

// 800 of 1,000 rows match. The limit is the geometric mean of MinMatchLimit and the number of rows.
func TestExtentCoversTheTableAboveTheMatchLimit(t *testing.T) {
	target, old := plantTrees(t, 1000, 4)
	execute(t, target.cfg.DSN, "CREATE INDEX ON tree (planted)")
	for limit, want := range map[float64]pgtype.Extent{
		600: {Count: 1000, Last: "1000"},
		700: {Indexed: true, Count: 800, Last: "1000"},
	} {
		target.MinMatchLimit = limit
		if got, err := target.Extent(t.Context(), nested.TreeConcern, old); err != nil || got != want {
			t.Errorf("with a limit of at least %v, the extent is %+v, want %+v: %v", limit, got, want, err)
		}
	}
}

func TestMatchesPagesInKeyOrderWhileTheIndexedColumnChanges(t *testing.T) {
	const n, keyBytes = 11_000, 2000
	target, old := plantTrees(t, n, keyBytes)
	execute(t, target.cfg.DSN, "CREATE INDEX ON tree (planted)")
	last := fmt.Sprintf("%0*d", keyBytes, n)
	first, more, err := target.Matches(t.Context(), nested.TreeConcern, old, "", last)
	if err != nil || !more {
		t.Fatalf("the first page has %d keys, and is the last: %v", len(first), err)
	}
	execute(t, target.cfg.DSN, passGuard+`; UPDATE tree SET planted = timestamptz '1900-01-01' + (now() - planted)
WHERE planted < now() - interval '90 days'`)
	rest, more, err := target.Matches(t.Context(), nested.TreeConcern, old, first[len(first)-1], last)
	all := slices.Concat(first, rest)
	if err != nil || more || len(all) != n*8/10 || !slices.IsSorted(all) || len(slices.Compact(all)) != n*8/10 {
		t.Errorf("the pages have %d and %d keys, want %d distinct ones in order: %v", len(first), len(rest), n*8/10, err)
	}
}

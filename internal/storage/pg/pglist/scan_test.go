package pglist

import "testing"

// TestListNeedsIndex gets such plans only from some versions of PostgreSQL.
func TestLargeBitmapScanIsAFullScan(t *testing.T) {
	for rows, want := range map[float64]bool{100: false, 9_000: false, 14_719: true, 25_007: true} {
		bitmap := planNode{Type: "Bitmap Heap Scan", Rows: rows, Plans: []planNode{{Type: "Bitmap Index Scan", Cond: "a = ANY (…)"}}}
		plan := planNode{Type: "Limit", Rows: 11, Plans: []planNode{{Type: "Sort", Rows: rows, Plans: []planNode{bitmap}}}}
		if got := plan.scans(LargeTable, true); got != want {
			t.Errorf("a bitmap scan of %v rows is a full scan: %t", rows, got)
		}
	}
}

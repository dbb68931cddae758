package bulkload

import (
	"slices"
	"testing"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The audit log keeps these texts, so every later version must read them. Never change them here.
func TestStoredAuditEntryIsUnderstood(t *testing.T) {
	file := &File{concern: "person", rows: []row{{key: "a"}, {key: "b"}, {key: "c"}, {key: "d"}}}
	h := file.historyIn([]*rkcyv1.Operation{{
		Action:  "load instances",
		Subject: "person: 4 rows with the keys #ad9338b32cda24c1",
		Outcome: "1 created, 0 skipped, 0 failed; rows left: 3-4; rows in doubt: 2-2; then unknown; see transaction 1",
	}})
	if want := []fate{stored, unsure, left, left}; !h.repeated || !slices.Equal(h.fates, want) {
		t.Errorf("got %+v for %s, want the fates %v", h, file.Subject(), want)
	}
}

package admin

import (
	"strings"
	"testing"

	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestFollowReportsLateEntriesOnceAndMarksGaps(t *testing.T) {
	var previous map[ending]bool
	for _, round := range []struct{ page, next, want string }{
		{"c a", "", "a c"},
		{"c a", "", ""},
		{"d c b", "more", "…b d"}, // b is late, and other late entries may be on the next page
		{"e d c", "more", "e"},
		{"z y x", "more", "…x y z"},
	} {
		page := &adminv1.SearchTransactionsResponse{NextPageToken: round.next}
		for id := range strings.FieldsSeq(round.page) {
			page.Transactions = append(page.Transactions, &adminv1.Activity{TxnId: id})
		}
		var fresh []*adminv1.Activity
		fresh, previous = unseen(page, previous)
		var got []string
		for _, a := range fresh {
			got = append(got, choose(a.GetAfterGap(), "…", "")+a.GetTxnId())
		}
		if strings.Join(got, " ") != round.want {
			t.Errorf("the page %q gives %q, want %q", round.page, got, round.want)
		}
	}
}

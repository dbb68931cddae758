package timers

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The query of a listing returns the row of a call, while something else happens to its name.
func TestListingHasExactlyTheCurrentCall(t *testing.T) {
	holder := func() *Timer {
		return NewHolder(&rkcyv1.Transaction{
			Id: make([]byte, 16), NotBeforeMs: 1000, Scheduled: &rkcyv1.Scheduled{Key: "k", Name: "n", EndsWithInstance: true},
		}, 1)
	}
	nothing := func(*Queue) {}
	// The previous owner has evicted the call, because it knew that the database had it. The new one learns that later.
	inherit := func(q *Queue) { q.MarkUnflushed("k", "n", 1); q.Inherit(1) }
	cancel := func(q *Queue) { q.Replace("k", "n", nil, 1) }
	flush := func(q *Queue) { q.Flushed(1) }
	for name, c := range map[string]struct {
		before, during, after func(*Queue)
		want                  int
	}{
		"stored":                {nothing, nothing, nothing, 1},
		"inherited":             {inherit, nothing, nothing, 1},
		"inherited and flushed": {inherit, flush, nothing, 1},
		"cancelled before":      {cancel, nothing, nothing, 0},
		"cancelled and flushed": {cancel, flush, nothing, 0},
		"cancelled afterwards":  {nothing, nothing, cancel, 0},
		"loaded afterwards":     {nothing, nothing, func(q *Queue) { q.Load(holder()) }, 1},
		"evicted afterwards": {
			func(q *Queue) { q.Replace("k", "n", holder(), 1) }, flush, func(q *Queue) { q.Evict(Retention{}) }, 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueue()
			c.before(q)
			q.BeginListing("k", 0)
			c.during(q)
			q.CompleteListing("k", []txnstate.NamedCall{{Name: "n", Txn: holder().Visit.GetTxn()}}, nil)
			c.after(q)
			if got := q.NamedCalls("k"); len(got) != c.want || len(got) > 0 && got[0].Txn == nil {
				t.Errorf("got %v, want %d calls", got, c.want)
			}
		})
	}
}

package txnlog_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The tests of package push cover the events of steps and their positions.
func TestProgressReportsOnlyResponsesThatChangeTheOutcome(t *testing.T) {
	id := txn.NewID()
	first := &txnlog.Entry{ID: id, Visit: firstVisit(id)}
	response := func(r *rkcyv1.Response, second int64) *txnlog.Entry {
		return &txnlog.Entry{ID: id, Response: r, Time: time.Unix(second, 0)}
	}
	for name, c := range map[string]struct {
		entries []*txnlog.Entry
		want    string
	}{
		"response before first record": {[]*txnlog.Entry{response(committed, 1), first, first}, "[ACCEPTED COMMITTED]"},
		"stuck response read twice":    {[]*txnlog.Entry{first, response(stuck, 1), response(stuck, 1)}, "[ACCEPTED STUCK]"},
		"stuck again after a retry":    {[]*txnlog.Entry{first, response(stuck, 1), response(stuck, 2)}, "[ACCEPTED STUCK STUCK]"},
		"duplicate of a stuck saga":    {[]*txnlog.Entry{first, response(stuck, 1), response(rejected, 2)}, "[ACCEPTED STUCK]"},
		"duplicate after commit":       {[]*txnlog.Entry{first, response(committed, 1), response(rejected, 2)}, "[ACCEPTED COMMITTED]"},
	} {
		p := &txnlog.Progress{ID: id}
		var kinds []string
		for _, e := range c.entries {
			for _, event := range p.Apply(e) {
				kinds = append(kinds, event.GetKind().String())
			}
		}
		if got := fmt.Sprint(kinds); got != c.want {
			t.Errorf("%s: events %s, want %s", name, got, c.want)
		}
	}
}

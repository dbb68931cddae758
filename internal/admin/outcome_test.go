package admin

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestOutcomeTrustsOnlyFinalResponses(t *testing.T) {
	failure := &rkcyv1.Error{Code: errcode.DeadlineExceeded}
	saga := func(state string) *rkcyv1.Response {
		return &rkcyv1.Response{Attempts: 1, Error: &rkcyv1.Error{Code: errcode.Aborted, Details: map[string]string{errdetail.Saga: state}}}
	}
	commit, duplicate := &rkcyv1.Response{Attempts: 2, ReadEpoch: 7}, &rkcyv1.Response{Attempts: 1, Error: failure}
	for name, c := range map[string]struct {
		responses []*rkcyv1.Response
		// markers has a letter for each of the attempts 1 to 3: abort, commit, or ? for none.
		markers string
		final   bool
	}{
		"no response":               {nil, "???", false},
		"commit":                    {[]*rkcyv1.Response{commit}, "ac?", true},
		"rejected duplicate":        {[]*rkcyv1.Response{duplicate}, "???", false},
		"commit between duplicates": {[]*rkcyv1.Response{duplicate, commit, duplicate}, "ac?", true},
		"abort with locks":          {[]*rkcyv1.Response{{Attempts: 2, Error: failure, AbortedLocks: true}, duplicate}, "aa?", true},
		"rejected restart":          {[]*rkcyv1.Response{{Attempts: 2, Error: failure}}, "a??", true},
		"retry of another":          {[]*rkcyv1.Response{{Attempts: 1, OriginalTxnId: []byte("other")}}, "???", false},
		"stuck saga":                {[]*rkcyv1.Response{saga(errdetail.SagaStuck)}, "???", false},
		"compensated saga":          {[]*rkcyv1.Response{saga(errdetail.SagaCompensated)}, "???", true},
	} {
		o, markers := outcomeOf(c.responses), ""
		for attempt := uint32(1); attempt <= 3; attempt++ {
			switch m := o.marker(txn.ID{}, attempt); {
			case m == nil:
				markers += "?"
			case !m.GetCommit():
				markers += "a"
			case m.GetReadEpoch() == commit.GetReadEpoch():
				markers += "c"
			}
		}
		if markers != c.markers || (o.final != nil) != c.final {
			t.Errorf("%s: markers %q, final response %v; want %q, %v", name, markers, o.final, c.markers, c.final)
		}
	}
}

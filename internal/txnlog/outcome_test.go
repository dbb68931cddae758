package txnlog_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Neither the outcome nor the decision depends on the order in which responses are read.
func TestOutcomeInAnyOrder(t *testing.T) {
	type list = []*rkcyv1.Response
	withLocks := &rkcyv1.Response{Attempts: 2, Error: failure, AbortedLocks: true}
	restart := &rkcyv1.Response{Attempts: 2, Error: failure}
	repeat := &rkcyv1.Response{Attempts: 1, OriginalTxnId: []byte("other")}
	for name, c := range map[string]struct {
		responses list // in the order of writing
		want      *rkcyv1.Response
		state     string
		// markers has one character for each of the attempts 1 to 3: "a" for an abort marker, "c"
		// for a commit marker, and "?" for none.
		markers string
		decided bool
	}{
		"no response":               {nil, nil, txnlog.StateUnknown, "???", false},
		"commit":                    {list{committed}, committed, txnlog.StateCommitted, "ac?", true},
		"resent commit":             {list{committed, proto.CloneOf(committed)}, committed, txnlog.StateCommitted, "ac?", true},
		"rejection":                 {list{rejected}, rejected, txnlog.StateAborted, "???", false},
		"commit between duplicates": {list{rejected, committed, rejected}, committed, txnlog.StateCommitted, "ac?", true},
		"abort, then duplicate":     {list{withLocks, rejected}, withLocks, txnlog.StateAborted, "aa?", true},
		"rejected restart":          {list{restart}, restart, txnlog.StateAborted, "a??", true},
		"repeat of another":         {list{repeat}, repeat, txnlog.StateCommitted, "???", false},
		"stuck, then duplicate":     {list{stuck, rejected}, stuck, txnlog.StateStuck, "???", false},
		"stuck twice":               {list{proto.CloneOf(stuck), stuck}, stuck, txnlog.StateStuck, "???", false},
		"compensated, stuck resent": {list{stuck, compensated, stuck}, compensated, txnlog.StateAborted, "???", true},
	} {
		random := rand.New(rand.NewPCG(1, 2)) //nolint:gosec // test data needs no secure randomness
		for range 30 {
			var o txnlog.Outcome
			order := random.Perm(len(c.responses))
			for _, i := range order {
				o.Add(c.responses[i], time.Unix(int64(i), 0))
			}
			if o.Response != c.want || o.Rank().State() != c.state {
				t.Fatalf("%s, order %v: %s with %v, want %s with %v", name, order, o.Rank().State(), o.Response, c.state, c.want)
			}
			if got := markers(o.Decision); got != c.markers || (o.Decision.Response != nil) != c.decided {
				t.Fatalf("%s, order %v: markers %q, response %v; want %q, decided %v", name, order, got, o.Decision.Response, c.markers, c.decided)
			}
		}
	}
}

func markers(d txnlog.Decision) (letters string) {
	for attempt := uint32(1); attempt <= 3; attempt++ {
		switch m := d.Marker(txn.ID{}, attempt); {
		case m == nil:
			letters += "?"
		case !m.GetCommit():
			letters += "a"
		case m.GetReadEpoch() == committed.GetReadEpoch():
			letters += "c"
		}
	}
	return letters
}

package logreader_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Neither the outcome nor the decision depends on the order in which responses are read.
func TestOutcomeInAnyOrder(t *testing.T) {
	type list = []*rkcyv1.Response
	withLocks := &rkcyv1.Response{Attempts: 2, Error: failure, AbortedLocks: true}
	restart := &rkcyv1.Response{Attempts: 2, Error: failure}
	repeat := &rkcyv1.Response{Attempts: 1, OriginalTxnId: []byte("other")}
	// saga returns the response r of a saga at an attempt, after the given attempts have sent commit markers.
	saga := func(r *rkcyv1.Response, attempt uint32, commits ...uint32) *rkcyv1.Response {
		r = &rkcyv1.Response{Attempts: 1, Error: r.GetError(), SagaAttempt: attempt}
		for _, n := range commits {
			r.Commits = append(r.Commits, &rkcyv1.Marker{Attempt: n, Commit: true, CutNumber: committed.GetCutNumber()})
		}
		return r
	}
	succeeded, undone, failed, stuckAt3 := saga(committed, 4, 3), saga(compensated, 3, 2, 3), saga(rejected, 4, 2), saga(stuck, 3, 2)
	for name, c := range map[string]struct {
		responses list // in the order of writing
		want      *rkcyv1.Response
		state     string
		// markers has one character for each of the attempts 1 to 3: "a" for an abort marker, "c"
		// for a commit marker, and "?" for none.
		markers string
		decided bool
	}{
		"no response":               {nil, nil, logreader.StateUnknown, "???", false},
		"commit":                    {list{committed}, committed, logreader.StateCommitted, "ac?", true},
		"resent commit":             {list{committed, proto.CloneOf(committed)}, committed, logreader.StateCommitted, "ac?", true},
		"rejection":                 {list{rejected}, rejected, logreader.StateAborted, "???", false},
		"commit between duplicates": {list{rejected, committed, rejected}, committed, logreader.StateCommitted, "ac?", true},
		"abort, then duplicate":     {list{withLocks, rejected}, withLocks, logreader.StateAborted, "aa?", true},
		"rejected restart":          {list{restart}, restart, logreader.StateAborted, "a??", true},
		"repeat of another":         {list{repeat}, repeat, logreader.StateCommitted, "???", false},
		"stuck, then duplicate":     {list{stuck, rejected}, stuck, logreader.StateStuck, "???", false},
		"stuck twice":               {list{proto.CloneOf(stuck), stuck}, stuck, logreader.StateStuck, "???", false},
		"saga with a failed step":   {list{succeeded}, succeeded, logreader.StateCommitted, "aac", true},
		"saga that was undone":      {list{undone, rejected}, undone, logreader.StateAborted, "acc", true},
		"stuck saga":                {list{stuckAt3}, stuckAt3, logreader.StateStuck, "ac?", false},
		"stuck, then failed":        {list{stuckAt3, failed, stuckAt3}, failed, logreader.StateAborted, "aca", true},
		"compensated, stuck resent": {list{stuck, compensated, stuck}, compensated, logreader.StateAborted, "???", true},
	} {
		random := rand.New(rand.NewPCG(1, 2))
		for range 30 {
			var o, erased logreader.Outcome
			order := random.Perm(len(c.responses))
			for _, i := range order {
				o.Add(c.responses[i], time.Unix(int64(i), 0))
				erased.Add(logreader.Erased(c.responses[i]), time.Unix(int64(i), 0))
			}
			if erased.Rank() != o.Rank() || markers(erased.Decision) != markers(o.Decision) {
				t.Fatalf("%s: erasure changes the outcome from %+v to %+v", name, o, erased)
			}
			if o.Response != c.want || o.Rank().State() != c.state {
				t.Fatalf("%s, order %v: %s with %v, want %s with %v", name, order, o.Rank().State(), o.Response, c.state, c.want)
			}
			if got := markers(o.Decision); got != c.markers || (o.Decision.Response != nil) != c.decided {
				t.Fatalf("%s, order %v: markers %q, response %v; want %q, decided %v",
					name, order, got, o.Decision.Response, c.markers, c.decided)
			}
		}
	}
}

// The visit of a saga proves how its earlier attempts ended, but not its own.
func TestDecisionFromVisit(t *testing.T) {
	v := firstVisit(txn.NewID())
	v.Attempt, v.Saga = 3, &rkcyv1.Saga{
		Commits: []*rkcyv1.SentMarker{{Marker: &rkcyv1.Marker{Attempt: 2, Commit: true, CutNumber: committed.GetCutNumber()}}},
	}
	for mode, want := range map[rkcyv1.Mode]string{rkcyv1.Mode_MODE_SAGA: "ac?", rkcyv1.Mode_MODE_ISOLATED: "???"} {
		var d logreader.Decision
		v.Txn.Mode = mode
		d.AddVisit(v)
		if markers(d) != want {
			t.Errorf("%v: markers %q, want %q", mode, markers(d), want)
		}
	}
}

func markers(d logreader.Decision) (letters string) {
	for attempt := uint32(1); attempt <= 3; attempt++ {
		switch m := d.Marker(txn.ID{}, attempt); {
		case m == nil:
			letters += "?"
		case !m.GetCommit():
			letters += "a"
		case m.GetCutNumber() == committed.GetCutNumber():
			letters += "c"
		}
	}
	return letters
}

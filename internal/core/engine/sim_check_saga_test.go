package engine

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ran reports whether the committed transaction x executed a step with the given command.
func (x *simTxn) ran(command string) bool {
	for i, step := range x.steps {
		if step.Command == command && !isSkipped(x.results()[i]) {
			return true
		}
	}
	return false
}

// checkKeys verifies that at most one transaction took effect for each idempotency key. The others
// must have received its response, run after it failed without effect, or been rejected for a
// different fingerprint.
func (ch *simChecker) checkKeys() (errs []error) {
	report := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	first := map[string]*simTxn{} // the committed transaction of each key
	for _, x := range ch.sim.edge.order {
		original, err := txnstate.IDFromBytes(x.response.GetOriginalTxnId())
		switch {
		case err != nil && x.repeatOnly && (x.response.GetError() == nil || len(x.parts) > 0):
			report("%v was only to repeat the key %s, but has run", x.id, x.key)
		case err != nil && x.key != "" && x.response.GetError() == nil:
			if was := first[x.key]; was != nil {
				report("%v and %v both committed with key %s", was.id, x.id, x.key)
			}
			first[x.key] = x
		case err == nil:
			of := ch.sim.edge.txns[original]
			if of.key != x.key || of.print != x.print && !isClosing(x) || of == x {
				report("%v (key %s %s) got the response of %v (key %s %s)", x.id, x.key, x.print, of.id, of.key, of.print)
			}
			if len(x.parts) > 0 {
				report("%v is a repeat of %v and took effect", x.id, of.id)
			}
			if x.closes && x.response.GetError().GetDetails()[errdetail.Outcome] == errdetail.OutcomeUnknown {
				continue // a lookup does not wait for a saga or accepted work
			}
			want := proto.CloneOf(x.response)
			want.TxnId, want.OriginalTxnId = original[:], nil
			if !slices.ContainsFunc(append(slices.Clone(of.stuck), of.response), func(r *rkcyv1.Response) bool {
				// The retry's response may belong to a later cut number.
				want.CutNumber = r.GetCutNumber()
				return proto.Equal(r, want)
			}) {
				report("%v, a repeat of %v, got %v and not %v", x.id, of.id, x.response, of.response)
			}
		}
	}
	for _, x := range ch.sim.edge.keyed {
		was := first[x.key]
		if was != nil && isClosing(x) {
			report("%v has closed the key %s, but %v has committed with it", x.id, x.key, was.id)
		}
		if was == nil || was == x || x.submitted <= was.responseClock || ch.lookupFailed(x) {
			continue
		}
		if (x.accepted || !x.notBefore.IsZero()) && x.response.GetError().GetCode() == errcode.Cancelled {
			continue // cancelled while it waited to repeat a failed lookup
		}
		if x.print != was.print && x.response.GetError().GetCode() != errcode.InvalidArgument {
			report("%v reused key %s with another fingerprint and got %v, want INVALID_ARGUMENT", x.id, x.key, x.response)
		}
		if x.print == was.print && x.response.GetOriginalTxnId() == nil {
			report("%v retried the key of %v and got %v, want the original response", x.id, was.id, x.response)
		}
	}
	return errs
}

// checkSagas verifies that each saga either completed or undid its visits in reverse order.
func (ch *simChecker) checkSagas() (errs []error) {
	report := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	for _, x := range ch.sim.edge.order {
		if !x.saga || x.response.GetOriginalTxnId() != nil {
			continue
		}
		undoing := false
		var done []*simPart // visits that have not been undone
		for _, p := range x.parts {
			change := count(p.after, x.id) - count(p.before, x.id)
			if !sameBut(p.before, p.after, x.id) {
				report("visit %d of saga %v changed entries of other transactions: got %v, was %v", p.visit, x.id, p.after, p.before)
			}
			if change > 0 {
				if undoing || len(done) > 0 && done[len(done)-1].visit >= p.visit {
					report("visit %d of saga %v changed %s out of order, after %d visits", p.visit, x.id, p.at, len(done))
				}
				done = append(done, p)
				continue
			}
			if undoing = true; len(done) == 0 || done[len(done)-1].at != p.at {
				report("visit %d of saga %v undoes out of order", p.visit, x.id)
				continue
			}
			last := done[len(done)-1]
			if change != count(last.before, x.id)-count(last.after, x.id) {
				report("visit %d of saga %v changed %s by %d", p.visit, x.id, p.at, change)
			}
			done = done[:len(done)-1]
		}
		if x.response.GetError() != nil {
			if len(done) > 0 {
				report("saga %v ended with %v, and %d visits are not undone", x.id, x.response.GetError(), len(done))
			}
			if was := len(x.parts) > 0 || ch.undidPayment(x.id); was !=
				(x.response.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaCompensated) {
				report("saga %v: compensated = %v, but its error is %v", x.id, was, x.response.GetError())
			}
			continue
		}
		// Every executed Append must have a matching change, in program order.
		var got, want []string
		for i, step := range x.steps {
			if step.Command == "Append" && !isSkipped(x.results()[i]) {
				want = append(want, step.Concern+"/"+step.Key)
			}
		}
		for _, p := range done {
			got = append(got, p.at)
		}
		if !slices.Equal(got, want) {
			report("saga %v appended to %v, not to %v", x.id, got, want)
		}
	}
	return errs
}

// checkSeen verifies that a saga's reads see every write that was
// acknowledged before the saga was submitted.
func (ch *simChecker) checkSeen() (errs []error) {
	for _, x := range ch.sim.edge.order {
		if !x.saga || x.response.GetError() != nil || x.response.GetOriginalTxnId() != nil {
			continue
		}
		for i, step := range x.steps {
			got := &list{}
			if step.Command != "Look" || isSkipped(x.results()[i]) || proto.Unmarshal(x.results()[i].GetValue(), got) != nil {
				continue
			}
			states := ch.history[step.Concern+"/"+step.Key]
			seen := slices.IndexFunc(states, func(st state) bool { return st.is != nil && proto.Equal(st.is, got) })
			for _, later := range states[seen+1:] {
				if w := ch.sim.edge.txns[later.by]; seen >= 0 && w != nil && w.responseClock < x.submitted {
					errs = append(errs, fmt.Errorf("saga %v read %s/%s and missed the acknowledged write of %v",
						x.id, step.Concern, step.Key, w.id))
				}
			}
		}
	}
	return errs
}

// count returns the number of times that a transaction appears in a list.
func count(l *list, id txn.ID) (n int) {
	for _, path := range l.GetPaths() {
		if path == id.String() {
			n++
		}
	}
	return n
}

// sameBut reports whether two lists are equal apart from the entries of one transaction.
func sameBut(a, b *list, id txn.ID) bool {
	without := func(l *list) []string {
		return slices.DeleteFunc(slices.Clone(l.GetPaths()), func(p string) bool { return p == id.String() || p == "-"+id.String() })
	}
	return slices.Equal(without(a), without(b))
}

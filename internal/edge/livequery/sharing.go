package livequery

import (
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file sorts watchers into queries. Being in a query grants nothing: each run shows anew who may have its result, and
// everyone else leaves before that is delivered. Hub.mu must be held throughout. See docs/design/live-queries.md#sharing.

// queryKey identifies the watchers that try to share their runs.
type queryKey struct {
	call callID
	kind txnstate.CallerKind
	// roles is what txnstate.Audience.RolesOf has last returned for them. It is empty before the first run.
	roles string
	// overflow numbers the queries of a group whose roles are too many for one run to check.
	overflow int
	// caller is set if the query is personal.
	caller   txn.Caller
	personal bool
}

func personalKey(call callID, c txn.Caller) queryKey {
	return queryKey{call: call, kind: txnstate.CallerKindOf(c), caller: c, personal: true}
}

// firstKey returns the key of the query that a watcher joins when it begins to follow its call.
func (h *Hub) firstKey(w *Watcher) queryKey {
	if key := personalKey(w.call, w.caller); h.queries[key] != nil {
		return key
	}
	return queryKey{call: w.call, kind: txnstate.CallerKindOf(w.caller)}
}

// audience returns the audience of a run on behalf of payer.
func (q *query) audience(payer *Watcher) *txnstate.Audience {
	a := &txnstate.Audience{Leader: payer.caller}
	if q.step.Function != "" { // a single command can fail before it has read the roles of sharers
		for w := range q.watchers {
			a.Invite(w.caller)
		}
	}
	return a
}

// regroup moves the watchers that may not have the result of a run to other queries.
func (q *query) regroup(at start, reads *rkcyv1.ReadSet) {
	refused := reads == nil                                         // by the edge, perhaps for the length of its caller's name
	unchecked := q.step.Function == "" && len(reads.GetRoles()) > 0 // the run has had no sharers; see audience
	if q.key.personal || reads.GetCaller() || refused || unchecked {
		q.makePersonal(at.caller)
		return
	}
	own := q.key
	own.roles, _ = at.audience.RolesOf(at.caller, reads)
	// If the callers with these roles have a query already, one run can serve both from now on.
	merges := !q.rename(own)
	for w := range q.watchers {
		key := own
		roles, known := at.audience.RolesOf(w.caller, reads)
		switch {
		// A watcher that has joined during the run gets nothing from it, and the next one checks its roles.
		case w.joined >= at.number, at.audience.Includes(w.caller, reads):
			if !merges {
				continue
			}
		case known:
			key.roles = roles
		case !at.audience.Invited(w.caller):
			key.overflow++
		default: // no run of another caller would read its roles
			key = personalKey(key.call, w.caller)
		}
		q.move(w, key)
	}
}

// makePersonal leaves the query to the caller of a run that has depended on its caller. Each other caller gets a query
// of its own.
func (q *query) makePersonal(caller txn.Caller) {
	q.rename(personalKey(q.key.call, caller))
	for w := range q.watchers {
		if w.caller != caller {
			q.move(w, personalKey(q.key.call, w.caller))
		}
	}
}

// rename gives the query another key. It reports whether watchers can find it there, because no other query has that key.
func (q *query) rename(key queryKey) (listed bool) {
	q.unlist()
	q.key = key
	listed = q.hub.queries[key] == nil && len(q.watchers) > 0 // without watchers, it has ended
	if listed {
		q.hub.queries[key] = q
	}
	return listed
}

func (q *query) move(w *Watcher, to queryKey) {
	q.remove(w)
	q.hub.join(w, q.step, to)
}

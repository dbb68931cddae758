package livequery

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file sorts watchers into queries. Being in a query grants nothing: each run shows anew who may have its result, and
// everyone else leaves before that is delivered. Hub.mu must be held throughout. See docs/design/live-queries.md#sharing.

// queryKey identifies the watchers that try to share their runs.
type queryKey struct {
	call callID
	kind txnstate.CallerKind
	// roles is what txnstate.Audience.Place has last returned for them. It is empty before the first run.
	roles string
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

// find returns the first query with the given key that matches, or nil.
func (h *Hub) find(key queryKey, matches func(*query) bool) *query {
	if i := slices.IndexFunc(h.queries[key], matches); i >= 0 {
		return h.queries[key][i]
	}
	return nil
}

// hasRoom reports whether a run could check the roles of that many further names. Until a run has read roles, any number join.
func (q *query) hasRoom(names, bytes int) bool {
	return q.key.roles == "" || txnstate.SharersFit(len(q.names)+names, q.nameBytes+bytes)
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
	_, own.roles = at.audience.Place(at.caller, reads)
	q.unlist() // so that those who leave do not come back
	for w := range q.watchers {
		if w.joined >= at.number { // it gets nothing from this run, and the next one checks its roles
			continue
		}
		key := own
		switch place, roles := at.audience.Place(w.caller, reads); place {
		case txnstate.Served:
			continue
		case txnstate.OtherRoles:
			key.roles = roles
		case txnstate.Unchecked: // it probably has the leader's roles
		case txnstate.Alone:
			key = personalKey(key.call, w.caller)
		}
		q.move(w, key)
	}
	q.rename(own)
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

func (q *query) rename(key queryKey) {
	q.unlist()
	q.key = key
	if len(q.watchers) > 0 { // otherwise it has ended
		q.hub.queries[key] = append(q.hub.queries[key], q)
	}
}

func (q *query) move(w *Watcher, to queryKey) {
	q.remove(w)
	q.hub.join(w, q.step, to)
}

// merge follows a run. It passes all watchers to a query with the same key, so that one run serves both from then on. That is how
// a new subscriber, whose roles only its first run has shown, comes to share the runs of the others.
func (q *query) merge() {
	if len(q.watchers) == 0 || len(q.newcomers) > 0 {
		return
	}
	to := q.hub.find(q.key, func(other *query) bool {
		// A large query never moves, or a stream of small ones could keep it from running.
		return other != q && len(other.watchers) >= len(q.watchers) && other.hasRoom(len(q.names), q.nameBytes)
	})
	if to == nil {
		return
	}
	adopted := to.adoptReads(q)
	if !adopted && q.kept != nil { // nothing would count this result until the other query runs, which may have to wait for a budget
		q.forget()
	}
	q.memory.Release()
	q.memory, q.owner = admission.Reservation{}, nil // or each watcher in turn would have to find room for q
	for w := range q.watchers {
		q.remove(w)
		to.attach(w) // it keeps its result, which it may not have shown yet
		if adopted { // it counts as served by the last run, and so gets that run's successors
			w.result, w.joined = to.result, to.begun-1
		}
	}
	if adopted {
		to.reserve()
	} else {
		to.invalidate()
	}
}

// maxAdopted limits how many more instances a query watches than one that merges into it. Until its next run, it also watches the
// memberships of those who have left.
const maxAdopted = 2048

// adoptReads makes q watch what other does too, which is mostly the memberships of its watchers. It does so only if both are
// current and agree. They would then have had that result from a common run, and need none until something changes.
func (q *query) adoptReads(other *query) (adopted bool) {
	bothCurrent := q.watching != nil && other.watching != nil && q.successor == nil && slices.Equal(q.sources, other.sources)
	if !bothCurrent || q.result == nil || other.result == nil || !sameResult(q.result, other.result) {
		return false
	}
	versions := make(map[uint64]uint64, len(q.watching))
	for _, w := range q.watching {
		versions[w.seen.instance] = w.seen.version
	}
	for _, w := range other.watching {
		if version, both := versions[w.seen.instance]; both && version != w.seen.version {
			return false
		}
		versions[w.seen.instance] = w.seen.version
	}
	if len(versions) > len(other.watching)+maxAdopted {
		return false
	}
	union := &rkcyv1.ReadSet{}
	for instance, version := range versions {
		union.Instances, union.Versions = append(union.Instances, instance), append(union.Versions, version)
	}
	q.unwatch()
	q.watching, q.instances = q.hub.watches.add(q, union), len(versions)
	return true
}

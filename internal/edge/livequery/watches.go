package livequery

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// recentChanges is the number of changes that a hub remembers. If more arrive during a run, that runs again.
	recentChanges = 1 << 16
	// watchBytes estimates the memory for one instance of a read set.
	watchBytes = 100
)

// change says that an instance has got a version, which is 0 after a deletion.
type change struct{ instance, version uint64 }

// outdates reports whether c may be news to a run that has seen the given version of its instance. One transaction
// arrives as several changes, often at different times, and the run that the first has caused has seen them all.
//
// The first change after a run never has the version that the run has seen. Later ones may, if versions start over.
func (c change) outdates(seen uint64) bool {
	if seen == 0 && failpoint.Off(failpoint.LiveAbsence) {
		return false
	}
	return c.version == 0 || c.version != seen
}

// watch is a query's interest in one instance. The watches of an instance form a doubly linked list.
type watch struct {
	// seen is the instance, and the version that the query has read.
	seen       change
	query      *query
	prev, next *watch
}

// offer spares the query a run if it is an unrestricted read of one instance, and c has the next version of that. The result
// is then known. Otherwise each write of a player who follows its own character would cost a second transaction.
func (w *watch) offer(concern string, c *rkcyv1.Change) {
	q, after := w.query, c.GetAfter()
	// A client can choose a key with the same hash, so the names must be compared.
	readsIt := q.step.Command == txn.CommandRead && q.step.Concern == concern && q.step.Key == c.GetKey()
	unrestricted := q.key.kind == txnstate.Staff && q.step.Precondition == nil && q.result != nil && q.result.Failure == nil
	// The feed can be behind the run. Versions continue after a deletion, so this change is not.
	isNext := after.GetVersion() == w.seen.version+1
	if readsIt && unrestricted && isNext {
		w.seen.version++
		q.successor = &Result{Value: after.GetValue(), Version: after.GetVersion()}
		supervise.Signal(q.wake)
	}
}

// watches finds the queries that a change outdates. A query has watches only while its result is current, so a hot
// instance costs nothing for the queries that already have to run. The zero value is empty.
type watches struct {
	byInstance map[uint64]*watch
	// recent is a ring with the latest changes, and position counts all changes.
	recent   []change
	position uint64
}

// note remembers a change, and invalidates the queries that it outdates.
func (ws *watches) note(c change) {
	if ws.recent == nil {
		ws.recent = make([]change, recentChanges)
	}
	ws.recent[ws.position%recentChanges] = c
	ws.position++
	for w := ws.byInstance[c.instance]; w != nil; {
		next := w.next // a query has one watch for each instance, so invalidating it does not remove the next
		if c.outdates(w.seen.version) {
			w.query.invalidate()
		}
		w = next
	}
}

// changedSince reports whether a change from the given position on may have outdated a read set.
func (ws *watches) changedSince(position uint64, reads *rkcyv1.ReadSet) bool {
	if ws.position-position > recentChanges {
		return true
	}
	for ; position < ws.position; position++ {
		c := ws.recent[position%recentChanges]
		if i, found := slices.BinarySearch(reads.GetInstances(), c.instance); found && c.outdates(reads.GetVersions()[i]) {
			return true
		}
	}
	return false
}

// add watches a read set for q, and returns the argument for remove.
func (ws *watches) add(q *query, reads *rkcyv1.ReadSet) []watch {
	if ws.byInstance == nil {
		ws.byInstance = map[uint64]*watch{}
	}
	added := make([]watch, len(reads.GetInstances()))
	for i, instance := range reads.GetInstances() {
		w := &added[i]
		*w = watch{seen: change{instance, reads.GetVersions()[i]}, query: q, next: ws.byInstance[instance]}
		if w.next != nil {
			w.next.prev = w
		}
		ws.byInstance[instance] = w
	}
	return added
}

func (ws *watches) remove(added []watch) {
	for i := range added {
		w := &added[i]
		if w.next != nil {
			w.next.prev = w.prev
		}
		switch {
		case w.prev != nil:
			w.prev.next = w.next
		case w.next != nil:
			ws.byInstance[w.seen.instance] = w.next
		default:
			delete(ws.byInstance, w.seen.instance)
		}
	}
}

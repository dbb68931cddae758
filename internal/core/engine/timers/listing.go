package timers

import (
	"cmp"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
)

// A Listing holds the named calls of one instance that are only in the database. The Queue keeps it current from
// BeginListing on, so its query needs no pause in evictions or commits. See docs/design/sagas.md#deleting-an-instance.
type Listing struct {
	// Complete is set once the rows have arrived, and Err if their query has failed.
	Complete bool
	Err      error
	// Lagging is set if the database may lack changes of an earlier owner. The listing may then include calls that have ended.
	Lagging bool

	// calls maps names to stored calls. A nil value means that any row with that name is out of date.
	calls map[string]*txnstate.NamedCall
}

// Inherit records the sequence number of the last change of the partition's earlier owners.
func (q *Queue) Inherit(number uint64) { q.stored.inherited = number }

// Lags reports whether a database with the changes up to applied may still have calls that an earlier owner has ended.
func (q *Queue) Lags(applied uint64) bool { return applied < q.stored.inherited }

// BeginListing replaces the listing of an instance with an empty one. It must precede the query. applied is as in Lags.
func (q *Queue) BeginListing(key string, applied uint64) {
	q.stored.listings[key] = &Listing{Lagging: q.Lags(applied), calls: map[string]*txnstate.NamedCall{}}
}

// Listing returns the listing of an instance, or nil.
func (q *Queue) Listing(key string) *Listing { return q.stored.listings[key] }

// CompleteListing adds the result of its query to the listing of an instance.
func (q *Queue) CompleteListing(key string, rows []txnstate.NamedCall, err error) {
	l := q.stored.listings[key]
	l.Complete, l.Err = true, err
	for _, row := range rows {
		_, changed := l.calls[row.Name]
		// An inherited change does not outdate a row, as it does for Supersedes. The earlier owner may have known that the
		// database has it, and have evicted the holder.
		changed = changed || q.stored.unflushed[callName{key, row.Name}] > q.stored.inherited
		if !changed && q.Holder(key, row.Name) == nil {
			l.calls[row.Name] = &row
		}
	}
}

// DropListings drops the listings for which drop is true.
func (q *Queue) DropListings(drop func(key string, l *Listing) bool) {
	maps.DeleteFunc(q.stored.listings, drop)
}

// outdate records that a listing must not use the row with a name.
func (s *stored) outdate(name callName) {
	if l := s.listings[name.key]; l != nil {
		l.calls[name.name] = nil
	}
}

// keepListed adds a holder that is being evicted to the listing of its instance.
func (q *Queue) keepListed(t *Timer) {
	if l := q.stored.listings[t.Key]; l != nil {
		l.calls[t.holder.name] = new(q.namedCall(t))
	}
}

func (q *Queue) namedCall(t *Timer) txnstate.NamedCall {
	call := txnstate.NamedCall{Name: t.holder.name, Order: t.holder.order, Quota: t.user}
	if t.holder.endsWithInstance { // only those are worth decoding
		call.Txn = q.log.Get(t.stateKey()).GetSuspendedVisit().GetVisit().GetTxn()
	}
	return call
}

// NamedCalls returns the calls of an instance that have a holder or are in its listing, in their order.
func (q *Queue) NamedCalls(key string) (calls []txnstate.NamedCall) {
	if a := q.holders.agendas[key]; a != nil {
		for _, t := range *a {
			calls = append(calls, q.namedCall(t))
		}
	}
	if l := q.stored.listings[key]; l != nil {
		for name, call := range l.calls {
			if call != nil && q.Holder(key, name) == nil { // a page may have brought it since
				call.MayHaveEnded = l.Lagging
				calls = append(calls, *call)
			}
		}
	}
	slices.SortFunc(calls, func(a, b txnstate.NamedCall) int {
		return cmp.Or(a.Order.Compare(b.Order), cmp.Compare(a.Name, b.Name))
	})
	return calls
}

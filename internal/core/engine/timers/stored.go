package timers

import (
	"container/heap"

	"github.com/rocketcycle/rocketcycle/internal/base/sketch"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// stored is what a Queue knows about the stored calls: the scheduled calls that are only in the database. See
// docs/design/sagas.md#stored-calls. These invariants hold:
//
//  1. The database is current for every name that is not in unflushed, once it has the changes of earlier owners. It always
//     has the holders whose names are not in unflushed, and only those are evicted.
//  2. Every stored call is at or after the cursor.
//  3. The filter has the instance of every stored call before filterEnd.
type stored struct {
	// cursor and base are persisted; see rkcyv1.CallCursor.
	cursor txnstate.CallOrder
	base   uint64

	// unflushed maps each name whose last change the database may lack to the sequence number of that change.
	unflushed map[callName]uint64
	// changes lists those changes in order, including the ones that later ones have replaced.
	changes []callChange
	// unflushedBytes is the memory of changes, and of the holders whose names are in unflushed.
	unflushedBytes int64

	// evictable has the holders that the database has, and whose calls have not started.
	evictable timerHeap[latestFirst]
	// evictableBytes is their memory.
	evictableBytes int64

	filter    *sketch.BloomSet
	filterEnd txnstate.CallOrder
	// blocked is the set of due holders that a stored call of their instance may precede.
	blocked map[*Timer]struct{}
	// inherited is the sequence number of the last change of an earlier owner.
	inherited uint64
	// listings has the listings by instance key.
	listings map[string]*Listing
}

type callChange struct {
	callName
	number uint64
}

// size estimates the memory of c, with its entry in stored.unflushed.
func (c callChange) size() int64 { return int64(128 + len(c.key) + len(c.name)) }

// maxFilterKeys limits the filter to about 6 MB.
const maxFilterKeys = 2_000_000

func newStored() stored {
	return stored{
		cursor: txnstate.LastCallOrder(), unflushed: map[callName]uint64{}, filter: &sketch.BloomSet{}, blocked: map[*Timer]struct{}{},
		listings: map[string]*Listing{},
	}
}

// pin keeps a holder from being evicted.
func (s *stored) pin(t *Timer) {
	if t.holder.evictableIndex >= 0 {
		heap.Remove(&s.evictable, t.holder.evictableIndex)
		s.evictableBytes -= t.bytes
	}
}

// unpin lets a holder be evicted, unless its call has started.
func (s *stored) unpin(t *Timer) {
	if !t.Started() {
		heap.Push(&s.evictable, t)
		s.evictableBytes += t.bytes
	}
}

// forget drops the references to a holder that is being removed.
func (s *stored) forget(t *Timer) {
	s.pin(t)
	delete(s.blocked, t)
	if _, unflushed := s.unflushed[t.callName()]; unflushed {
		s.unflushedBytes -= t.bytes
	}
}

// CursorRecord returns the state record with the key statelog.KeyCallCursor.
func CursorRecord(cursor txnstate.CallOrder, base uint64) *rkcyv1.StateRecord {
	c := &rkcyv1.CallCursor{DueMs: cursor.DueMs, Position: cursor.Position, Base: base}
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_CallCursor{CallCursor: c}}
}

// CursorOf returns the cursor in a state record, which may be nil.
func CursorOf(c *rkcyv1.CallCursor) txnstate.CallOrder {
	if c == nil {
		return txnstate.LastCallOrder()
	}
	return txnstate.CallOrder{DueMs: c.GetDueMs(), Position: c.GetPosition()}
}

// RestoreCursor restores the cursor from its state record.
func (q *Queue) RestoreCursor(c *rkcyv1.CallCursor) {
	q.stored.cursor = CursorOf(c)
	q.stored.base = c.GetBase()
}

// Cursor returns the order before which all calls are in memory.
func (q *Queue) Cursor() txnstate.CallOrder { return q.stored.cursor }

// Base returns rkcyv1.CallCursor.Base.
func (q *Queue) Base() uint64 { return q.stored.base }

func (q *Queue) setCursor(to txnstate.CallOrder) {
	s := &q.stored
	s.cursor = to
	if to == txnstate.LastCallOrder() && s.base == 0 { // the default
		q.log.Set(statelog.KeyCallCursor, nil)
		return
	}
	q.log.Set(statelog.KeyCallCursor, CursorRecord(to, s.base))
}

// Replace applies the committed change with the given sequence number: it gives a name to the holder t, or to no call if t
// is nil. It needs no load, because the change overwrites any stored call with that name.
func (q *Queue) Replace(key, name string, t *Timer, change uint64) {
	if old := q.Holder(key, name); old != nil {
		q.Remove(old)
	}
	q.MarkUnflushed(key, name, change)
	q.stored.outdate(callName{key, name})
	if t != nil {
		q.Load(t)
	}
}

// MarkUnflushed records the change with the given sequence number for a name that has no holder at the moment.
func (q *Queue) MarkUnflushed(key, name string, number uint64) {
	s, c := &q.stored, callChange{callName{key, name}, number}
	s.unflushed[c.callName] = number
	s.changes = append(s.changes, c)
	s.unflushedBytes += c.size()
}

// settle packs a new holder, and counts it as unflushed or as evictable.
func (q *Queue) settle(t *Timer) {
	q.pack(t)
	q.settlePacked(t)
}

func (q *Queue) settlePacked(t *Timer) {
	if _, unflushed := q.stored.unflushed[t.callName()]; unflushed {
		q.stored.unflushedBytes += t.bytes
	} else {
		q.stored.unpin(t)
	}
}

// UnflushedBytes returns the memory that the queue cannot free until the database has its changes.
func (q *Queue) UnflushedBytes() int64 { return q.stored.unflushedBytes }

// Flushed records that the database has the changes up to a sequence number. It must not be called between the start of a
// query and the last Load of its rows, which may precede those changes.
func (q *Queue) Flushed(applied uint64) {
	s := &q.stored
	for len(s.changes) > 0 && s.changes[0].number <= applied {
		c := s.changes[0]
		s.changes[0] = callChange{}
		s.changes = s.changes[1:]
		s.unflushedBytes -= c.size()
		if s.unflushed[c.callName] != c.number { // the name has changed again
			continue
		}
		delete(s.unflushed, c.callName)
		if c.number > s.inherited { // the query of a listing may have begun before the change; see CompleteListing
			s.outdate(c.callName)
		}
		if t := q.holders.byName[c.callName]; t != nil {
			s.unflushedBytes -= t.bytes
			s.unpin(t)
		}
	}
}

// Retention says which stored calls a Queue keeps track of.
type Retention struct {
	// A holder is evicted if it is due after UntilMs, or if the evictable holders take more than Bytes.
	UntilMs, Bytes int64
	// The filter covers no call that is due after FilterMs.
	FilterMs int64
}

// Evict evicts the holder that is due last, if r does not keep it, and reports whether it has. Like Flushed, it must not
// be called during a query, which would move the cursor past the call.
func (q *Queue) Evict(r Retention) bool {
	s := &q.stored
	t := s.evictable.first()
	if t == nil {
		return false
	}
	kept := t.holder.order.DueMs <= r.UntilMs && s.evictableBytes <= r.Bytes
	if kept { // the others are due earlier, so they are kept too
		return false
	}
	order := t.holder.order
	s.filterEnd = q.FilterEnd() // before the cursor moves back
	// The call becomes a stored one, so the filter must either get its instance, or end before it (invariant 3).
	switch {
	case !order.Before(s.filterEnd): // a later call of ExtendFilter adds it
	case order.DueMs > r.FilterMs || q.FilterIsFull(): // too distant to be worth a place, or no room
		s.filterEnd = order
	default:
		s.filter.Add(t.Key)
	}
	if order.Before(s.cursor) { // invariant 2
		q.setCursor(order)
	}
	q.keepListed(t)
	q.Remove(t)
	return true
}

// HasRoom reports whether the holders before the cursor take less than limit bytes. The later ones do not count, because
// they give way to the stored calls that precede them.
func (q *Queue) HasRoom(limit int64) bool {
	if q.CallBytes() < limit { // saves the pass over the holders
		return true
	}
	for _, t := range q.holders.byName {
		if t.holder.order.Before(q.stored.cursor) {
			limit -= t.bytes
		}
	}
	return limit > 0
}

// Supersedes reports whether a row must be ignored, because its name has a holder, or has changed.
func (q *Queue) Supersedes(row txnstate.StoredCall) bool {
	name := callName{row.Key, row.Name}
	_, changed := q.stored.unflushed[name]
	return changed || q.holders.byName[name] != nil
}

// Load adds a holder whose name has none, such as that of a row which the queue does not supersede.
func (q *Queue) Load(t *Timer) {
	q.insert(t)
	q.log.SetPacked(t.stateKey(), t.stateRecord())
	t.Visit = nil
	q.settlePacked(t)
}

// AdvanceCursor records that all stored calls before an order have been passed to Load.
func (q *Queue) AdvanceCursor(to txnstate.CallOrder) {
	if q.stored.cursor.Before(to) { // a query that is shared with other partitions can end before this cursor
		q.setCursor(to)
		q.unblock()
	}
}

// FilterEnd returns the order before which the filter has the instance of every stored call.
func (q *Queue) FilterEnd() txnstate.CallOrder {
	if q.stored.filterEnd.Before(q.stored.cursor) { // there are no stored calls in between
		return q.stored.cursor
	}
	return q.stored.filterEnd
}

// FilterIsFull reports whether the filter must not be extended.
func (q *Queue) FilterIsFull() bool { return q.stored.filter.Len() >= maxFilterKeys }

// ExtendFilter extends the filter to end. rows must include all stored calls between FilterEnd and end.
func (q *Queue) ExtendFilter(rows []txnstate.StoredCall, end txnstate.CallOrder) {
	if !q.FilterEnd().Before(end) { // a query that is shared with other partitions can end before this filter does
		return
	}
	for _, row := range rows {
		if !q.Supersedes(row) { // otherwise a call in memory would wait for its own row
			q.stored.filter.Add(row.Key)
		}
	}
	q.stored.filterEnd = end
	q.unblock()
}

// ResetFilter empties the filter, which cannot forget the instances whose calls have ended.
func (q *Queue) ResetFilter() {
	q.stored.filter, q.stored.filterEnd = &sketch.BloomSet{}, txnstate.CallOrder{}
}

// MayOvertake reports whether t is a holder that a stored call of its instance may precede.
func (q *Queue) MayOvertake(t *Timer) bool {
	if t.holder == nil || t.holder.order.Before(q.stored.cursor) { // no stored call precedes the cursor
		return false
	}
	// Beyond the filter's end nothing is known. Before it, the filter can rule the instance out.
	return !t.holder.order.Before(q.stored.filterEnd) || q.stored.filter.MayContain(t.Key)
}

// Block unschedules a holder for as long as MayOvertake is true.
func (q *Queue) Block(t *Timer) {
	q.Unschedule(t)
	q.stored.blocked[t] = struct{}{}
}

func (q *Queue) unblock() {
	for t := range q.stored.blocked {
		if !q.MayOvertake(t) {
			delete(q.stored.blocked, t)
			q.Schedule(t, t.DueMs)
		}
	}
}

package admission

import (
	"context"
	"time"

	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
)

const (
	// reservationShare is the part of what is free that one reservation may take. A few large ones could otherwise use
	// up a resource, although each is the only one of its caller.
	reservationShare = 4
	// shortageDivisor divides the shares of end users while memory is short. The capacities together can exceed a small
	// container, and the garbage collector would then take the CPU that is needed to reject further input.
	shortageDivisor = 16
	// subscriptionBytes is about the memory of a subscription, with its goroutines and its connection from a proxy.
	subscriptionBytes = 75 << 10
	// staffShare is the part of an edge's requests that end users leave to other callers. Every account can have one
	// request, so shares alone would let enough accounts lock out the operators and the backends.
	staffShare = 32
)

// Reservation is what one piece of work has reserved for its caller. It is not safe for concurrent use, and must not be
// copied while it has anything. The zero value admits everything, and counts nothing.
type Reservation struct {
	table *Table
	who   Caller
	entry *entry // nil while the reservation is empty
	cost  Cost
}

// Reserve admits work for a caller, or returns the status with which to refuse it. A refusal reserves nothing.
func (t *Table) Reserve(who Caller, cost Cost) (Reservation, *status.Status) {
	return t.ReserveAt(who, cost, t.now())
}

// ReserveAt is like Reserve for a caller that has a recent result of Now.
func (t *Table) ReserveAt(who Caller, cost Cost, now time.Time) (Reservation, *status.Status) {
	r := t.Empty(who)
	refused := r.addAt(&cost, now)
	return r, refused
}

// Now returns the time by the table's clock.
func (t *Table) Now() time.Time { return t.now() }

// Empty returns a reservation that has nothing yet.
func (t *Table) Empty(who Caller) Reservation { return Reservation{table: t, who: who} }

// Amount returns how much of a resource is reserved.
func (r *Reservation) Amount(of Resource) int { return r.cost[of] }

// Grow reserves n more of a resource, or returns the status with which to refuse the work.
func (r *Reservation) Grow(of Resource, n int) *status.Status {
	var more Cost
	more[of] = n
	return r.add(&more)
}

// Resize is like Grow for a new amount. Shrinking always succeeds.
func (r *Reservation) Resize(of Resource, amount int) *status.Status {
	if amount > r.cost[of] {
		return r.Grow(of, amount-r.cost[of])
	}
	r.Force(of, amount)
	return nil
}

// Force changes an amount regardless of the limits. It is for messages that can no longer be refused.
func (r *Reservation) Force(of Resource, amount int) {
	t := r.table
	if t == nil || amount == r.cost[of] {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	r.attach()
	r.record(of, amount-r.cost[of])
	if r.cost == (Cost{}) {
		r.detach()
	}
}

// Release gives back everything. It does nothing if r is empty or nil.
func (r *Reservation) Release() {
	if r == nil || r.entry == nil {
		return
	}
	r.table.mu.Lock()
	defer r.table.mu.Unlock()
	for of, n := range &r.cost {
		if n != 0 {
			r.record(Resource(of), -n)
		}
	}
	r.detach()
}

// demand is a request for more resources, with what the table cannot find out under its lock.
type demand struct {
	more *Cost
	// overBudget is the time until the caller is within its budget again, or 0.
	overBudget time.Duration
	// shortage is true if the caller's share is reduced, because memory is short.
	shortage bool
}

// add reserves all of more, or nothing.
func (r *Reservation) add(more *Cost) *status.Status {
	if r.table == nil {
		return nil
	}
	return r.addAt(more, r.table.now())
}

func (r *Reservation) addAt(more *Cost, now time.Time) *status.Status {
	t := r.table
	d := demand{more: more}
	if r.who.isEndUser() {
		d.shortage = t.memory.Live() > t.shortAbove
		if more.isRequest() {
			d.overBudget = t.Budget(r.who).ThrottleTime()
		}
	}
	// The message is built without the lock. A goroutine that allocates may have to wait for the garbage collector, and
	// a flood would meanwhile pile up behind the lock, with all of its input.
	if why := r.tryAdd(d, now); why.kind != "" {
		return t.statusOf(r.who, why)
	}
	return nil
}

// tryAdd is the part of add that needs the lock.
func (r *Reservation) tryAdd(d demand, now time.Time) refusal {
	t := r.table
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Before(t.latest) { // a token bucket whose time goes back would earn the same tokens twice
		now = t.latest
	}
	t.latest = now
	wasEmpty := r.entry == nil
	r.attach()
	if why := r.check(d, now); why.kind != "" {
		if wasEmpty {
			r.detach()
		}
		return why
	}
	if d.more.isRequest() {
		r.entry.countRequest(now)
	}
	for of, n := range d.more {
		if n != 0 {
			r.record(Resource(of), n)
		}
	}
	return refusal{}
}

// check applies the limits of the edge, the caller and its tenant, and counts a refusal. table.mu must be held.
func (r *Reservation) check(d demand, now time.Time) refusal {
	t := r.table
	for of := range Methods {
		if d.more[of] > 0 && !r.isSmall(of, d) && !r.fitsEdge(of, d) {
			// Otherwise the reservation is just too large, and one hostile request would report an overload.
			if nearlyFull := r.free(of)*reservationShare < t.capacity[of]; nearlyFull {
				t.usage.Shed++
			}
			return refusal{kind: edgeFull, resource: of}
		}
	}
	if d.overBudget > 0 {
		t.countRefusal(r.entry)
		return refusal{kind: overBudget, wait: d.overBudget}
	}
	for e := r.entry; e != nil; e = e.tenant {
		if why := r.checkCaller(e, d, now); why.kind != "" {
			t.countRefusal(e)
			return why
		}
	}
	return refusal{}
}

// isSmall reports whether the caller would have so little memory that no limit applies.
func (r *Reservation) isSmall(of Resource, d demand) bool {
	return of.isMemory() && r.entry.reserved[of]+d.more[of] <= SmallBytes
}

// free returns what would be left of a resource without r.
func (r *Reservation) free(of Resource) int {
	return r.table.capacity[of] - r.table.usage.Reserved[of] + r.cost[of]
}

func (r *Reservation) fitsEdge(of Resource, d demand) bool {
	free := r.free(of)
	if of == Requests && r.who.isEndUser() {
		free -= r.table.capacity[of] / staffShare
	}
	largest := (free + reservationShare - 1) / reservationShare // rounded up, so that the last unit can be used
	return r.cost[of]+d.more[of] <= largest
}

// checkCaller applies the limit of e, which is the entry of the caller or of its tenant.
func (r *Reservation) checkCaller(e *entry, d demand, now time.Time) refusal {
	if e.limit == nil {
		return refusal{}
	}
	for of := range Methods {
		has := e.reserved[of] - r.cost[of]
		// Only the caller's other reservations count, so that it can always get one, even if that exceeds its share. Live
		// memory is never given back unless the caller wants to, so a few such reservations could take all of it for good.
		counted := has
		if of == ListBytes {
			counted = e.reserved[of] + d.more[of]
		}
		if d.more[of] == 0 || counted == 0 || r.isSmall(of, d) {
			continue
		}
		if of == Streams && e.who.isEndUser() && has >= userStreams {
			return refusal{kind: overMaximum, limit: e.limit, resource: of, has: has}
		}
		share := (r.free(of) + has) * e.share / 100 // of what the other callers leave free
		shortage := e == r.entry && r.isShort(of, d)
		if shortage {
			share /= shortageDivisor
		}
		if counted >= share {
			return refusal{kind: overShare, limit: e.limit, resource: of, has: has, shortage: shortage}
		}
	}
	if wait := e.wait(now); wait > 0 && d.more.isRequest() {
		return refusal{kind: overRate, limit: e.limit, wait: wait}
	}
	return refusal{}
}

// isShort reports whether a lack of memory reduces the caller's share of a resource. Subscriptions are also counted, because
// a burst of them shows in the measured memory only after a garbage collection, and then stays.
func (r *Reservation) isShort(of Resource, d demand) bool {
	t := r.table
	return d.shortage || of == Subscriptions && r.who.isEndUser() && t.usage.Reserved[of]*subscriptionBytes > t.shortAbove/2
}

// attach sets r.entry, and keeps it in the table until detach. table.mu must be held, as for detach and record.
func (r *Reservation) attach() {
	if r.entry != nil {
		return
	}
	r.entry = r.table.entryOf(r.who)
	for e := r.entry; e != nil; e = e.tenant {
		e.reservations++
	}
}

func (r *Reservation) detach() {
	for e := r.entry; e != nil; e = e.tenant {
		e.reservations--
	}
	r.entry = nil
}

// record adds n, which may be negative, to the reservation, its caller, the caller's tenant and the edge.
func (r *Reservation) record(of Resource, n int) {
	r.cost[of] += n
	r.table.usage.Reserved[of] += n
	for e := r.entry; e != nil; e = e.tenant {
		e.reserved[of] += n
	}
}

type contextKey struct{}

// NewContext returns the context for a request of a caller. If that is an end user, budget.From then returns its budget,
// and EmptyFrom a reservation for it.
func (t *Table) NewContext(ctx context.Context, who Caller) context.Context {
	if !who.isEndUser() {
		return ctx
	}
	return context.WithValue(budget.With(ctx, t.Budget(who)), contextKey{}, t.Empty(who))
}

// EmptyFrom returns an empty reservation for the end user of a request, or the zero value if it has none.
func EmptyFrom(ctx context.Context) Reservation {
	r, _ := ctx.Value(contextKey{}).(Reservation)
	return r
}

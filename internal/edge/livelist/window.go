package livelist

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

const (
	// maxRows applies to a list without a limit, and maxLimit to one that grows by pages. maxBytes applies to both.
	maxRows  = 1000
	maxLimit = 10_000
	maxBytes = 4 << 20
	// entryBytes estimates the memory of an entry, apart from the encoded size of its row.
	entryBytes = 400
	// literalBytes estimates the memory of a value after IN, which has its own set of windows in the index.
	literalBytes = 300
	// minReserve is the number of rows that a window keeps beyond its limit, in addition to a quarter of that limit.
	minReserve = 32
)

// query identifies a window. Subscribers with equal queries share it.
type query struct {
	filter, orderBy string
	limit           int
	// audience is the caller, without the fields that cannot affect which instances the list has.
	audience txn.Caller
}

// window holds the first instances that match a query, in order.
type window struct {
	query
	pgtype.Selection
	rule *access.Rule
	// level is the level at which the audience must see a member. It is Full if the filter or the order has a private
	// field, whose value the list would otherwise reveal.
	level access.Level
	// masks is true if the audience may not see all of a row.
	masks bool
	// need is the number of entries that determine the list, and capacity is the number that the window keeps.
	need, capacity int
	// state is the list as of the last cut for which the window had enough entries.
	state atomic.Pointer[state]
	// pace spreads the updates of the subscribers over time.
	pace *rate.Limiter
	// creator pays for the first load, even if it leaves meanwhile.
	creator budget.Account

	// ctx is done once the window has ended.
	ctx    context.Context //nolint:containedctx // it sets the lifetime of the window
	cancel context.CancelFunc

	// The tracker's mutex guards the remaining fields.

	subscribers map[*subscriber]struct{}
	// unpaid is the time that the window has taken since its subscribers were last charged.
	unpaid time.Duration
	// reservation counts the entries toward the memory of owner, which may have left. Further subscribers add none.
	reservation admission.Reservation
	owner       *subscriber
	// entries holds all members up to and including bound, as of the tracker's cut. If bound is nil, there are no others.
	entries []entry
	bound   pgtype.SortKey
	// current is true if state is as of the tracker's cut.
	current bool
	// short is the time since which the window has lacked the entries for a current state, or zero.
	short time.Time
	// expiry fires when the window reaches its maximum age.
	expiry *time.Timer
	// indexed is true while the index has the window.
	indexed bool
	// loading is true while a load is waiting or running.
	loading bool
}

// subscriber is a stream that follows a window.
type subscriber struct {
	account budget.Account
	// memory stays empty. A window reserves its memory in a copy.
	memory admission.Reservation
	end    context.CancelCauseFunc
}

// entry is a member of a window.
type entry struct {
	*row
	sort pgtype.SortKey
}

// newWindow returns the window that a caller needs, without any entries.
func newWindow(s pgtype.Selection, limit int, rules *access.Rules, caller txn.Caller) *window {
	w := &window{query: query{s.Where, s.OrderBy, limit, caller}, Selection: s, rule: rules.Concern(s.Concern), level: access.Shared}
	w.subscribers = map[*subscriber]struct{}{}
	w.pace = stream.NewPace()
	w.need, w.capacity = limit, limit+limit/4+minReserve
	if limit == 0 { // one more row than a list may have proves that it is too large
		w.need, w.capacity = maxRows+1, maxRows+1
	}
	if slices.ContainsFunc(s.Filter.Paths, w.isPrivate) ||
		slices.ContainsFunc(s.Sorter.Order, func(o pgtype.Order) bool { return w.isPrivate(o.Path) }) {
		w.level = access.Full
	}
	w.masks = caller.EndUser && (w.rule.HasPrivate() || rules.Nests(s.New()))
	switch {
	case !caller.EndUser:
		w.audience = txn.Caller{}
	// The rows, or what is shown of them, depend on the user, so the audience stays the caller.
	case w.rule.Custom, w.rule.OwnersOnly(caller), w.rule.ListsOwnMemberships(caller), w.level == access.Full, rules.Nests(s.New()):
	case w.rule.HasListScope(caller):
		w.audience = txn.Caller{EndUser: true, Tenant: caller.Tenant, Role: caller.Role}
	default:
		w.audience = txn.Caller{EndUser: true}
	}
	return w
}

func (w *window) isPrivate(p pgtype.Path) bool { return w.rule.IsPrivate(p.Name, p.Sensitive) }

// includes reports whether a row is a member.
func (w *window) includes(r *row) bool {
	return r.message != nil && w.Filter.Matches(&r.fields) && w.rule.Level(w.audience, r.message) >= w.level
}

// sizeOf returns the size with which a row counts toward the limits.
func (w *window) sizeOf(r *row) int {
	if w.masks {
		return admission.Coarse(r.size)
	}
	return r.size
}

func (w *window) entryOf(r *row) entry {
	return entry{r, w.Sorter.Key(r.key, &r.fields)}
}

// within reports whether a sort key is not beyond a bound, which may be nil.
func (w *window) within(key, bound pgtype.SortKey) bool {
	return bound == nil || w.Sorter.Compare(key, bound) <= 0
}

// search returns the index at which entries has, or would have, a sort key.
func (w *window) search(key pgtype.SortKey) int {
	i, _ := slices.BinarySearchFunc(w.entries, key, func(e entry, key pgtype.SortKey) int { return w.Sorter.Compare(e.sort, key) })
	return i
}

// fitting returns the number of entries up to and including the first that exceeds maxBytes, and whether there is one.
func (w *window) fitting() (n int, exceeded bool) {
	size := 0
	for i, e := range w.entries {
		size += w.sizeOf(e.row)
		if size > maxBytes {
			return i + 1, true
		}
	}
	return len(w.entries), false
}

// bytes estimates the memory of the filter and of the entries, as if no other window shared their rows.
func (w *window) bytes() (n int) {
	n = 2*len(w.filter) + w.Filter.Listed*literalBytes // the text, and the literals that were parsed from it
	for _, e := range w.entries {
		n += entryBytes + w.sizeOf(e.row)
	}
	return n
}

// publish makes the first entries the window's state.
func (w *window) publish() {
	rows := make([]*row, min(len(w.entries), w.need))
	for i := range rows {
		rows[i] = w.entries[i].row
	}
	if !w.current || !slices.Equal(rows, w.state.Load().rows) { // new subscribers wait for a current state
		w.replace(&state{rows: rows})
	}
	w.current = true
	w.short = time.Time{}
}

// replace sets the state, and wakes the subscribers.
func (w *window) replace(next *state) {
	next.replaced = make(chan struct{})
	last := w.state.Load()
	if last != nil {
		next.number = last.number + 1
		// Deferred, so that a subscriber that wakes up finds the new state.
		defer close(last.replaced)
	}
	w.state.Store(next)
}

func errTooLarge() error {
	st := status.Newf(codes.ResourceExhausted,
		"a live list can have %d MiB, and without a limit %d rows; use a lower limit or a narrower filter",
		maxBytes>>20, maxRows)
	if detailed, err := st.WithDetails(&errdetails.ErrorInfo{Reason: errreason.ListTooLarge, Domain: errreason.Domain}); err == nil {
		st = detailed
	}
	return st.Err()
}

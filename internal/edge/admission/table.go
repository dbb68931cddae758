package admission

import (
	"cmp"
	"maps"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/heap"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// anyName names the limit for callers that have no more specific one.
	anyName = "*"
	// Below fewCallers, a table does not look for idle callers. At maxCallers, it counts all further ones of a kind as one.
	fewCallers, maxCallers = 1000, 100_000
	// sweepInterval is the minimum time between searches for idle callers in a table that has maxCallers.
	sweepInterval = time.Second
)

// Config configures a Table.
type Config struct {
	// Capacity is what all callers may reserve together.
	Capacity Cost
	// Limits are the initial limits per caller.
	Limits []*platformv1.CallerLimit
	// Now is the clock for rates. It is required.
	Now func() time.Time
	// Notes gets the remedies that the refusals of end users lack. It may be nil.
	Notes *staffnote.Log
}

// Table knows what each caller of an edge uses. It is safe for concurrent use.
type Table struct {
	capacity Cost
	now      func() time.Time
	budgets  *budget.Ledger
	notes    *staffnote.Log
	// full has the refusal for each resource of which the edge has no more. An overloaded edge must not allocate for it.
	full [resources]*status.Status
	// Memory is short while the live data of the process exceeds shortAbove.
	shortAbove int
	memory     heap.Gauge
	ranking    ranking

	mu      sync.Mutex
	limits  map[string]*platformv1.CallerLimit
	callers map[Caller]*entry
	sweepAt int       // the number of callers at which the idle ones are evicted
	sweptAt time.Time // the time of the last eviction
	latest  time.Time // the time of the last reservation
	usage   Usage
}

// NewTable returns a table in which nothing is reserved.
func NewTable(cfg Config) *Table {
	t := &Table{
		capacity: cfg.Capacity, now: cfg.Now, notes: cfg.Notes, budgets: budget.NewLedger(), shortAbove: heap.Capacity() / 3 * 2,
		callers: map[Caller]*entry{}, sweepAt: fewCallers, usage: Usage{Limited: map[string]uint64{}},
	}
	for r := range Methods {
		t.full[r] = fullStatus(r, cfg.Capacity[r])
	}
	t.SetLimits(cfg.Limits)
	return t
}

// SetLimits replaces the limits per caller. It does not reset the callers' usage.
func (t *Table) SetLimits(list []*platformv1.CallerLimit) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.budgets.SetLimits(list)
	t.limits = map[string]*platformv1.CallerLimit{}
	// Anyone may be able to sign up, so end users are never unlimited by default.
	for _, kind := range []string{kindUser, auth.KindAnonymous} {
		name := kind + ":" + anyName
		t.limits[name] = &platformv1.CallerLimit{Caller: &name, Rate: new(int32(100)), Burst: new(int32(500))}
	}
	for _, l := range list {
		t.limits[l.GetCaller()] = l
	}
	for who, e := range t.callers {
		e.setLimit(t.limitOf(who), t.now())
	}
}

// limitOf returns the most specific limit for a caller, or nil. The "*" limit does not apply to the platform's own
// schedules and sources, or to end users, for whom there is always a more specific limit.
func (t *Table) limitOf(who Caller) *platformv1.CallerLimit {
	l := cmp.Or(t.limits[who.String()], t.limits[who.Kind+":"+anyName])
	if l == nil && who.Kind != auth.KindSchedule && who.Kind != auth.KindSource {
		l = t.limits[anyName]
	}
	return l
}

// entryOf returns the entry of a caller, which it creates if necessary. t.mu must be held.
func (t *Table) entryOf(who Caller) *entry {
	e := t.callers[who]
	if e == nil {
		t.sweep()
		e = t.track(who)
	}
	// The tenant's entry may have been evicted since the user's last request. While the user has reservations, it must
	// not be replaced, because they are part of it. An entry that further users share has no tenant.
	if e.who.tenant != "" && e.reservations == 0 {
		e.tenant = t.track(Caller{Kind: kindTenant, Name: who.tenant})
	}
	return e
}

// track is like entryOf, but never evicts a caller.
func (t *Table) track(who Caller) *entry {
	if t.callers[who] == nil && len(t.callers) >= maxCallers {
		who = Caller{Kind: who.Kind, Name: anyName}
	}
	e := t.callers[who]
	if e == nil {
		e = &entry{who: who}
		e.setLimit(t.limitOf(who), t.now())
		t.callers[who] = e
	}
	return e
}

// sweep evicts the idle callers if the table has doubled, or is full.
func (t *Table) sweep() {
	now := t.now()
	justSwept := len(t.callers) >= maxCallers && now.Sub(t.sweptAt).Abs() < sweepInterval
	if len(t.callers) < t.sweepAt || justSwept {
		return
	}
	maps.DeleteFunc(t.callers, func(_ Caller, e *entry) bool { return e.isIdle(now) })
	t.sweepAt = min(max(fewCallers, 2*len(t.callers)), maxCallers)
	t.sweptAt = now
}

// Budget returns the budget of a caller, which is the zero Account unless it is an end user.
func (t *Table) Budget(who Caller) budget.Account {
	return t.budgets.Account(who.Kind, who.Name, who.tenant)
}

// Throttle refuses the requests of an end user who is over budget at a processor.
func (t *Table) Throttle(notice *rkcyv1.Throttle) { t.budgets.Adopt(notice) }

// ChargeAppend charges the caller of a transaction that the edge writes to the log, if that is an end user.
func (t *Table) ChargeAppend(request *rkcyv1.Transaction, bytes int) {
	t.budgets.ChargeAppend(request, bytes)
}

// CountOverBudget counts a request that was admitted, and has then found its caller over budget.
func (t *Table) CountOverBudget(who Caller) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.countRefusal(t.entryOf(who))
}

// countRefusal counts a refusal by the limit of e. t.mu must be held.
func (t *Table) countRefusal(e *entry) {
	e.refused.add(t.now())
	t.usage.Limited[e.limit.GetCaller()]++
}

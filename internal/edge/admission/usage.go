package admission

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"
)

// Usage describes what all callers together use.
type Usage struct {
	Reserved Cost
	// Shed counts the refusals because the edge had next to nothing left of a resource.
	Shed uint64
	// Limited counts the refusals by each entry of the limits per caller.
	Limited map[string]uint64
}

// Usage returns the current usage.
func (t *Table) Usage() Usage {
	t.mu.Lock()
	defer t.mu.Unlock()
	u := t.usage
	u.Limited = maps.Clone(u.Limited)
	return u
}

// Quota is what a caller can still request.
type Quota struct {
	// Free is the number of requests for which the edge has room.
	Free int
	// Rate is the caller's limit per second, or 0. Remaining is what is left of its burst, and Wait is positive if that is 0.
	Rate, Remaining int
	Wait            time.Duration
}

// Quota returns the quota of a caller.
func (t *Table) Quota(who Caller) Quota {
	t.mu.Lock()
	defer t.mu.Unlock()
	q := Quota{Free: t.capacity[Requests] - t.usage.Reserved[Requests]}
	if e, now := t.entryOf(who), t.now(); e.bucket != nil {
		q.Rate = int(e.limit.GetRate())
		q.Remaining = max(0, int(e.bucket.TokensAt(now)))
		q.Wait = e.wait(now)
	}
	return q
}

// CallerUse describes one caller's recent use of an edge.
type CallerUse struct {
	// Caller is the end user, tenant, principal or address, in the format of CallerLimit.caller.
	Caller string
	// Limit names the entry of the limits per caller that applies, or is empty if none does.
	Limit string
	// InFlight is the number of the caller's requests in progress.
	InFlight int
	// Requests is the number of requests admitted in about the last minute.
	Requests int
	// Rejected is the number of requests that the caller's limit rejected in about the last minute.
	Rejected int
	// BudgetUsed is the percentage of the caller's budget that is spent.
	BudgetUsed int
}

// rankInterval is how long a ranking of more than fewCallers callers is reused.
const rankInterval = 5 * time.Second

// ranking is the last result of Table.Busiest. Its lock is taken before the table's.
type ranking struct {
	sync.Mutex
	list    []CallerUse
	at      time.Time
	scanned int // including the idle callers
}

// Busiest returns up to n of the recently most active callers: first those who are being limited, then the busiest.
func (t *Table) Busiest(n int) []CallerUse {
	r := &t.ranking
	r.Lock()
	defer r.Unlock()
	// No request is admitted while the callers are copied, and every open tab of the portal polls this list.
	if now := t.now(); r.scanned <= fewCallers || now.Sub(r.at).Abs() >= rankInterval {
		r.list, r.scanned = t.active(now)
		r.at = now
		slices.SortFunc(r.list, func(a, b CallerUse) int {
			return cmp.Or(b.Rejected-a.Rejected, b.Requests+b.InFlight-a.Requests-a.InFlight, strings.Compare(a.Caller, b.Caller))
		})
	}
	return slices.Clone(r.list[:min(n, len(r.list))])
}

// active returns the callers that have recently been active, in no particular order, and the number of all known ones.
func (t *Table) active(now time.Time) ([]CallerUse, int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := make([]CallerUse, 0, len(t.callers))
	for who, e := range t.callers {
		u := CallerUse{
			Limit: e.limit.GetCaller(), InFlight: e.reserved[Requests], BudgetUsed: t.Budget(who).Used(),
			Requests: int(math.Round(e.admitted.count(now))), Rejected: int(math.Round(e.refused.count(now))),
		}
		if u.InFlight+u.Requests+u.Rejected+u.BudgetUsed > 0 {
			u.Caller = who.String()
			out = append(out, u)
		}
	}
	return out, len(t.callers)
}

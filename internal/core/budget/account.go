package budget

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Account is the budget of one caller in a Ledger. The zero Account has no limit.
type Account struct {
	ledger *Ledger
	entry  entry
	key    uint64
	// tab, if not nil, collects the charges in place of a ledger; see WithTab.
	tab *atomic.Int64
}

// charge sets the budget back by the time in which the caller earns cost, but by at most limit. It returns the time
// until the budget is full again.
func (a Account) charge(cost, limit time.Duration) time.Duration {
	if a.tab != nil {
		a.tab.Add(int64(cost))
	}
	l := a.ledger
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	rate := l.rate(a.entry)
	if rate == 0 {
		return 0
	}
	now, b := time.Since(l.start), l.balances[a.key]
	b.fullAt = max(b.fullAt, now)
	if cost > 0 { // merely reading a budget must not add a balance to the ledger
		b.fullAt += min(cost*1000/time.Duration(rate), limit)
		l.store(a.key, b)
	}
	return b.fullAt - now
}

// Charge takes cost from the budget, even if that overdraws it. It takes at most a full budget, so that a query that
// hangs in an outage does not lock its caller out.
func (a Account) Charge(cost time.Duration) { a.charge(cost, window) }

// ChargeSince charges for the time since began.
func (a Account) ChargeSince(began time.Time) { a.Charge(time.Since(began)) }

// Rate returns what the caller earns per second, or 0 if it has no limit.
func (a Account) Rate() time.Duration {
	if a.ledger == nil {
		return 0
	}
	a.ledger.mu.Lock()
	defer a.ledger.mu.Unlock()
	return time.Duration(a.ledger.rate(a.entry)) * time.Millisecond
}

// Used returns the percentage of the budget that is spent. Above 100, the caller is over budget.
func (a Account) Used() int { return int(100 * a.charge(0, 0) / window) }

// ThrottleTime returns the time until the caller is within its budget again, or 0.
func (a Account) ThrottleTime() time.Duration { return max(a.charge(0, 0)-window, 0) }

// Check returns the error Exhausted if the caller is over budget.
func (a Account) Check() error {
	if wait := a.ThrottleTime(); wait > 0 {
		return Exhausted(wait)
	}
	return nil
}

// Prepay charges for work that has not begun, or returns the error Exhausted. It needs a quarter of the budget to be
// left. If it could overdraw the budget, the request that has just paid would be refused at its next query.
func (a Account) Prepay(cost time.Duration) error {
	if wait := a.charge(0, 0) - window*3/4; wait > 0 {
		return Exhausted(wait)
	}
	a.Charge(cost)
	return nil
}

// Refund takes back a Prepay.
func (a Account) Refund(cost time.Duration) {
	rate := a.Rate()
	if rate == 0 {
		return
	}
	a.ledger.mu.Lock()
	defer a.ledger.mu.Unlock()
	if b, ok := a.ledger.balances[a.key]; ok { // otherwise the budget has refilled
		b.fullAt -= min(cost*1000/(rate/time.Millisecond), window)
		a.ledger.balances[a.key] = b
	}
}

// Pace charges for a message of a stream, and waits until half of the budget is left. Streams thus slow down instead
// of failing, and leave the other half for requests.
func (a Account) Pace(ctx context.Context, bytes int) error {
	return a.Spend(ctx, messagePrice+Bytes(bytes))
}

// Spend is like Pace for any cost.
func (a Account) Spend(ctx context.Context, cost time.Duration) error {
	if wait := a.charge(cost, window) - window/2; wait > 0 {
		return supervise.Sleep(ctx, wait)
	}
	return nil
}

// ForLookups returns a second budget of the same size, for searches of the log. Their cost depends on the traffic of
// others, so it must not overdraw the budget.
func (a Account) ForLookups() Account {
	a.key = ^a.key
	return a
}

// ForFrames returns a third one, for reading the frames of WebSockets. Their pauses must not delay the refusals that
// tell a caller that it is over budget.
func (a Account) ForFrames() Account {
	a.key++
	return a
}

type requestKey struct{}

type request struct {
	Account
	querying atomic.Bool
}

// With returns the context of a request that is charged to a.
func With(ctx context.Context, a Account) context.Context {
	if a.Rate() == 0 {
		return ctx
	}
	return context.WithValue(ctx, requestKey{}, &request{Account: a})
}

// WithTab returns a context for work that several callers share. Its account has no limit, and total returns what has been
// charged to it, so that the cost can be divided afterward.
func WithTab(ctx context.Context) (_ context.Context, total func() time.Duration) {
	tab := new(atomic.Int64)
	ctx = context.WithValue(ctx, requestKey{}, &request{Account: Account{tab: tab}})
	return ctx, func() time.Duration { return time.Duration(tab.Load()) }
}

// From returns the account of a request, which is the zero Account if the caller has no budget.
func From(ctx context.Context) Account {
	if r, ok := ctx.Value(requestKey{}).(*request); ok {
		return r.Account
	}
	return Account{}
}

// BeginQuery waits until no other request of the caller is querying the database, and then fails if the caller is over budget.
// Nobody knows the cost of a query in advance, so each must be paid for before the next one starts. If BeginQuery succeeds,
// the caller must call done.
func BeginQuery(ctx context.Context) (done func(), err error) {
	r, ok := ctx.Value(requestKey{}).(*request)
	if !ok || r.tab != nil || r.querying.Load() { // a nested query would wait for its own request
		return func() {}, nil
	}
	ticket, err := r.ledger.queries.Acquire(ctx, r.key)
	if err != nil {
		return nil, txn.Errorf(errcode.Unavailable, "the request ended while it waited for the caller's other queries; try again")
	}
	if err := r.Check(); err != nil {
		ticket.Leave()
		return nil, err
	}
	r.querying.Store(true)
	return func() {
		r.querying.Store(false)
		ticket.Leave()
	}, nil
}

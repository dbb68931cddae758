// Package budget charges end users, including anonymous ones, for the time that their requests take. Each edge and each processor
// has a Ledger. See docs/design/limits.md#budgets.
//
// The package must not depend on the edge, the engine or the database driver, which all use it.
package budget

import (
	"hash/maphash"
	"maps"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/limit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// User and Anonymous are the kinds of callers that have a budget.
const User, Anonymous = "user", "anonymous"

// These are the prices of what is not measured with a clock.
const (
	// KeyPrice is for reading one instance.
	KeyPrice = 100 * time.Microsecond
	// ConnectionPrice is for replacing a connection to the database.
	ConnectionPrice = 10 * time.Millisecond
	// PasswordPrice is for hashing a password.
	PasswordPrice = 50 * time.Millisecond
	// FollowPrice is for an edge's part in the rerun of a live query: it submits the run, and then watches what that has read.
	FollowPrice = 300 * time.Microsecond
	// UpdatePrice is for waking a subscription and its connection.
	UpdatePrice = 100 * time.Microsecond

	messagePrice = 35 * time.Microsecond
	bytePrice    = 50 * time.Nanosecond
	// streamedPrice is lower, because the edge neither decodes nor keeps such a byte. The default budget buys 10 MB per second.
	streamedPrice = 10 * time.Nanosecond
	// loggedPrice stands for disk space rather than time: the brokers keep a byte for a week. The default budget buys
	// 100 KB per second.
	loggedPrice = time.Microsecond
)

// Bytes returns the price of receiving or sending n bytes.
func Bytes(n int) time.Duration { return time.Duration(n) * bytePrice }

// Streamed returns the price of n bytes of a body that a route streams.
func Streamed(n int) time.Duration { return time.Duration(n) * streamedPrice }

// Logged returns the price of writing n bytes to the log.
func Logged(n int) time.Duration { return time.Duration(n) * loggedPrice }

const (
	// window is the time in which an empty budget refills.
	window = 20 * time.Second
	// maxRun limits the time for which one run of a transaction sets a budget back. The process may have been frozen.
	maxRun = 3 * window
	// fewBalances is the number of balances below which a ledger does not look for full ones.
	fewBalances = 1000
)

// Ledger holds the budgets of all callers. It is safe for concurrent use.
type Ledger struct {
	seed  maphash.Seed
	start time.Time
	// These have a line for each Account.key; see BeginQuery and Turn.
	queries, turns, updates limit.Queue[uint64]
	// large has a place for each Turn that works on a large value.
	large limit.Queue[uint64]

	mu sync.Mutex
	// rates holds CallerLimit.budget_ms by entry.
	rates map[entry]int32
	// balances is indexed by Account.key. A budget that is full needs no balance.
	balances map[uint64]balance
	sweepAt  int
}

// entry is CallerLimit.caller, split at its colon.
type entry struct{ kind, name string }

type balance struct {
	// fullAt is the time, since Ledger.start, at which the budget will have refilled. The caller is over budget while that
	// is more than a window away.
	fullAt time.Duration
	// last is the transaction that BeginRun has admitted last.
	last txn.ID
}

// NewLedger returns a ledger in which every caller has the default budget.
func NewLedger() *Ledger {
	return &Ledger{
		seed: maphash.MakeSeed(), start: time.Now(), balances: map[uint64]balance{},
		large: limit.Queue[uint64]{Places: maxLargeTurns},
	}
}

// SetLimits replaces the sizes of the budgets.
func (l *Ledger) SetLimits(limits []*platformv1.CallerLimit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rates = map[entry]int32{}
	for _, one := range limits {
		kind, name, _ := strings.Cut(one.GetCaller(), ":")
		l.rates[entry{kind, name}] = one.GetBudgetMs()
	}
}

// Account returns the account of a caller. It is the zero Account unless kind is User or Anonymous.
func (l *Ledger) Account(kind, name, tenant string) Account {
	if kind != User && kind != Anonymous {
		return Account{}
	}
	var key uint64 // a hash, so that the ledger keeps no part of a request alive
	for _, part := range [...]string{kind, name, tenant} {
		key = 31*key + maphash.String(l.seed, part)
	}
	return Account{ledger: l, entry: entry{kind, name}, key: key}
}

// endUser is a message that names an end user: a Transaction or a Throttle.
type endUser interface {
	GetCaller() string
	GetCallerName() string
	GetCallerTenant() string
}

// accountOf returns the account that an edge has for the same end user.
func (l *Ledger) accountOf(u endUser) Account {
	if u.GetCallerName() == "" {
		return l.Account(Anonymous, strings.TrimPrefix(u.GetCaller(), Anonymous+":"), "")
	}
	return l.Account(User, u.GetCallerName(), u.GetCallerTenant())
}

// rate returns the milliseconds per second of a caller, or 0 if it has no limit. l.mu must be held.
func (l *Ledger) rate(e entry) int32 {
	if rate, ok := l.rates[e]; ok {
		return rate
	}
	if rate, ok := l.rates[entry{e.kind, "*"}]; ok {
		return rate
	}
	return platformv1.Default_CallerLimit_BudgetMs
}

// store sets a balance. Whenever their number has doubled, it first drops those that are full. l.mu must be held.
func (l *Ledger) store(key uint64, b balance) {
	if len(l.balances) >= l.sweepAt {
		now := time.Since(l.start)
		maps.DeleteFunc(l.balances, func(_ uint64, b balance) bool { return b.fullAt <= now })
		l.sweepAt = max(fewBalances, 2*len(l.balances))
	}
	l.balances[key] = b
}

// BeginRun implements engine.Budgets.
func (l *Ledger) BeginRun(t *rkcyv1.Transaction) (now time.Time, wait time.Duration) {
	now = time.Now()
	if txnstate.IsRerun(t) { // AdmitRerun decides, and never makes the edge refuse the caller's requests
		return now, 0
	}
	a := l.accountOf(t)
	l.mu.Lock()
	defer l.mu.Unlock()
	b, id := l.balances[a.key], txn.ID(t.GetId())
	wait = b.fullAt - now.Sub(l.start) - window
	// The transaction that has overdrawn the budget may finish. Otherwise one that takes several runs would be stopped
	// by its own first run, on every retry.
	if wait > 0 && id != b.last && l.rate(a.entry) != 0 {
		return now, wait
	}
	b.last = id
	l.store(a.key, b)
	return now, 0
}

// EndRun charges the caller of t for the time since began, and for the bytes that t has added to the batch. Of those,
// logged go to the journal.
func (l *Ledger) EndRun(t *rkcyv1.Transaction, began time.Time, bytes, logged int) {
	l.accountOf(t).charge(time.Since(began)+Bytes(bytes-logged)+Logged(logged), maxRun)
}

// ChargeAppend charges the caller of t for a request that an edge writes to a process topic. The processor charges only
// for what it writes itself, which is little if the function refuses the request.
func (l *Ledger) ChargeAppend(t *rkcyv1.Transaction, bytes int) {
	if !t.GetEndUser() {
		return
	}
	if txnstate.IsRerun(t) {
		l.accountOf(t).ChargeRerun(Logged(bytes))
		return
	}
	l.accountOf(t).charge(Logged(bytes), maxRun)
}

// Adopt throttles a caller whom a processor has throttled. It is idempotent.
func (l *Ledger) Adopt(d *rkcyv1.Throttle) {
	wait := time.Until(time.UnixMilli(d.GetUntilMs()))
	if wait <= 0 { // a takeover has sent it again
		return
	}
	a := l.accountOf(d)
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.balances[a.key]
	b.fullAt = max(b.fullAt, time.Since(l.start)+window+min(wait, maxRun)) // the processor's clock may be wrong
	l.store(a.key, b)
}

// Exhausted returns the error for a caller who stays over budget for the given time.
func Exhausted(wait time.Duration) *txn.Error {
	waitMs := quantity.CeilMs(wait)
	return txn.Errorf(errcode.ResourceExhausted,
		"the caller's recent requests have used up its budget; try again in %v%s", time.Duration(waitMs)*time.Millisecond,
		staffnote.New("the limit is budget_ms of edge.callers in the platform file")).
		With("kind", "budget").With(errdetail.RetryAfter, strconv.FormatInt(waitMs, 10))
}

// WaitOf returns the time to wait if e comes from Exhausted, and otherwise 0.
func WaitOf(e *txn.Error) time.Duration { return waitOf(e, "budget") }

func waitOf(e *txn.Error, kind string) time.Duration {
	if e.Code != errcode.ResourceExhausted || e.Details["kind"] != kind || errdetail.Final(e.Details) {
		return 0
	}
	ms, _ := strconv.ParseInt(e.Details[errdetail.RetryAfter], 10, 64)
	return time.Duration(ms) * time.Millisecond
}

package faults

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"google.golang.org/grpc/codes"

	tellerv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/teller/proto/teller/v1"
)

const (
	// branchTotal is the sum of the accounts of a branch, after every write.
	branchTotal = 1000
	// branchSize is the largest number of accounts in a branch.
	branchSize = 12
)

// accountID is so long that the list of a branch splits into pages and merges again.
func accountID(branch int32, n int) string {
	return fmt.Sprintf("b%d-%02d%s", branch, n, strings.Repeat("_", 400))
}

// book is a state of one branch. It and its accounts never change once it has been written.
type book map[string]*tellerv1.Account

// randomWrite returns a write that keeps the sum, and the state after it.
func (b book) randomWrite(rng *rand.Rand, branch int32, stamp int64) (*tellerv1.Changes, book) {
	changes, next := &tellerv1.Changes{}, book{}
	maps.Copy(next, b)
	put := func(id string, balance int64) {
		next[id] = &tellerv1.Account{Id: id, Branch: branch, Balance: balance, Stamp: stamp}
		changes.Put = append(changes.Put, next[id])
	}
	to := accountID(branch, rng.IntN(branchSize))
	if len(b) == 0 {
		put(to, branchTotal)
		return changes, next
	}
	from := slices.Sorted(maps.Keys(b))[rng.IntN(len(b))]
	has := b[from].GetBalance()
	switch {
	case from == to: // the account is deleted and created again
		changes.Delete = []string{from}
		put(to, has)
	case rng.IntN(3) == 0:
		changes.Delete = []string{from}
		delete(next, from)
		put(to, b[to].GetBalance()+has)
	default:
		amount := rng.Int64N(has + 1)
		put(from, has-amount)
		put(to, b[to].GetBalance()+amount)
	}
	return changes, next
}

// finding returns what a subscriber must get for a question in this state.
func (b book) finding(q *tellerv1.Question) string {
	sorted := slices.SortedFunc(maps.Values(b), func(x, y *tellerv1.Account) int {
		return cmp.Or(cmp.Compare(x.GetBalance(), y.GetBalance()), cmp.Compare(x.GetId(), y.GetId()))
	})
	switch q.GetKind() {
	case tellerv1.Question_SUM:
		return statement(sorted...)
	case tellerv1.Question_ONE:
		if b[q.GetId()] == nil {
			return codes.NotFound.String()
		}
		return statement(b[q.GetId()])
	case tellerv1.Question_RANGE:
		var ids []string
		for _, a := range sorted {
			if q.GetLow() <= a.GetBalance() && a.GetBalance() < q.GetHigh() {
				ids = append(ids, a.GetId())
			}
		}
		return fmt.Sprintf("%.5s", ids)
	default:
		if len(sorted) == 0 {
			return codes.NotFound.String()
		}
		richest := sorted[len(sorted)-1]
		if richest.GetBalance()%2 == 1 {
			return fmt.Sprint(codes.FailedPrecondition, ": ", statement(richest))
		}
		return statement(richest)
	}
}

// branchModel knows every state of a branch. The branch has one writer, who repeats a write until it is acknowledged, so
// their order is the serial order.
type branchModel struct {
	mu sync.Mutex
	// states starts with the empty one. The last may belong to a write that is in flight.
	states []book
	// acknowledged is an index of states.
	acknowledged int
}

// latest returns the state after the last acknowledged write, and its index.
func (m *branchModel) latest() (book, int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.states[m.acknowledged], m.acknowledged
}

// begin adds the state after a write that is about to be sent.
func (m *branchModel) begin(next book) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.states = append(m.states, next)
}

func (m *branchModel) acknowledge() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.acknowledged++
}

// These begin the descriptions of violations.
const (
	tornValue  = "a value matches no state"
	oldValue   = "a value has gone back in time"
	staleValue = "a subscriber has missed the last change"
)

// explain returns the index of the first state, from a given one on, that has a finding.
func (m *branchModel) explain(q *tellerv1.Question, finding string, from int) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i := from; i < len(m.states); i++ {
		if m.states[i].finding(q) == finding {
			return i, nil
		}
	}
	for i, state := range slices.Backward(m.states[:from]) {
		if state.finding(q) == finding {
			return 0, fmt.Errorf("%s: %q is from write %d, but the subscriber knew of write %d", oldValue, finding, i, from)
		}
	}
	return 0, fmt.Errorf("%s: got %q, and write %d has left %q", tornValue, finding, from, m.states[from].finding(q))
}

package logreader

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// States of a transaction, as the admin API reports them.
const (
	// StateUnknown means that no record of the transaction was found.
	StateUnknown = "unknown"
	// StateRunning means that the transaction has started and none of the other states applies.
	StateRunning = "running"
	// StateWaiting means that a visit is in the queue of a lock.
	StateWaiting = "waiting"
	// StateDelayed means that a visit waits for its start time or for a retry.
	StateDelayed = "delayed"
	// StateSleeping means that a saga sleeps.
	StateSleeping = "sleeping"
	// StateAwaiting means that a saga waits for an instance to change.
	StateAwaiting = "awaiting"
	// StateCalling means that a visit waits for an external call.
	StateCalling = "calling"
	// StateStuck means that a saga can neither finish nor be undone, and waits for an operator.
	StateStuck = "stuck"
	// StateCommitted means that the transaction took effect.
	StateCommitted = "committed"
	// StateAborted means that the transaction ended with an error.
	StateAborted = "aborted"
)

// Further states that only a Wait can have.
const (
	// StatePrepared means that the transaction holds a lock, whose commit or abort marker has not
	// arrived yet.
	StatePrepared = "prepared"
	// StateRestarting means that the transaction lost a conflict and has a restart placeholder in
	// the lock's queue.
	StateRestarting = "restarting"
	// StateKeyRunning means that the transaction has an idempotency record that contains no outcome
	// yet.
	StateKeyRunning = "key_running"
	// StateKeyWaiting means that the transaction is a retry, and is waiting for the outcome of the
	// original with the same idempotency key.
	StateKeyWaiting = "key_waiting"
)

// Transaction reduces the entries of one transaction to its state. The entries of a partition must
// be applied in order, but the result does not depend on how partitions are interleaved.
type Transaction struct {
	ID txn.ID
	// Attempt is the highest attempt seen in a visit or in the outcome. As in a response, it is 1 for a saga.
	Attempt uint32
	Outcome Outcome
	// Waits holds the transaction's live state records. It may be nil.
	Waits map[WaitKey]*Wait
	// started is set once an entry has been applied.
	started bool
}

// Apply applies an entry of the transaction.
func (t *Transaction) Apply(e *Entry) {
	t.started = true
	t.Attempt = max(t.Attempt, e.Visit.GetAttempt())
	if txnstate.IsSaga(e.Visit.GetTxn()) {
		t.Attempt = 1
	}
	switch {
	case e.Released != nil:
		delete(t.Waits, *e.Released)
	case e.Wait != nil:
		if t.Waits == nil {
			t.Waits = map[WaitKey]*Wait{}
		}
		t.Waits[e.Wait.Key] = e.Wait
	}
}

// Ended reports whether the transaction has committed or aborted.
func (t *Transaction) Ended() bool { return t.Outcome.Rank().Final() }

// State returns the transaction's state.
//
// A final response takes precedence over waits, because state topics lag behind responses. A
// response that reports a stuck saga does not, because the saga may have been retried since. A saga
// counts as stuck only while a state record marks it as stuck.
func (t *Transaction) State() string {
	rank := t.Outcome.Rank()
	switch {
	case rank.Final():
		return rank.State()
	case rank == RankStuck && isRepeat(t.Outcome.Response):
		// This transaction is a retry that received a copy of a stuck saga's response through its idempotency key.
		// It has no state records of its own and gets no second response, so the copy determines its state.
		return StateStuck
	case rank == RankNone && !t.started:
		return StateUnknown
	}
	precedence := []string{StateRunning, StateWaiting, StateDelayed, StateSleeping, StateAwaiting, StateCalling, StateStuck}
	highest := 0
	for _, w := range t.Waits {
		state := w.State
		if state == StateRestarting {
			state = StateWaiting
		}
		highest = max(highest, slices.Index(precedence, state))
	}
	return precedence[highest]
}

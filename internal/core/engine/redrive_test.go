package engine

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// runRedrive runs a script as the nth redrive of the request that runKeyed makes.
func (x *table) runRedrive(key string, n uint32, since time.Time, line string) *simTxn {
	attempt := &rkcyv1.RedriveAttempt{Number: n, SinceMs: since.UnixMilli()}
	s := x.submitAs(request{key: key, print: "a", accepted: true, redrive: attempt}, line)
	x.restAll()
	return s
}

// A redrive runs once in spite of a stored failure, and later repeats get its outcome, wherever the records are.
func TestRedriveSupersedesFailure(t *testing.T) {
	for name, settle := range map[string]func(*table){
		"in memory":        func(*table) {},
		"after a takeover": func(x *table) { x.takeOver("alpha") },
		"in the database":  (*table).evictKeys,
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			original := x.submitAs(request{key: keyed.key, print: "a", accepted: true}, "alpha/k0 Panic")
			x.restAll()
			wantCode(t, original, errcode.Internal)
			settle(x)
			first := x.runRedrive(keyed.key, 1, x.now, "alpha/k0 Panic")
			x.wantDispositions("alpha", rkcyv1.Disposition_DISPOSITION_ABORTED, rkcyv1.Disposition_DISPOSITION_ABORTED)
			settle(x)
			wantRepeat(t, x.runRedrive(keyed.key, 1, x.now, "alpha/k0 Append"), first)
			// The old failure must not end a redrive whose method no longer writes.
			next := &rkcyv1.RedriveAttempt{Number: 2, SinceMs: x.now.UnixMilli()}
			lookup := x.submitAs(request{key: keyed.key, print: "a", redrive: next, repeatOnly: true}, "alpha/k0 Look")
			x.restAll()
			wantCode(t, lookup, errcode.Aborted)
			second := x.runRedrive(keyed.key, 2, x.now, "alpha/k0 Append")
			wantCode(t, second, 0)
			settle(x)
			wantRepeat(t, x.runKeyed(keyed.key), second)
			for n := range uint32(3) {
				wantRepeat(t, x.runRedrive(keyed.key, n+1, x.now, "alpha/k0 Append"), second)
			}
			x.wantPaths(second, 1, "alpha/k0")
		})
	}
}

// If a retry has taken effect since the failure, a redrive only gets its outcome.
func TestRedriveAfterRetryHasNoEffect(t *testing.T) {
	x := newTable(t)
	retry := x.runKeyed(keyed.key)
	wantCode(t, retry, 0)
	wantRepeat(t, x.runRedrive(keyed.key, 1, x.now, "alpha/k0 Append"), retry)
	x.wantPaths(retry, 1, "alpha/k0")
}

// A key without a record is unused only if the record cannot have expired. The age of a UUIDv7 does not matter.
func TestRedriveOfUnknownKeyRunsWithinWindow(t *testing.T) {
	x := newTable(t)
	x.runKeyed(datedKey(x.now, 1))
	x.evictKeys()
	old := x.now.Add(-48 * time.Hour)
	wantCode(t, x.runRedrive(datedKey(old, 2), 1, old, "alpha/k0 Append"), errcode.FailedPrecondition)
	wantCode(t, x.runRedrive(datedKey(old, 2), 2, x.now, "alpha/k0 Append"), 0)
}

func TestRedriveDoesNotSupersedePossibleEffects(t *testing.T) {
	want := &rkcyv1.Idempotency{Redrive: &rkcyv1.RedriveAttempt{Number: 1}}
	for _, c := range []struct {
		detail, value string
		runs          bool
	}{
		{errdetail.Field, "amount", true},
		{errdetail.Saga, errdetail.SagaCompensated, false}, // the provider would replay its refunded payment
		{errdetail.Saga, errdetail.SagaStuck, false},
		{errdetail.Kept, "1", false},
		{errdetail.Outcome, errdetail.OutcomeKept, false},
		{errdetail.Outcome, errdetail.OutcomeUnknown, false},
	} {
		failure := txnstate.ErrorToProto(txn.Errorf(errcode.FailedPrecondition, "failed").With(c.detail, c.value))
		if got := supersedes(want, &rkcyv1.IdempotencyRecord{Outcome: &rkcyv1.Response{Error: failure}}); got != c.runs {
			t.Errorf("%s=%s: the redrive runs: %v, want %v", c.detail, c.value, got, c.runs)
		}
	}
}

package txnclient_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// flaky is the amount whose credit fails with UNAVAILABLE while bank.down is set.
const flaky = 1000

// bank runs the requests of a test on the real engine. Its accounts a and b start empty.
type bank struct {
	*concerntest.Runner
	t    *testing.T
	down atomic.Bool
	// body is the current version of the function that the method call invokes.
	body func(txn.Tx, *account.Amount) (*account.Account, error)
}

func (*bank) Credit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance += in.GetValue()
	return a, nil
}

func (*bank) Debit(_ concern.Context, a *account.Account, in *account.Amount) (*account.Account, error) {
	a.Balance -= in.GetValue()
	return a, nil
}

func newBank(t *testing.T) *bank {
	k := &bank{t: t}
	accounts := account.NewAccount(k)
	// An error of the handler would be final, so the outage comes from the platform's own check of the new value.
	accounts.Fit = func(_ time.Time, m proto.Message) error {
		if m.(*account.Account).GetBalance() >= flaky && k.down.Load() {
			return txn.Errorf(errcode.Unavailable, "down")
		}
		return nil
	}
	k.Runner = concerntest.NewRunner(t, concerntest.Config{Concerns: []concern.Definition{accounts}, Functions: []txn.Function{
		txn.NewFunction("bank.Call", func(tx txn.Tx, in *account.Amount) (*account.Account, error) { return k.body(tx, in) }),
	}})
	k.ok(txn.Do(t.Context(), k, account.AccountCreate(&account.Account{Id: "a"})))
	k.ok(txn.Do(t.Context(), k, account.AccountCreate(&account.Account{Id: "b"})))
	return k
}

// request returns the context of one execution of the request with the given key.
func (k *bank) request(key string) context.Context {
	ctx, err := txn.WithIdempotency(k.t.Context(), key, []byte("request"))
	if err != nil {
		k.t.Fatal(err)
	}
	return ctx
}

func credit(key string, n int64) txn.TypedStep[*account.Account] {
	return account.AccountCredit(key, &account.Amount{Value: n})
}

func (k *bank) credit(ctx context.Context, key string, n int64) (*account.Account, error) {
	return txn.Do(ctx, k, credit(key, n))
}

func (k *bank) submit(ctx context.Context, key string, delay time.Duration) (txn.ID, error) {
	step := credit(key, 1)
	if delay > 0 {
		step = step.At(k.Now().Add(delay))
	}
	return txn.Submit(ctx, k, step)
}

// call runs k.body as a transaction function.
func (k *bank) call(ctx context.Context, n int64) (*account.Account, error) {
	return txn.Do(ctx, k, txn.Invoke[*account.Account](txn.Function{Name: "bank.Call"}, &account.Amount{Value: n}))
}

func (k *bank) ok(a *account.Account, err error) *account.Account {
	k.t.Helper()
	if err != nil {
		k.t.Fatal(err)
	}
	return a
}

func (k *bank) diverged(_ any, err error) string {
	k.t.Helper()
	if txn.CodeOf(err) != errcode.AlreadyExists || txn.AsError(err).Details[errdetail.OriginalTxnID] == "" {
		k.t.Fatalf("got %v, want ALREADY_EXISTS with the original transaction", err)
	}
	return txn.AsError(err).Details[errdetail.OriginalTxnID]
}

func (k *bank) unavailable(_ any, err error) {
	k.t.Helper()
	if txn.CodeOf(err) != errcode.Unavailable {
		k.t.Fatalf("got %v, want UNAVAILABLE", err)
	}
}

func (k *bank) want(a, b int64) {
	k.t.Helper()
	for key, want := range map[string]int64{"a": a, "b": b} {
		if got := k.ok(txn.Do(k.t.Context(), k, account.AccountRead(key))).GetBalance(); got != want {
			k.t.Errorf("account %s has %d, want %d", key, got, want)
		}
	}
}

func TestRetryWithAnExtraRead(t *testing.T) {
	k := newBank(t)
	k.ok(k.credit(k.request("K"), "a", 1))
	retry := k.request("K")
	if got := k.ok(txn.Do(retry, k, account.AccountRead("b"))); got.GetId() != "b" {
		t.Errorf("the read of b returned %v", got)
	}
	k.ok(k.credit(retry, "a", 1))
	k.want(1, 0)
}

func TestRetryReplaysReads(t *testing.T) {
	k := newBank(t)
	for range 2 {
		ctx := k.request("K")
		before := k.ok(txn.Do(ctx, k, account.AccountRead("a")))
		k.ok(k.credit(ctx, "a", 1))
		after := k.ok(txn.Do(ctx, k, account.AccountRead("a")))
		if before.GetBalance() != 0 || after.GetBalance() != 1 {
			t.Errorf("read %v, then %v", before, after)
		}
	}
}

func TestRetryWithAnExtraWriteStops(t *testing.T) {
	k := newBank(t)
	first, err := k.Run(k.request("K"), credit("a", 1).Step)
	if err != nil {
		t.Fatal(err)
	}
	retry := k.request("K")
	if id := k.diverged(k.credit(retry, "b", 1)); id != first.ID.String() {
		t.Errorf("the error names %s, want %v", id, first.ID)
	}
	k.diverged(k.credit(retry, "a", 1)) // the handler has ignored the error
	k.want(1, 0)
}

func TestRetryWithAnExtraWriteOfTheSameCommandStops(t *testing.T) {
	k := newBank(t)
	k.ok(k.credit(k.request("K"), "a", 1))
	retry := k.request("K")
	k.ok(k.credit(retry, "a", 5)) // a different payload is tolerated, since it could be a new timestamp
	k.diverged(k.credit(retry, "a", 1))
	k.want(1, 0)
}

func TestRetryWithGeneratedValues(t *testing.T) {
	k := newBank(t)
	var original string
	for i := range 3 {
		ctx, key := k.request("K"), txn.NewID().String()
		created := k.ok(txn.Do(ctx, k, account.AccountCreate(&account.Account{Id: key})))
		if i == 0 {
			original = key
		}
		for _, got := range []*account.Account{
			created, k.ok(k.credit(ctx, key, int64(7+i))), k.ok(txn.Do(ctx, k, account.AccountRead(key))),
		} {
			if got.GetId() != original || got.GetBalance() > 7 {
				t.Errorf("execution %d got %v, want account %s", i, got, original)
			}
		}
	}
	if n := len(k.Instances(account.AccountConcern)); n != 3 {
		t.Errorf("%d accounts, want 3", n)
	}
}

func TestRetryCompletesAnInterruptedRequest(t *testing.T) {
	k := newBank(t)
	k.ok(k.credit(k.request("K"), "a", 1))
	for range 2 {
		retry := k.request("K")
		k.ok(k.credit(retry, "a", 1))
		k.ok(k.credit(retry, "a", 1))
		k.want(2, 0)
	}
}

func TestRetryOfAHandlerThatRetried(t *testing.T) {
	k := newBank(t)
	first := k.request("K")
	k.down.Store(true)
	k.unavailable(k.credit(first, "a", flaky))
	k.down.Store(false)
	k.ok(k.credit(first, "a", flaky))
	k.ok(k.credit(k.request("K"), "a", flaky))
	k.want(flaky, 0)
}

func TestRetryOfAHandlerThatFellBack(t *testing.T) {
	k := newBank(t)
	first := k.request("K")
	k.down.Store(true)
	k.unavailable(k.credit(first, "a", flaky))
	k.ok(k.credit(first, "a", 1))
	k.down.Store(false)
	k.diverged(k.credit(k.request("K"), "a", flaky))
	if got := k.ok(k.credit(k.request("K"), "a", 1)); got.GetBalance() != 1 {
		t.Errorf("a retry that falls back at once got %v, want the original result", got)
	}
	k.want(1, 0)
}

// The request tries other instances until one has the expected version.
func TestRetryOfAnOptimisticLoop(t *testing.T) {
	k := newBank(t)
	take := func(ctx context.Context, key string, version uint64) (*txn.Result, error) {
		return k.Run(ctx, credit(key, 1).Require(&txn.Precondition{Versions: []uint64{version}}).Step)
	}
	lost := func(_ *txn.Result, err error) {
		t.Helper()
		if err == nil || txn.AsError(err).Details[errdetail.Precondition] == "" {
			t.Fatalf("got %v, want a failed precondition", err)
		}
	}
	first := k.request("K")
	lost(take(first, "a", 9))
	taken, err := take(first, "b", 1)
	if err != nil {
		t.Fatal(err)
	}
	same := k.request("K")
	lost(take(same, "b", 2))
	if r, err := take(same, "b", 2); err != nil || r.ID != taken.ID {
		t.Errorf("got %v, %v; want transaction %v", r, err, taken.ID)
	}
	other := k.request("K")
	lost(take(other, "a", 1))
	if id := k.diverged(take(other, "a", 1)); id != taken.ID.String() {
		t.Errorf("the error names %s, want %v", id, taken.ID)
	}
	k.want(0, 1)
}

func TestKeysDoNotCollideWithPositions(t *testing.T) {
	k := newBank(t)
	for _, key := range []string{"K", "K#1", "K#2", "K#2#1", "K#"} {
		ctx := k.request(key)
		k.ok(k.credit(ctx, "a", 1))
		k.ok(k.credit(ctx, "a", 1))
	}
	k.want(10, 0)
}

func TestReusedKeyStopsAllWrites(t *testing.T) {
	k := newBank(t)
	k.ok(k.credit(k.request("K"), "a", 1))
	ctx, err := txn.WithIdempotency(t.Context(), "K", []byte("another request"))
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := k.credit(ctx, "a", 1); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("got %v, want INVALID_ARGUMENT", err)
		}
	}
	k.want(1, 0)
}

func TestRetryWithSubmit(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Hour} {
		t.Run(fmt.Sprint(delay), func(t *testing.T) {
			k := newBank(t)
			submit := func(ctx context.Context, key string) {
				t.Helper()
				if _, err := k.submit(ctx, key, delay); err != nil {
					t.Fatal(err)
				}
			}
			for range 2 {
				ctx := k.request("same")
				submit(ctx, "a")
				submit(ctx, "b")
			}
			submit(k.request("other"), "a")
			retry := k.request("other")
			submit(retry, "b")
			k.diverged(k.submit(retry, "a", delay))
			k.Advance(2 * time.Hour)
			k.want(2, 1)
		})
	}
}

// After a transaction fails with an unknown outcome, the next Submit uses the same idempotency
// record, which the failed transaction may have created. In that case the Submit must not be
// reported as accepted.
func TestSubmitAfterAFailureIsVerified(t *testing.T) {
	k := newBank(t)
	first := k.request("K")
	k.down.Store(true)
	k.unavailable(k.credit(first, "a", flaky))
	k.down.Store(false)
	k.ok(k.credit(k.request("K"), "a", flaky))
	k.diverged(k.submit(first, "b", 0))
	k.want(flaky, 0)
}

func TestRetryWithConcurrentWrites(t *testing.T) {
	for _, branches := range []bool{false, true} {
		k := newBank(t)
		for range 20 {
			request := k.request("K")
			var wg sync.WaitGroup
			for _, key := range []string{"a", "b"} {
				wg.Go(func() {
					ctx := request
					if branches {
						ctx = txnctx.WithBranch(ctx, key)
					}
					got, err := k.credit(ctx, key, 1)
					if err == nil && got.GetId() != key || err != nil && (branches || txn.CodeOf(err) != errcode.AlreadyExists) {
						t.Errorf("branches %v: the credit to %s returned %v, %v", branches, key, got, err)
					}
				})
			}
			wg.Wait()
		}
		k.want(1, 1)
	}
}

// creditOf returns a function that credits one account.
func creditOf(key string) func(txn.Tx, *account.Amount) (*account.Account, error) {
	return func(tx txn.Tx, in *account.Amount) (*account.Account, error) {
		return account.Accounts(tx).Credit(key, in).Get()
	}
}

func TestRetryOfFunctionThatWouldNowRejectIt(t *testing.T) {
	k := newBank(t)
	closing := k.Now().Add(time.Minute)
	k.body = func(tx txn.Tx, in *account.Amount) (*account.Account, error) {
		if tx.Now().After(closing) {
			return nil, txn.Errorf(errcode.FailedPrecondition, "the offer has expired")
		}
		return creditOf("a")(tx, in)
	}
	k.ok(k.call(k.request("K"), 1))
	k.Advance(2 * time.Minute)
	if got := k.ok(k.call(k.request("K"), 1)); got.GetBalance() != 1 {
		t.Errorf("the retry got %v", got)
	}
	if _, err := k.call(k.request("other"), 1); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("a new request got %v", err)
	}
	k.want(1, 0)
}

func TestRetryAfterUpgradeOfFunction(t *testing.T) {
	k := newBank(t)
	k.body = creditOf("a")
	k.ok(k.call(k.request("K"), 1))
	for name, body := range map[string]func(txn.Tx, *account.Amount) (*account.Account, error){
		"other calls": creditOf("b"),
		"new validation": func(txn.Tx, *account.Amount) (*account.Account, error) {
			return nil, txn.Errorf(errcode.InvalidArgument, "the amount is too small")
		},
		"invalid call": creditOf(""),
		"panic":        func(txn.Tx, *account.Amount) (*account.Account, error) { panic("on purpose") },
	} {
		k.body = body
		if got, err := k.call(k.request("K"), 1); err != nil || got.GetId() != "a" || got.GetBalance() != 1 {
			t.Errorf("%s: got %v, %v; want the original response", name, got, err)
		}
	}
	k.want(1, 0)
}

// A retry reads a key that a function has generated from the original response, and can then use it.
func TestRetryUsesKeyFromFunction(t *testing.T) {
	k := newBank(t)
	k.body = func(tx txn.Tx, _ *account.Amount) (*account.Account, error) {
		return account.Accounts(tx).Create(&account.Account{Id: tx.NewKey()}).Get()
	}
	for i := range 3 {
		ctx := k.request("K")
		if got := k.ok(k.credit(ctx, k.ok(k.call(ctx, 0)).GetId(), int64(7+i))); got.GetBalance() != 7 {
			t.Errorf("execution %d got %v", i, got)
		}
	}
	if n := len(k.Instances(account.AccountConcern)); n != 3 {
		t.Errorf("%d accounts, want 3", n)
	}
}

// A retry does not mistake one of the instances that a transaction has created for another.
func TestRetryTellsCreatedInstancesApart(t *testing.T) {
	k := newBank(t)
	k.body = func(tx txn.Tx, _ *account.Amount) (*account.Account, error) {
		account.Accounts(tx).Create(&account.Account{Id: "c"})
		return account.Accounts(tx).Create(&account.Account{Id: "d"}).Get()
	}
	first, retry := k.request("K"), k.request("K")
	k.ok(k.call(first, 0))
	k.ok(txn.Do(first, k, account.AccountRead("c")))
	k.ok(k.credit(first, "c", 1))
	k.ok(k.call(retry, 0))
	if got := k.ok(txn.Do(retry, k, account.AccountRead("d"))); got.GetId() != "d" {
		t.Errorf("the read of d returned %v", got)
	}
	k.diverged(k.credit(retry, "d", 1))
	k.diverged(k.credit(retry, "c", 1))
}

// Two creates have the same shape, so a retry that swaps them is detected only by the second.
func TestRetryWithSwappedCreatesStops(t *testing.T) {
	k := newBank(t)
	create := func(ctx context.Context, key string) (*account.Account, error) {
		return txn.Do(ctx, k, account.AccountCreate(&account.Account{Id: key}))
	}
	k.ok(create(k.request("K"), "c"))
	retry := k.request("K")
	k.ok(create(retry, "d"))
	k.diverged(create(retry, "c"))
}

func TestRetryWithFunctionOnAnotherInstanceStops(t *testing.T) {
	k := newBank(t)
	k.body = func(tx txn.Tx, in *account.Amount) (*account.Account, error) {
		return creditOf([]string{"a", "b"}[in.GetValue()%2])(tx, in)
	}
	k.ok(k.call(k.request("K"), 2))
	retry := k.request("K")
	k.diverged(k.call(retry, 1))
	k.diverged(k.call(retry, 2))
	k.want(2, 0)
}

// Only the argument of a function tells the edge which instances it calls.
func TestRetryWithAnotherArgumentOfFunctionStops(t *testing.T) {
	k := newBank(t)
	k.body = func(txn.Tx, *account.Amount) (*account.Account, error) { return &account.Account{}, nil }
	k.ok(k.call(k.request("K"), 2))
	k.ok(k.call(k.request("K"), 2))
	k.diverged(k.call(k.request("K"), 1))
}

// An upgrade can change the payload of a generated method, because edges drop the fields that they do not know.
func TestRetryOfFinalFunctionGetsOriginalResponse(t *testing.T) {
	k := newBank(t)
	k.body = creditOf("a")
	final := func(name string, n int64) (*account.Account, error) {
		return txn.Do(k.request("K"), k, txn.Invoke[*account.Account](txn.Function{Name: name}, &account.Amount{Value: n}).Final())
	}
	k.ok(final("bank.Call", 1))
	if got := k.ok(final("bank.Call", 2)); got.GetBalance() != 1 {
		t.Errorf("the retry got %v", got)
	}
	k.diverged(final("bank.Other", 1))
	k.diverged(k.call(k.request("K"), 2))
	k.want(1, 0)
}

// A hand-written method can call a generated one, and so write again after a transaction that is marked as final.
func TestRetryWritesNothingAfterFinalFunctionWithAnotherArgument(t *testing.T) {
	for _, waits := range []bool{true, false} {
		k := newBank(t)
		k.body = creditOf("a")
		start := func(n int64) context.Context {
			ctx, step := k.request("K"), txn.Invoke[*account.Account](txn.Function{Name: "bank.Call"}, &account.Amount{Value: n}).Final()
			if waits {
				k.ok(txn.Do(ctx, k, step))
			} else if _, err := txn.Submit(ctx, k, step); err != nil {
				t.Fatal(err)
			}
			return ctx
		}
		start(1)
		k.diverged(k.credit(start(2), "b", -2))
		k.want(1, 0)
		k.ok(k.credit(start(1), "b", -1))
		k.want(1, -1)
	}
}

package txnsubmit_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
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
	k.Runner = concerntest.NewRunner(t, concerntest.Config{Concerns: []rkcyimpl.Concern{accounts}, Functions: []txn.Function{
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
	if delay > 0 {
		return txn.Submit(ctx, k, txn.ScheduleCall(account.AccountConcern, key, "", credit(key, 1).At(k.Now().Add(delay))))
	}
	return txn.Submit(ctx, k, credit(key, 1))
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

// committed expects the error that stands in for the response of an earlier write, and returns the id of that write.
func (k *bank) committed(_ any, err error) string {
	k.t.Helper()
	if txn.CodeOf(err) != errcode.FailedPrecondition || txn.AsError(err).Details[errdetail.Outcome] != errdetail.OutcomeKept {
		k.t.Fatalf("got %v, want an error that says that the write has committed", err)
	}
	return txn.AsError(err).Details[errdetail.TxnID]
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

func TestRetryReadsCurrentData(t *testing.T) {
	k := newBank(t)
	for attempt := range int64(2) {
		ctx := k.request("K")
		k.wantBalance(ctx, "a", attempt)
		k.ok(k.credit(ctx, "a", 1))
		k.wantBalance(ctx, "a", 1)
	}
}

func TestRetryWithAnotherWriteStops(t *testing.T) {
	k := newBank(t)
	first, err := k.Run(k.request("K"), credit("a", 1).Step)
	if err != nil {
		t.Fatal(err)
	}
	retry := k.request("K")
	if id := k.committed(k.credit(retry, "b", 1)); id != first.ID.String() {
		t.Errorf("the error names %s, want %v", id, first.ID)
	}
	k.want(1, 0)
}

// A method that returns the secret which it has generated must not take the original's result for its own.
func TestRetryWithGeneratedValuesStops(t *testing.T) {
	k := newBank(t)
	create := func(a *account.Account) (*account.Account, error) {
		return txn.Do(k.request("K"), k, account.AccountCreate(a))
	}
	k.ok(create(&account.Account{Id: "hash of a secret"}))
	k.ok(create(&account.Account{Id: "hash of a secret"}))
	k.committed(create(&account.Account{Id: "hash of another secret"}))
	k.ok(k.credit(k.request("credit"), "a", 1))
	k.committed(k.credit(k.request("credit"), "a", 2))
	k.want(1, 0)
}

func TestRetryOfFinalCommandGetsOriginalValues(t *testing.T) {
	k := newBank(t)
	var original string
	for i := range 3 {
		ctx, key := k.request("K"), txn.NewID().String()
		created := k.ok(txn.Do(ctx, k, account.AccountCreate(&account.Account{Id: key}).Final()))
		if i == 0 {
			original = key
		}
		for _, got := range []*account.Account{
			created, k.ok(txn.Do(k.request("credit"), k, credit(original, int64(7+i)).Final())),
			k.ok(txn.Do(ctx, k, account.AccountRead(created.GetId()))),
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

func TestReusedKeyIsRejected(t *testing.T) {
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

func TestRetryWithFunctionOnAnotherInstanceStops(t *testing.T) {
	k := newBank(t)
	k.body = func(tx txn.Tx, in *account.Amount) (*account.Account, error) {
		return creditOf([]string{"a", "b"}[in.GetValue()%2])(tx, in)
	}
	k.ok(k.call(k.request("K"), 2))
	retry := k.request("K")
	k.committed(k.call(retry, 1))
	k.want(2, 0)
}

// Only the argument of a function tells the edge which instances it calls.
func TestRetryWithAnotherArgumentOfFunctionStops(t *testing.T) {
	k := newBank(t)
	k.body = func(txn.Tx, *account.Amount) (*account.Account, error) { return &account.Account{}, nil }
	k.ok(k.call(k.request("K"), 2))
	k.ok(k.call(k.request("K"), 2))
	k.committed(k.call(k.request("K"), 1))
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
	k.committed(final("bank.Other", 1))
	k.committed(k.call(k.request("K"), 2))
	k.want(1, 0)
}

func TestSecondWriteWithSameKeyIsRefused(t *testing.T) {
	k := newBank(t)
	ctx := k.request("K")
	k.ok(k.credit(ctx, "a", 1))
	_, otherPayload := k.credit(ctx, "a", 2)
	_, otherInstance := k.credit(ctx, "b", 1)
	_, later := k.submit(ctx, "a", time.Hour)
	for _, err := range []error{otherPayload, otherInstance, later} {
		if txn.CodeOf(err) != errcode.Internal || !strings.Contains(err.Error(), "saga") {
			t.Errorf("got %v, want an error that points to sagas", err)
		}
	}
	k.ok(k.credit(ctx, "a", 1)) // a retry
	k.Advance(2 * time.Hour)
	k.want(1, 0)
}

func TestKeysDoNotCollideWithSuffixes(t *testing.T) {
	k := newBank(t)
	for _, key := range []string{"K", "K#1", "K#1#1", "K#"} {
		k.ok(k.credit(k.request(key), "a", 1))
	}
	k.want(4, 0)
}

func TestRetryWithSubmit(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Hour} {
		k := newBank(t)
		for _, key := range []string{"a", "a", "b"} {
			if _, err := k.submit(k.request("K"), key, delay); err != nil {
				t.Fatal(err)
			}
		}
		k.Advance(2 * time.Hour)
		k.want(1, 0)
	}
}

// userRequest is like request for an end user. The key has no fingerprint, so each transaction has its own.
func (k *bank) userRequest(key string) context.Context {
	ann := txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true}
	ctx, err := txn.WithIdempotency(txn.WithCaller(k.t.Context(), ann), key, nil)
	if err != nil {
		k.t.Fatal(err)
	}
	return ctx
}

func (k *bank) wantBalance(ctx context.Context, key string, want int64) {
	k.t.Helper()
	if got := k.ok(txn.Do(ctx, k, account.AccountRead(key))).GetBalance(); got != want {
		k.t.Errorf("the request has read %d in account %s, want %d", got, key, want)
	}
}

func TestUserGetsStoredResultOnlyFromFinalStepWithoutReads(t *testing.T) {
	k := newBank(t)
	k.ok(k.credit(k.userRequest("plain"), "a", 1))
	k.committed(k.credit(k.userRequest("plain"), "a", 1))

	final := credit("a", 1).Final()
	k.ok(txn.Do(k.userRequest("final"), k, final))
	retry := k.userRequest("final")
	if got := k.ok(txn.Do(retry, k, final)); got.GetBalance() != 2 {
		t.Errorf("the retry got %v", got)
	}
	k.committed(txn.Do(retry, k, account.AccountRead("b")))

	retry = k.userRequest("final")
	k.wantBalance(retry, "a", 2)
	k.committed(txn.Do(retry, k, final))
	k.want(2, 0)
}

// A method may go on after ALREADY_EXISTS, which only a caller with the right to create would have got.
func TestUserDoesNotGetCodeOfStoredFailure(t *testing.T) {
	k := newBank(t)
	for _, want := range []errcode.Code{errcode.AlreadyExists, errcode.FailedPrecondition} {
		_, err := txn.Do(k.userRequest("K"), k, account.AccountCreate(&account.Account{Id: "a"}))
		if txn.CodeOf(err) != want || errdetail.KeptEffects(txn.AsError(err).Details) {
			t.Errorf("got %v, want %v without effect", err, want)
		}
	}
}

func TestUserRetryOfSubmitAfterReadStops(t *testing.T) {
	k := newBank(t)
	submit := func() (txn.ID, error) {
		ctx := k.userRequest("K")
		k.wantBalance(ctx, "b", 0)
		return txn.Submit(ctx, k, txn.ScheduleCall(account.AccountConcern, "a", "", credit("a", 1).At(k.Now().Add(time.Hour))).Final())
	}
	first, err := submit()
	if err != nil {
		t.Fatal(err)
	}
	if id := k.committed(submit()); id != first.String() {
		t.Errorf("the error names %s, want %v", id, first)
	}
	k.Advance(2 * time.Hour)
	k.want(1, 0)
}

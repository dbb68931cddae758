package concerntest_test

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/account"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// planner runs the bodies of functions in a Runner.
type planner struct {
	*concerntest.Runner
	t    *testing.T
	body func(tx txn.Tx, accounts account.AccountCalls)
}

func newPlanner(t *testing.T, functions ...txn.Function) *planner {
	p := &planner{t: t}
	p.Runner = newRunner(t, append(functions, txn.NewFunction("bank.Plan", func(tx txn.Tx, in *account.Amount) (*account.Amount, error) {
		p.body(tx, account.Accounts(tx))
		return in, nil
	}))...)
	return p
}

func (p *planner) runAs(caller txn.Caller, body func(txn.Tx, account.AccountCalls)) *concerntest.Transaction[*account.Amount] {
	p.body = body
	return concerntest.StartAs(p.t, p.Runner, caller, txn.Invoke[*account.Amount](txn.Function{Name: "bank.Plan"}, amount(0)))
}

func (p *planner) run(body func(txn.Tx, account.AccountCalls)) *concerntest.Transaction[*account.Amount] {
	return p.runAs(txn.Caller{}, body)
}

func (p *planner) schedule(name string, call txn.Step, delay time.Duration) {
	p.t.Helper()
	p.run(func(tx txn.Tx, accounts account.AccountCalls) {
		call.NotBefore = tx.Now().Add(delay)
		accounts.ScheduleCall("alice", name, call)
	}).Ok()
}

func TestClockWaitsForAdvance(t *testing.T) {
	p := newPlanner(t)
	p.schedule("rent", payStep(3).Step, time.Minute)
	later := payStep(1).At(p.Now().Add(time.Hour))
	if _, err := txn.Do(t.Context(), p.Runner, later); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("a step with a start time was run without being scheduled: %v", err)
	}
	concerntest.Start(t, p.Runner, txn.ScheduleCall("account", "alice", "bonus", later)).Ok() // it needs no function
	if now := p.Now(); !now.Equal(concerntest.Epoch()) {
		t.Errorf("the clock has moved to %v", now)
	}
	p.Advance(time.Minute - time.Millisecond)
	wantBalances(t, p.Runner, 10, 0)
	p.Advance(time.Millisecond)
	wantBalances(t, p.Runner, 7, 3)
	p.Advance(time.Hour)
	wantBalances(t, p.Runner, 6, 4)
}

func TestScheduledCallsAreReplacedAndCancelledByName(t *testing.T) {
	p := newPlanner(t)
	credit := func(n int64) txn.Step { return account.AccountCredit("bob", amount(n)).Step }
	p.schedule("replaced", credit(1), time.Minute)
	p.schedule("replaced", credit(2), time.Hour)
	p.schedule("cancelled", credit(4), time.Minute)
	p.schedule("kept", credit(8), time.Minute)
	p.run(func(_ txn.Tx, accounts account.AccountCalls) {
		accounts.CancelCall("alice", "cancelled")
		accounts.CancelCall("bob", "kept") // another instance has other names
		accounts.ScheduleCall("nobody", "", credit(16))
		accounts.ScheduleCall("nobody", "", credit(16))
		accounts.ScheduleCall("bob", "short-lived", credit(64))
		accounts.CancelCall("bob", "short-lived")
	}).Ok()
	p.run(func(_ txn.Tx, accounts account.AccountCalls) {
		accounts.CancelCall("alice", "kept")
		accounts.ScheduleCall("bob", "aborted", credit(128))
		accounts.Debit("alice", amount(1000))
	}).Rejected(errcode.FailedPrecondition)
	wantBalances(t, p.Runner, 10, 32)
	p.Advance(time.Minute)
	wantBalances(t, p.Runner, 10, 40)
	p.Advance(time.Hour)
	wantBalances(t, p.Runner, 10, 42)
	if i := slices.IndexFunc(p.Changes(), func(c concerntest.Change) bool { return c.Key != "bob" }); i >= 0 {
		t.Error("scheduling a call has changed its instance")
	}
}

// A call that schedules itself without a delay lets the clock advance.
func TestRecurringCallKeepsItsCaller(t *testing.T) {
	carol := txn.Caller{ID: "jwt:carol", Name: "carol", Tenant: "acme", EndUser: true}
	step := txn.Invoke[*account.Account](txn.Function{Name: "bank.Tick"}, amount(1))
	p := newPlanner(t, txn.NewFunction("bank.Tick", func(tx txn.Tx, in *account.Amount) (*account.Account, error) {
		if tx.Caller() != carol {
			t.Errorf("the caller is %+v", tx.Caller())
		}
		account.Accounts(tx).ScheduleCall("bob", "tick", step)
		return account.Accounts(tx).Credit("bob", in).Get()
	}))
	p.runAs(carol, func(_ txn.Tx, accounts account.AccountCalls) { accounts.ScheduleCall("bob", "tick", step) }).Ok()
	p.Advance(4 * time.Millisecond)
	p.run(func(_ txn.Tx, accounts account.AccountCalls) { accounts.CancelCall("bob", "tick") }).Ok()
	p.Advance(time.Second)
	wantBalances(t, p.Runner, 10, 5)
}

// A timer sets the next one 5 s ahead, and then the server is down for 44 s.
func TestLateTimer(t *testing.T) {
	type times struct{ now, due time.Duration }
	const s = time.Second
	for name, c := range map[string]struct {
		from func(txn.Tx) time.Time
		want []times
	}{
		"each turn gets its full time": {txn.Tx.Now, []times{{44 * s, 5 * s}, {49 * s, 49 * s}}},
		"each period is billed": {txn.Tx.DueTime, []times{
			{44 * s, 5 * s}, {44 * s, 10 * s}, {44 * s, 15 * s}, {44 * s, 20 * s}, {44 * s, 25 * s}, {44 * s, 30 * s},
			{44 * s, 35 * s}, {44 * s, 40 * s}, {45 * s, 45 * s},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			step := txn.Invoke[*account.Amount](txn.Function{Name: "bank.Tick"}, amount(1))
			seen := map[txn.ID]times{} // a function may run several times
			p := newPlanner(t, txn.NewFunction("bank.Tick", func(tx txn.Tx, in *account.Amount) (*account.Amount, error) {
				seen[tx.ID()] = times{tx.Now().Sub(concerntest.Epoch()), tx.DueTime().Sub(concerntest.Epoch())}
				account.Accounts(tx).ScheduleCall("alice", "tick", step.At(c.from(tx).Add(5*s)))
				return in, nil
			}))
			p.schedule("tick", step.Step, 5*s)
			p.AdvanceLate(44 * s)
			p.Advance(5 * s)
			got := slices.SortedFunc(maps.Values(seen), func(a, b times) int { return cmp.Compare(a.due, b.due) })
			if !slices.Equal(got, c.want) {
				t.Errorf("the calls have run and were due at %v, want %v", got, c.want)
			}
		})
	}
}

func TestUnscheduledCallIsDueNow(t *testing.T) {
	p := newPlanner(t)
	p.Advance(time.Hour)
	p.run(func(tx txn.Tx, _ account.AccountCalls) {
		if !tx.DueTime().Equal(tx.Now()) {
			t.Errorf("it is due at %v, and runs at %v", tx.DueTime(), tx.Now())
		}
	}).Ok()
}

func TestScheduledSagaRuns(t *testing.T) {
	p := newPlanner(t, escrow)
	p.schedule("escrow", escrowStep().Step, time.Minute)
	p.Advance(time.Minute)
	wantBalances(t, p.Runner, 7, 0)
	p.Advance(24 * time.Hour)
	wantBalances(t, p.Runner, 10, 0)
}

func TestFailedScheduledCallIsReported(t *testing.T) {
	p := newPlanner(t)
	p.schedule("rent", payStep(11).Step, time.Minute)
	p.Advance(time.Hour)
	if got := p.FailedCalls(); len(got) != 1 || !strings.Contains(got[0], `"rent" of account "alice" failed: FAILED_PRECONDITION`) {
		t.Errorf("got %q", got)
	}
	wantBalances(t, p.Runner, 10, 0)
}

func TestInvalidCallsAreNotScheduled(t *testing.T) {
	p := newPlanner(t)
	for want, step := range map[string]txn.Step{
		"read-only":    txn.ScheduleCall("account", "bob", "n", account.AccountRead("bob")).Step,
		"key is empty": txn.ScheduleCall("account", "bob", "n", account.AccountCredit("", amount(1))).Step,
		"year":         txn.ScheduleCall("account", "bob", "n", payStep(1).At(time.Unix(1<<50, 0))).Step,
		"valid key":    txn.ScheduleCall("account", "bob", strings.Repeat("n", 513), payStep(1)).Step,
		"the name":     txn.CancelCall("account", "bob", "").Step,
	} {
		p.run(func(tx txn.Tx, _ account.AccountCalls) { tx.Call(step) }).Rejected(errcode.InvalidArgument, want)
	}
}

func TestUpsertAndEnsure(t *testing.T) {
	accounts := concerntest.Of(account.NewAccount(rules{}))
	concerntest.Run(t, accounts, account.AccountUpsert(alice(5), "id")).Returns(alice(5)).Becomes(alice(5))
	concerntest.Run(t, accounts.Given(alice(1)), account.AccountUpsert(alice(5), "id")).Becomes(alice(1))
	concerntest.Run(t, accounts.Given(alice(1)), account.AccountUpsert(alice(5), "balance")).Returns(alice(5)).Becomes(alice(5))
	concerntest.Run(t, accounts, account.AccountEnsure(alice(5))).Returns(alice(5)).Becomes(alice(5))
	if out := concerntest.Run(t, accounts.Given(alice(1)), account.AccountEnsure(alice(5))).Returns(alice(1)); len(out.Changes) > 0 {
		t.Errorf("Ensure has changed an existing instance: %v", out.Changes)
	}
}

func TestNewKeysSortInCallOrder(t *testing.T) {
	newPlanner(t).run(func(tx txn.Tx, _ account.AccountCalls) {
		for i, last := 0, ""; i < 1<<17; i++ { // the limit
			key := tx.NewKey()
			if key <= last || key[14] != '7' || !strings.Contains("89ab", key[19:20]) {
				t.Errorf("key %d is %s, after %s", i, key, last)
				return
			}
			last = key
		}
	}).Ok()
}

// A saga that schedules itself without a delay lets the clock advance too.
func TestRecurringSagaTakesTime(t *testing.T) {
	var tick txn.Function
	tick = txn.NewSaga("bank.Tick", func(s txn.Saga, in *account.Amount) (*account.Amount, error) {
		bob, err := txn.Call(s, account.AccountCredit("bob", in).CompensatedBy("Debit")).Get()
		if err == nil && bob.GetBalance() < 20 {
			next := txn.Invoke[*account.Amount](tick, in)
			txn.Call(s, txn.ScheduleCall("account", "bob", "tick", next).CompensatedBy(txn.CommandCancel))
		}
		return in, err
	})
	p := newPlanner(t, tick)
	p.schedule("tick", txn.Invoke[*account.Amount](tick, amount(1)).Step, 0)
	p.Advance(4 * time.Millisecond)
	wantBalances(t, p.Runner, 10, 5)
}

// These commands lock the instance and return its version, which another transaction has made.
func TestUndoKeepsInstanceThatSagaHasOnlyLocked(t *testing.T) {
	carol := &account.Account{Id: "carol"}
	for name, step := range map[string]txn.Step{
		"ensure": account.AccountEnsure(carol).CompensatedBy(txn.CommandRead).Step,
		"schedule": txn.ScheduleCall("account", "carol", "n", payStep(1).At(concerntest.Epoch().AddDate(1, 0, 0))).
			CompensatedBy(txn.CommandCancel).Step,
		"cancel": txn.CancelCall("account", "carol", "n").CompensatedBy(txn.CommandCancel).Step,
	} {
		open := txn.NewSaga("bank.Open", func(s txn.Saga, in *account.Amount) (*account.Amount, error) {
			account.Accounts(s).Create(carol)
			if err := s.Sleep(time.Hour); err != nil {
				return nil, err
			}
			if _, err := s.Call(step).Get(); err != nil {
				return nil, err
			}
			return in, txn.Errorf(errcode.FailedPrecondition, "declined")
		})
		r := newRunner(t, open)
		concerntest.Start(t, r, txn.Invoke[*account.Amount](open, amount(0))).Waiting()
		concerntest.Start(t, r, account.AccountCredit("carol", amount(7))).Ok()
		r.Advance(time.Hour)
		if len(r.Instances(account.AccountConcern)) != 3 {
			t.Errorf("%s: the saga has deleted another transaction's credit", name)
		}
	}
}

func TestDeleteCannotUndoUpsertOrEnsure(t *testing.T) {
	for _, step := range []txn.TypedStep[*account.Account]{account.AccountEnsure(alice(0)), account.AccountUpsert(alice(0), "id")} {
		open := txn.NewSaga("bank.Open", func(s txn.Saga, in *account.Amount) (*account.Amount, error) {
			if _, err := txn.Call(s, step.CompensatedBy(txn.CommandDelete)).Get(); err != nil {
				return nil, err
			}
			return in, txn.Errorf(errcode.FailedPrecondition, "declined")
		})
		r := newRunner(t, open)
		concerntest.Start(t, r, txn.Invoke[*account.Amount](open, amount(0))).Rejected(errcode.InvalidArgument, "existed before")
		wantBalances(t, r, 10, 0)
	}
}

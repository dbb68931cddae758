package transactions

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

func TestSagaIsUndone(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	if _, err := p.TradeSaga(t.Context(), rpgtest.Trade(30, 10)); err != nil {
		t.Fatal(err)
	}
	w.WantGold(p, 80, 120)
	for range 5 { // c1 pays first, and is refunded because c2 has too little gold
		_, err := p.TradeSaga(t.Context(), rpgtest.Trade(20, 1000))
		rpgtest.WantCode(t, err, codes.FailedPrecondition)
		if !strings.Contains(err.Error(), `"c2" has 120 gold`) {
			t.Errorf("the refusal is %v", err)
		}
	}
	w.WantGold(p, 80, 120)
	p.Stop()
	w.WantGold(w.Start(node.AllRoles()), 80, 120)
}

// A saga whose compensation keeps failing is reported as stuck until an operator retries it.
func TestStuckSagaIsRetried(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	w.Closed.Store(true)
	funds := &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 40}}
	b := txnfunc.SagaList(rpgv1.CharacterDebitFunds("c1", funds).CompensatedBy("CreditFunds").Step,
		rpgv1.CharacterCreditFunds("c2", funds).Step).Step
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	_, err := p.Runner.Run(ctx, b)
	e := txn.AsError(err)
	if e == nil || e.Details[errdetail.Saga] != errdetail.SagaStuck {
		t.Fatalf("the saga is not stuck: %v", err)
	}
	id := e.Details[errdetail.TxnID]
	// Retry immediately: the request must work even if the saga has not yet been written to the
	// state topic.
	if at, err := p.Txns.RetryTransaction(ctx,
		&adminv1.RetryTransactionRequest{Id: id}); at.GetState() != adminv1.TransactionStatus_STATE_STUCK {
		t.Fatalf("a retry at once: %v, %v", at, err)
	}
	w.WantGold(p, 60, 100)
	p.Stop()
	p = w.Start(node.AllRoles())
	at, err := p.Txns.WaitTransaction(t.Context(), &adminv1.WaitTransactionRequest{Id: id})
	if err != nil || at.GetState() != adminv1.TransactionStatus_STATE_STUCK || len(at.GetAt()) != 1 || at.GetAt()[0].GetKey() != "c1" {
		t.Fatalf("%v, %v", at, err)
	}
	// A saga that is stuck in a compensation cannot be cancelled.
	if at, err = p.Txns.CancelTransaction(t.Context(), &adminv1.CancelTransactionRequest{Id: id}); err != nil ||
		at.GetState() != adminv1.TransactionStatus_STATE_STUCK {
		t.Errorf("%v, %v", at, err)
	}
	w.Closed.Store(false)
	code, answer := p.Request(t, "POST", "/v1/transactions/"+id+":retry")
	if code != 200 || answer["state"] != "STATE_ABORTED" {
		t.Errorf("retry: %d %v", code, answer)
	}
	w.WantGold(p, 100, 100)
	_, err = p.Txns.RetryTransaction(t.Context(), &adminv1.RetryTransactionRequest{Id: id})
	rpgtest.WantCode(t, err, codes.FailedPrecondition)
}

// Undoing the debit of a cancelled saga would create money, because its credit cannot be undone.
func TestCancelledSagaIsStuckAfterIrreversibleStep(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	give := txn.Invoke[*rpgv1.Funds](rpgtest.Gift, &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 40}})
	once := func() context.Context {
		keyed, err := txn.WithIdempotency(ctx, "gift", nil)
		if err != nil {
			t.Fatal(err)
		}
		return keyed
	}
	submitted, err := txn.Submit(once(), p.Runner, give)
	if err != nil {
		t.Fatal(err)
	}
	id := submitted.String()
	testkit.Until(t, "the saga sleeps", func() bool {
		at, _ := p.Txns.GetTransaction(ctx, &adminv1.GetTransactionRequest{Id: id})
		return at.GetState() == adminv1.TransactionStatus_STATE_SLEEPING
	})
	_, err = p.Txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: id, Force: true})
	rpgtest.WantCode(t, err, codes.FailedPrecondition)
	for range 2 {
		at, err := p.Txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: id})
		if err != nil || at.GetState() != adminv1.TransactionStatus_STATE_STUCK {
			t.Fatalf("%v, %v", at, err)
		}
	}
	w.WantGold(p, 60, 140)
	testkit.Until(t, "the status reports the saga", func() bool {
		s, err := o.GetStatus(ctx, &adminv1.GetStatusRequest{})
		return err == nil &&
			strings.Contains(strings.Join(health.Failures(s.GetProblems()), "\n"), "1 saga can neither finish nor be undone")
	})
	_, err = txn.Do(once(), p.Runner, give)
	repeat := txn.AsError(err).Details[errdetail.TxnID]
	if txn.AsError(err).Details[errdetail.Saga] != errdetail.SagaStuck || repeat == id {
		t.Fatalf("the repeat of the request got %v", err)
	}
	at, err := p.Txns.CancelTransaction(ctx, &adminv1.CancelTransactionRequest{Id: id, Force: true})
	if err != nil || at.GetState() != adminv1.TransactionStatus_STATE_ABORTED || at.GetError().GetDetails()[errdetail.Kept] != "2" {
		t.Errorf("%v, %v", at, err)
	}
	at, err = p.Txns.WaitTransaction(ctx, &adminv1.WaitTransactionRequest{Id: repeat})
	if err != nil || at.GetState() != adminv1.TransactionStatus_STATE_ABORTED {
		t.Errorf("the repeat is %v, %v", at, err)
	}
	w.WantGold(p, 100, 140)
}

// The players coordinate all idempotency keys. Pausing them stops the other tables only while an isolated transaction
// is under way, and the operator is then told so.
func TestPauseOfCoordinator(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o, ctx := p.Operator(t), t.Context()
	pause := func(concern string) string {
		paused, err := o.Pause(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern(concern), Reason: "test"})
		if err != nil {
			t.Fatal(err)
		}
		return paused.GetWarning()
	}
	// try runs a step with a key, and stops waiting for it soon.
	try := func(key, fingerprint string, step txn.Step) error {
		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		keyed, err := txn.WithIdempotency(brief, key, []byte(fingerprint))
		if err == nil {
			_, err = p.Runner.Run(keyed, step)
		}
		return err
	}
	funds := &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 40}}
	testkit.Until(t, "the saga sleeps", func() bool {
		_ = try("sleeper", "gift", txn.Invoke[*rpgv1.Funds](rpgtest.Gift, funds).Step)
		list, _ := o.ListTransactions(ctx, &adminv1.ListTransactionsRequest{States: []string{"sleeping"}})
		return list.GetTotal() > 0
	})
	w.WantGold(p, 60, 140)
	if warning := pause("player"); strings.Contains(warning, "resume it and pause it again") {
		t.Errorf("a sleeping saga causes the warning %q", warning)
	}
	if _, err := txn.Do(ctx, p.Runner, rpgv1.CharacterCreditFunds("c1", funds)); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the database has the change", func() bool {
		v, err := o.ShowInstance(ctx, &adminv1.ShowInstanceRequest{Concern: "character", Key: "c1"})
		return err == nil && v.GetVersion() == 3 && v.GetDatabases()[0].GetVersion() == 3
	})

	if _, err := o.Resume(ctx, &adminv1.PauseRequest{Scope: rpgtest.OnConcern("player"), Reason: "test"}); err != nil {
		t.Fatal(err)
	}
	pause("character")
	credit := rpgv1.CharacterCreditFunds("c1", funds).Step
	testkit.Until(t, "a transaction with a key waits for the characters", func() bool {
		key := txn.NewID().String()
		return try(key, "one", credit) != nil && txn.CodeOf(try(key, "another", credit)) == errcode.InvalidArgument
	})
	if warning := pause("player"); !strings.Contains(warning, "no database advances") {
		t.Errorf("the warning is %q", warning)
	}
}

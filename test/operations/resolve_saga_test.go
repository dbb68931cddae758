package operations

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// loseInSaga runs rpgtest.PayInSteps while dropping the matching messages, and returns the saga's ID once it has lost one.
func (w *lossyPlatform) loseInSaga(match func(*rkcyv1.ProcessRecord) bool, amounts ...any) string {
	w.t.Helper()
	return w.lose("character", match, func() { w.submitSaga(w.t.Context(), amounts...) })
}

// submitSaga starts rpgtest.PayInSteps and does not wait for its response.
func (w *lossyPlatform) submitSaga(ctx context.Context, amounts ...any) txn.ID {
	w.t.Helper()
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		w.t.Fatal(err)
	}
	defer producer.Close()
	client, err := txnsubmit.New(txnsubmit.Config{Router: w.operator.Router, Sender: producer})
	if err != nil {
		w.t.Fatal(err)
	}
	in, _ := structpb.NewList(amounts)
	id, err := client.Submit(ctx, txn.Invoke[*rkcyv1.Empty](rpgtest.PayInSteps, in).Step)
	if err != nil {
		w.t.Fatal(err)
	}
	return id
}

// The outcome of a saga says nothing about the step whose marker was lost. That step is resolved as it ended, whether
// the saga is asleep or has succeeded.
func TestResolveFollowsEachStepOfSaga(t *testing.T) {
	t.Parallel()
	w := newLossyPlatform(t)
	paid := int64(0)
	for _, c := range []struct {
		amounts          []any
		result, opposite string
		paid             int64
	}{
		{[]any{10, 0}, "committed", "abort", 10}, {[]any{11, 0}, "aborted", "commit", 0},
		{[]any{10}, "committed", "abort", 10}, {[]any{11}, "aborted", "commit", 0},
	} {
		id := w.loseInSaga(isMarker, c.amounts...)
		testkit.Until(t, "the outcome of the step is proven", func() bool {
			out, err := w.operator.ResolveTransaction(t.Context(), &adminv1.ResolveTransactionRequest{Id: id, DryRun: true})
			return err == nil && out.GetResult() != "no outcome is recorded" && (len(c.amounts) == 1 || len(out.GetAt()) == 2)
		})
		w.resolve(id, c.opposite, "has a recorded outcome that contradicts")
		if len(c.amounts) == 1 {
			w.resolve(id, "", c.result)
		} else if err := w.operator.ResolveLocks(t.Context(), logrecord.Partitions(w.Config.Names().ProcessTopic("character"),
			2)); err != nil {
			t.Fatal(err)
		}
		paid += c.paid
		w.wantBalances(100-paid, 100+paid)
		testkit.Until(t, "the lock is released", func() bool { return len(w.lockHolders()) == 0 })
	}
}

func isSecondStepWithLock(r *rkcyv1.ProcessRecord) bool {
	return r.GetVisit().GetSaga().GetPosition() == 1 && len(r.GetVisit().GetParticipants()) > 0
}

// The changes of a saga's first step are no evidence that its second step has committed.
func TestResolveAbortsLostStepOfSaga(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a platform for one rare case")
	}
	t.Parallel()
	w := newLossyPlatform(t)
	keyed, err := txn.WithIdempotency(t.Context(), "pay", nil)
	if err != nil {
		t.Fatal(err)
	}
	id := w.lose("character", isSecondStepWithLock, func() { w.submitSaga(keyed, 10, 20) })
	// The state topic shows the first step's lock until the next checkpoint, and resolve would release that lock first.
	testkit.Until(t, "only the second step holds a lock", func() bool {
		out, err := w.operator.ResolveTransaction(t.Context(), &adminv1.ResolveTransactionRequest{Id: id, DryRun: true})
		return err == nil && out.GetResult() == "no outcome is recorded"
	})
	w.resolve(id, "", "has no recorded outcome")
	w.resolve(id, "commit", "has not committed")
	w.resolve(id, "abort", "aborted")
	w.wantBalances(90, 110)
	// Half of the saga is done. A redrive must not repeat that half, and no client may report the whole as committed.
	retry := w.submitSaga(keyed, 10, 20)
	transactions := &admin.TransactionService{Platform: w.operator}
	var details map[string]string
	testkit.Until(t, "the retry has its outcome", func() bool {
		at, _ := transactions.GetTransaction(t.Context(), &adminv1.GetTransactionRequest{Id: retry.String()})
		details = at.GetError().GetDetails()
		return at.GetError() != nil
	})
	if !errdetail.KeptEffects(details) || details[errdetail.Outcome] == errdetail.OutcomeKept {
		t.Errorf("the error of the saga has the details %v", details)
	}
}

// A resolution releases only the locks of proven steps, so it must tell the operator about the others.
func TestResolveNamesUnprovenStepOfSaga(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a platform for one rare case")
	}
	t.Parallel()
	w := newLossyPlatform(t)
	secondPayer := rpgtest.KeyInPartition("c", 0)
	w.createCharacter(secondPayer)
	// The step may lock its payer or its payee first, depending on the partition where the saga starts.
	var lostAttempt atomic.Uint32
	id := w.lose("character", func(r *rkcyv1.ProcessRecord) bool {
		if isSecondStepWithLock(r) {
			lostAttempt.Store(r.GetVisit().GetAttempt())
			return true
		}
		return isMarker(r)
	}, func() {
		w.submitSaga(t.Context(), 10, secondPayer, 100)
		testkit.Until(t, "the second step is lost", func() bool { return lostAttempt.Load() != 0 })
	})
	hint := fmt.Sprintf("attempts [%d] also hold locks", lostAttempt.Load())
	testkit.Until(t, "the evidence names the second step", func() bool {
		out, err := w.operator.ResolveTransaction(t.Context(), &adminv1.ResolveTransactionRequest{Id: id, DryRun: true})
		return err == nil && out.GetResult() == "would be committed" && strings.Contains(strings.Join(out.GetEvidence(), "\n"), hint)
	})
	w.resolve(id, "abort", "has a recorded outcome that contradicts")
	w.resolve(id, "", "committed")
	testkit.Until(t, "only the second step holds a lock", func() bool { return len(w.lockHolders()) == 1 })
	w.resolve(id, "abort", "aborted")
	w.wantBalances(90, 110)
	if got := rpgtest.Gold(t, w.client, secondPayer); got != 100 {
		t.Errorf("the payer of the aborted step has %d gold, want 100", got)
	}
}

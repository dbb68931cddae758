package access

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	trapsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/traps/proto/traps/v1"
)

// traps implements trapsv1.TrapsHandler.
type traps struct{ plans atomic.Int64 }

func (*traps) Receipt(tx txn.Tx, in *trapsv1.Ref) (*trapsv1.Ref, error) {
	account, err := trapsv1.Accounts(tx).Read(in.GetId()).Get()
	return &trapsv1.Ref{Id: account.GetTown()}, err
}

func (*traps) ReceiptByHand(ctx context.Context, runner txn.Runner, in *trapsv1.Ref) (*trapsv1.Ref, error) {
	account, err := txn.Do(ctx, runner, trapsv1.AccountRead(in.GetId()))
	return &trapsv1.Ref{Id: account.GetTown()}, err
}

func (s *traps) Plan(tx txn.Tx, in *trapsv1.Ref) (*trapsv1.Ref, error) {
	chairs, err := trapsv1.Chairs(tx).OfHall(in.GetId()).List()
	if err != nil {
		return nil, err
	}
	var total int64
	for _, chair := range chairs {
		total += chair.GetPrice()
	}
	s.plans.Add(1)
	return &trapsv1.Ref{Id: fmt.Sprint(total)}, nil
}

func tip(id string) txn.TypedStep[*trapsv1.Account] {
	return trapsv1.AccountUpdate(&trapsv1.Account{Id: id, Balance: 1}, "balance").Trusted()
}

func (*traps) Tip(tx txn.Tx, in *trapsv1.Ref) (*trapsv1.Account, error) {
	return txn.Call(tx, tip(in.GetId())).Get()
}

func (*traps) TipInSteps(saga txn.Saga, in *trapsv1.Ref) (*trapsv1.Account, error) {
	step := tip(in.GetId())
	step.NoCompensation = true
	return txn.Call(saga, step).Get()
}

func (*traps) TipByHand(ctx context.Context, runner txn.Runner, in *trapsv1.Ref) (*trapsv1.Account, error) {
	return txn.Do(ctx, runner, tip(in.GetId()).Final())
}

func (*traps) Close(tx txn.Tx, in *trapsv1.Ref) (*trapsv1.Account, error) {
	return trapsv1.Accounts(tx).Trusted().Delete(in.GetId()).Get()
}

func (*traps) TipUnlessBanned(ctx context.Context, runner txn.Runner, in *trapsv1.Ref) (*trapsv1.Ref, error) {
	if _, err := txn.Do(ctx, runner, trapsv1.AccountRead(in.GetId())); txn.CodeOf(err) == errcode.NotFound {
		_, _ = txn.Do(ctx, runner, tip(in.GetId()).Final())
	}
	return in, nil
}

func (*traps) Preview(txn.Tx, *trapsv1.Ref) (*trapsv1.Account, error) {
	return &trapsv1.Account{Balance: 1}, nil
}

func (*traps) Give(_ concern.Context, tally *trapsv1.Tally, to *trapsv1.Ref) (*trapsv1.Tally, error) {
	tally.Owner = to.GetId()
	return tally, nil
}

func trapsApplication(handler *traps) platform.Application {
	return platform.Application{
		Name: "traps",
		Concerns: []platform.Concern{
			trapsv1.NewAccount(nil), trapsv1.NewPoster(nil), trapsv1.NewMemo(nil),
			trapsv1.NewPrize(nil), trapsv1.NewTally(handler), trapsv1.NewChair(nil),
		},
		Services: []platform.Service{trapsv1.NewTraps(handler)},
	}
}

func TestRightsAtTheEdge(t *testing.T) {
	t.Parallel()
	handler := &traps{}
	cfg := platformtest.Config{Application: trapsApplication(handler), Partitions: 1, SessionTimeout: time.Minute}
	w := &world{Platform: platformtest.Start(t, cfg), t: t, transport: &http.Transport{}}
	t.Cleanup(w.transport.CloseIdleConnections)
	w.owner, w.other = w.user("ann", ownerMarker), w.user("bob")
	t.Run("a hidden instance fails as a missing one", func(t *testing.T) { hiddenFailsAsMissing(t, w) })
	t.Run("a refused read ends a hand-written method", func(t *testing.T) {
		account := newAccount(w)
		_, st := w.grpc(t, w.other, trapsv1.Traps_TipUnlessBanned_FullMethodName, account)
		if stored := run(w, trapsv1.AccountRead(account.GetId())); st.Code() != codes.NotFound || stored.GetBalance() != 0 {
			t.Errorf("got %v and %v, want NotFound and no change", st.Err(), stored)
		}
	})
	t.Run("a live query is personal if its reads are", func(t *testing.T) { liveQueryIsPersonal(t, w) })
	t.Run("a live query of public data is shared", func(t *testing.T) { liveQueryIsShared(t, w, handler) })
	t.Run("a hidden response is an error", func(t *testing.T) { hiddenResponseIsAnError(t, w) })
	t.Run("the option functions opens nothing to clients", func(t *testing.T) {
		run(w, trapsv1.TallyCreate(&trapsv1.Tally{Id: "x", Owner: staffMarker}))
		request := &edgev1.ReadRequest{Concern: trapsv1.TallyConcern, Keys: []string{"x"}}
		if got, st := w.grpc(t, w.owner, edgev1.ReadService_Read_FullMethodName, request); got.has(staffMarker) {
			t.Errorf("got %v, %v; want no instance", got.messages, st.Err())
		}
	})
}

// newAccount returns the key of a new account of w.owner.
func newAccount(w *world) *trapsv1.Ref {
	id := newKey()
	run(w, trapsv1.AccountCreate(&trapsv1.Account{Id: id, Owner: w.owner.Name, Town: ownerMarker}))
	return &trapsv1.Ref{Id: id}
}

func hiddenFailsAsMissing(t *testing.T, w *world) {
	t.Helper()
	for _, path := range []string{trapsv1.Traps_Receipt_FullMethodName, trapsv1.Traps_ReceiptByHand_FullMethodName} {
		account := newAccount(w)
		if got, st := w.grpc(t, w.owner, path, account); !got.has(ownerMarker) {
			t.Errorf("%s: the owner got %v, %v", path, got.messages, st.Err())
		}
		_, hidden := w.grpc(t, w.other, path, account)
		run(w, trapsv1.AccountDelete(account.GetId()))
		_, missing := w.grpc(t, w.other, path, account)
		if hidden.Code() != codes.NotFound || !strings.HasPrefix(hidden.Message(), missing.Message()) {
			t.Errorf("%s: a hidden instance gives %v, and a missing one %v", path, hidden.Err(), missing.Err())
		}
	}
}

func liveQueryIsPersonal(t *testing.T, w *world) {
	t.Helper()
	id := newAccount(w).GetId()
	hers := w.subscribe(t, w.owner, trapsv1.Traps_Receipt_FullMethodName, id)
	hers.want(&trapsv1.Ref{Id: ownerMarker})
	his := w.subscribe(t, w.other, trapsv1.Traps_Receipt_FullMethodName, id)
	his.wantFailure(codes.NotFound)
	run(w, trapsv1.AccountUpdate(&trapsv1.Account{Id: id, Town: "oslo"}, "town"))
	hers.want(&trapsv1.Ref{Id: "oslo"})
	run(w, trapsv1.AccountUpdate(&trapsv1.Account{Id: id, Owner: w.other.Name, Town: "bern"}, "owner", "town"))
	his.want(&trapsv1.Ref{Id: "bern"})
	hers.wantFailure(codes.NotFound)
}

func liveQueryIsShared(t *testing.T, w *world, handler *traps) {
	t.Helper()
	run(w, trapsv1.ChairCreate(&trapsv1.Chair{Id: "c", Hall: "a", Holder: "user0"}))
	var plans []liveQuery
	for i := range 10 {
		plans = append(plans, w.subscribe(t, w.user(fmt.Sprint("user", i)), trapsv1.Traps_Plan_FullMethodName, "a"))
	}
	setPrice := func(price int64) {
		run(w, trapsv1.ChairUpdate(&trapsv1.Chair{Id: "c", Price: price}, "price"))
		for _, plan := range plans {
			plan.want(&trapsv1.Ref{Id: fmt.Sprint(price)})
		}
	}
	for _, plan := range plans {
		plan.want(&trapsv1.Ref{Id: "0"})
	}
	setPrice(100) // by its end, the queries have merged
	w.Idle()
	before := handler.plans.Load()
	const changes = 5
	for price := range int64(changes) {
		setPrice(price + 1)
	}
	if got := handler.plans.Load() - before; got > changes+2 {
		t.Errorf("%d changes have caused %d runs, want one for all users", changes, got)
	}
}

func hiddenResponseIsAnError(t *testing.T, w *world) {
	t.Helper()
	for path, commits := range map[string]bool{
		trapsv1.Traps_Tip_FullMethodName:        false,
		trapsv1.Traps_TipInSteps_FullMethodName: true,
		trapsv1.Traps_TipByHand_FullMethodName:  true,
	} {
		account := newAccount(w)
		_, st := w.grpc(t, w.other, path, account)
		stored := run(w, trapsv1.AccountRead(account.GetId()))
		saysSo := outcome.IsCommitted(st)
		if st.Err() == nil || (stored.GetBalance() == 1) != commits || saysSo != commits {
			t.Errorf("%s: got %v and the balance %d; want a commit: %t", path, st.Err(), stored.GetBalance(), commits)
		}
		if got, st := w.grpc(t, w.owner, path, account); !got.has(ownerMarker) {
			t.Errorf("%s: the owner got %v, %v", path, got.messages, st.Err())
		}
	}
	if _, st := w.grpc(t, w.owner, trapsv1.Traps_Preview_FullMethodName, &trapsv1.Ref{}); st.Code() != codes.PermissionDenied {
		t.Errorf("an instance without a key has passed for a deleted one: %v", st.Err())
	}
	if _, st := w.grpc(t, w.other, trapsv1.Traps_Close_FullMethodName, newAccount(w)); st.Err() != nil {
		t.Errorf("a delete has failed because its response is hidden: %v", st.Err())
	}
}

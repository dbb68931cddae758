package push_test

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type subscription struct {
	t      *testing.T
	events chan *edgev1.InstanceEvent
	done   chan error
	stop   context.CancelFunc
	last   *edgev1.InstanceEvent
}

func subscribe(t *testing.T, s *push.Service, in *edgev1.SubscribeRequest) *subscription {
	t.Helper()
	return subscribeAs(t, s, txn.Caller{}, in)
}

func subscribeAs(t *testing.T, s *push.Service, caller txn.Caller, in *edgev1.SubscribeRequest) *subscription {
	t.Helper()
	return subscribeIn(txn.WithCaller(t.Context(), caller), t, s, in)
}

func subscribeIn(ctx context.Context, t *testing.T, s *push.Service, in *edgev1.SubscribeRequest) *subscription {
	t.Helper()
	ctx, cancel := context.WithCancel(ctx)
	w := &subscription{t: t, events: make(chan *edgev1.InstanceEvent), done: make(chan error, 1), stop: cancel}
	go func() {
		w.done <- s.Subscribe(in, eventStream[edgev1.InstanceEvent]{ctx: ctx, events: w.events})
		close(w.events)
	}()
	t.Cleanup(cancel)
	return w
}

func (w *subscription) next() *edgev1.InstanceEvent {
	w.t.Helper()
	select {
	case e := <-w.events:
		w.last = e
		if e == nil {
			w.t.Fatalf("the subscription has ended: %v", <-w.done)
		}
		return e
	case <-time.After(20 * time.Second):
		w.t.Fatal("timed out waiting for an event")
		return nil
	}
}

func (w *subscription) want(list ...string) {
	w.t.Helper()
	for _, want := range list {
		e := w.next()
		got := fmt.Sprintf("%v %d", e.GetKind(), e.GetVersion())
		if got != want {
			w.t.Fatalf("got %q (%v), want %q", got, e, want)
		}
	}
}

func (w *subscription) ends(code codes.Code, reason string) {
	w.t.Helper()
	select {
	case err := <-w.done:
		st, got := rpcstatus.Of(err), ""
		for _, d := range st.Details() {
			if info, ok := d.(*errdetails.ErrorInfo); ok {
				got = info.GetReason()
			}
		}
		if st.Code() != code || got != reason {
			w.t.Errorf("ended with %v, reason %q", err, got)
		}
	case e := <-w.events:
		if e != nil {
			w.t.Fatalf("unexpected event %v", e)
		}
		w.ends(code, reason)
	case <-time.After(20 * time.Second):
		w.t.Fatal("the subscription did not end")
	}
}

// followed is a service in a synctest bubble, with one subscriber of the instance "k", which has version 1.
type followed struct {
	*subscription
	log     *fakeLog
	service *push.Service
}

func withSubscriber(t *testing.T, test func(t *testing.T, f followed)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := followed{log: newLog()}
		f.service = newService(t, f.log, nil)
		f.log.change(t, "k", 1)
		f.subscription = f.join(t, "k")
		f.want("CURRENT 1")
		if n := f.log.processor.takeRuns(); n != 2 {
			t.Fatalf("the first subscription has caused %d runs, want one before its feed has started and one after", n)
		}
		test(t, f)
	})
}

func (f followed) join(t *testing.T, key string) *subscription {
	return subscribe(t, f.service, &edgev1.SubscribeRequest{Concern: "a", Key: key})
}

func (f followed) wantRuns(want int) {
	f.t.Helper()
	if got := f.log.processor.takeRuns(); got != want {
		f.t.Errorf("got %d runs, want %d", got, want)
	}
}

// duringNextRun calls fn once a run has read its instance, and before it ends.
func (f followed) duringNextRun(fn func()) {
	f.log.processor.setAfter(func(context.Context, *txn.Result, *rkcyv1.ReadSet) error {
		f.log.processor.setAfter(func(context.Context, *txn.Result, *rkcyv1.ReadSet) error {
			time.Sleep(time.Millisecond) // or a subscriber could skip the result of this run
			return nil
		})
		fn()
		time.Sleep(100 * time.Millisecond) // the feed passes everything on
		return nil
	})
}

// The other tests skip a version where they need a run.
func TestNextVersionOfInstanceNeedsNoRun(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		for version := uint64(2); version < 5; version++ {
			f.log.change(t, "k", version)
			f.want(fmt.Sprint("CHANGED ", version))
			if got := f.last.GetInstance().GetValue(); !bytes.Equal(got, []byte{byte(version)}) {
				t.Errorf("version %d has the value %v", version, got)
			}
		}
		f.wantRuns(0)
	})
}

func TestLaggingFeedDoesNotReviveDeletedInstance(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		deleted := f.join(t, "deleted")
		deleted.want("CURRENT 0")
		f.log.processor.takeRuns()
		f.log.flush(t, "deleted", &rkcyv1.Instance{Version: 1})
		f.wantRuns(1)
		f.log.change(t, "deleted", 2)
		deleted.want("CHANGED 2")
	})
}

func TestInstanceWithSameHashIsNotDelivered(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		f.log.processor.setAfter(func(_ context.Context, _ *txn.Result, reads *rkcyv1.ReadSet) error {
			reads.Instances[0] = txnstate.InstanceHash("a", "secret")
			return nil
		})
		f.log.change(t, "k", 3)
		f.want("CHANGED 3")
		f.log.processor.takeRuns()
		f.log.processor.store("k", &rkcyv1.Instance{Version: 5})
		f.log.change(t, "secret", 4)
		f.want("CHANGED 5")
	})
}

func TestShortSubscriptionsShareOneReader(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		for s, i := f.subscription, 0; i < 20; i++ {
			s.stop()
			time.Sleep(time.Second)
			s = f.join(t, "k")
			s.want("CURRENT 1")
			synctest.Wait()
		}
		if n := f.log.count(&f.log.follows); n != 2 {
			t.Errorf("the edge has started %d readers, want one for the Concern and one for the cut topic", n)
		}
	})
}

func TestSubscriptionFollowsDeletionAndCreation(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		for _, version := range []uint64{3, 0, 4} {
			f.log.change(t, "other", version)
			f.log.change(t, "k", version)
			f.want(fmt.Sprint("CHANGED ", version))
			f.wantRuns(1)
		}
	})
}

func TestChangeBetweenRunAndRegistrationIsNotMissed(t *testing.T) {
	for name, others := range map[string]int{"alone": 0, "among more than the edge remembers": 1 << 16} {
		t.Run(name, func(t *testing.T) {
			withSubscriber(t, func(t *testing.T, f followed) {
				f.duringNextRun(func() {
					f.log.change(t, "new", 1)
					for range others {
						f.log.append(changes, []byte("other"), nil)
					}
				})
				f.join(t, "new").want("CURRENT 0", "CHANGED 1")
			})
		})
	}
}

func TestChangeBeforeFeedHasStartedIsNotMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := followed{log: newLog()}
		f.service = newService(t, f.log, nil)
		f.duringNextRun(func() { f.log.change(t, "k", 1) })
		f.join(t, "k").want("CURRENT 0", "CHANGED 1")
	})
}

func TestChangeThatRunHasSeenCausesNoOther(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		latest := &rkcyv1.Instance{Version: 4}
		f.log.processor.store("k", latest)
		f.duringNextRun(func() { f.log.flush(t, "k", latest) })
		f.log.flush(t, "k", &rkcyv1.Instance{Version: 3})
		f.want("CHANGED 4")
		f.wantRuns(1)
		f.log.flush(t, "k", latest) // as after a takeover
		f.wantRuns(0)
	})
}

func TestSubscribersShareRuns(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		all := []*subscription{f.subscription}
		for range 300 {
			all = append(all, f.join(t, "k"))
		}
		for _, s := range all[1:] {
			s.want("CURRENT 1")
		}
		f.log.processor.takeRuns()
		before := f.service.QueryStats()
		f.log.change(t, "k", 3)
		for _, s := range all {
			s.want("CHANGED 3")
		}
		f.wantRuns(1)
		f.log.flush(t, "k", &rkcyv1.Instance{Version: 1})
		f.wantRuns(1)
		if got := f.service.QueryStats(); got.Queries != 1 || got.Runs != before.Runs+2 || got.Unchanged != before.Unchanged+1 {
			t.Errorf("got %+v after %+v, want two more runs of one query, and one that has changed nothing", got, before)
		}
		for _, s := range all {
			s.stop()
		}
		synctest.Wait()
		if got := f.service.QueryStats().Queries; got != 0 {
			t.Errorf("%d queries have outlived their subscribers", got)
		}
	})
}

// The newcomer may have seen version 4 at another edge, although neither this edge's feed nor the running run has.
func TestNewSubscriberGetsNoEarlierRun(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		joined := make(chan *subscription, 1)
		f.duringNextRun(func() {
			f.log.processor.store("k", &rkcyv1.Instance{Version: 4})
			joined <- f.join(t, "k")
		})
		f.log.change(t, "k", 3)
		(<-joined).want("CURRENT 4")
	})
}

func TestSlowSubscriberSkipsToLatestState(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		for version := range uint64(5) {
			f.log.change(t, "k", version+2)
			time.Sleep(time.Second)
		}
		f.want("CHANGED 2", "CHANGED 6") // the first was being sent
	})
}

func TestGapInFeedCausesRun(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		f.log.mu.Lock()
		f.log.first[changes] = 2
		f.log.mu.Unlock()
		f.log.change(t, "k", 2)
		f.log.change(t, "other", 1)
		f.want("CHANGED 2")
		f.log.change(t, "k", 3)
		f.want("CHANGED 3")
	})
}

func TestSubscriptionOutlastsRepartitioning(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		notice := f.log.move()
		f.log.change(t, "k", 2)
		notice()
		f.want("CHANGED 2")
		f.log.change(t, "k", 3)
		f.want("CHANGED 3")
	})
}

func TestFailedRerunIsRepeatedWithoutError(t *testing.T) {
	noShare := txn.Errorf(errcode.ResourceExhausted, "no time").With("kind", "reruns").With(errdetail.RetryAfter, "250")
	for _, refusal := range []error{txn.Errorf(errcode.Unavailable, "no owner"), txn.Errorf(errcode.DeadlineExceeded, "late"), noShare} {
		withSubscriber(t, func(t *testing.T, f followed) {
			f.log.processor.setAfter(func(context.Context, *txn.Result, *rkcyv1.ReadSet) error { return refusal })
			f.log.change(t, "k", 3)
			time.Sleep(4 * time.Second)
			if n := f.log.processor.takeRuns(); n < 2 || n > 25 {
				t.Errorf("after %v: %d runs in 5 s", refusal, n)
			}
			f.log.processor.setAfter(nil)
			f.want("CHANGED 3")
		})
	}
}

func TestStuckRerunsDoNotHoldUpOthers(t *testing.T) {
	for name, hang := range map[string]func(context.Context) error{
		"without a response": func(ctx context.Context) error {
			<-ctx.Done()
			return txn.Errorf(errcode.DeadlineExceeded, "late")
		},
		"on a worker whose share is used up": func(context.Context) error {
			return txn.Errorf(errcode.ResourceExhausted, "no time").With("kind", "reruns").With(errdetail.RetryAfter, "15000")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSubscriber(t, func(_ *testing.T, f followed) { f.wantUpdateDespite(hang) })
		})
	}
}

// wantUpdateDespite makes the reruns of 100 other queries end with hang.
func (f followed) wantUpdateDespite(hang func(context.Context) error) {
	const stuck = 100
	t := f.t
	for i := range stuck {
		f.join(t, fmt.Sprint(i)).want("CURRENT 0")
	}
	f.log.processor.takeRuns()
	f.log.processor.setAfter(func(ctx context.Context, result *txn.Result, _ *rkcyv1.ReadSet) error {
		if result.Version == 1 {
			return hang(ctx)
		}
		return nil
	})
	for i := range stuck {
		f.log.change(t, fmt.Sprint(i), 1)
	}
	synctest.Wait()
	if n := len(f.log.processor.runs); n != 64 {
		t.Errorf("%d reruns are in flight, want 64", n)
	}
	began := time.Now()
	f.log.change(t, "k", 3)
	f.want("CHANGED 3")
	if took := time.Since(began); took > time.Second {
		t.Errorf("the change took %v", took)
	}
}

func TestRunWithOutdatedConfigIsDiscarded(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		var known atomic.Uint64 // the processor's version, which is also the result
		f.log.processor.setAfter(func(_ context.Context, result *txn.Result, reads *rkcyv1.ReadSet) error {
			result.Version = known.Load()
			reads.Config = new(result.Version)
			reads.Instances, reads.Versions = []uint64{txnstate.ConfigHash}, []uint64{result.Version}
			return nil
		})
		publish := func(version uint64) {
			raw, _ := proto.Marshal(&rkcyv1.ConfigVersion{Version: version})
			f.log.append(configs, nil, raw)
		}
		publish(1)
		publish(2)
		publish(2) // it has lost a race
		known.Store(1)
		s := f.join(t, "configured")
		time.Sleep(2 * time.Second)
		known.Store(2)
		s.want("CURRENT 2")
		known.Store(1) // a standby that lags has taken over
		publish(3)
		time.Sleep(2 * time.Second)
		known.Store(3)
		s.want("CHANGED 3")
	})
}

func TestSubscribeRejectsInvalidRequests(t *testing.T) {
	s := newService(t, newLog(), nil)
	ask := func(in *edgev1.SubscribeRequest) *subscription { return subscribe(t, s, in) }
	ask(&edgev1.SubscribeRequest{Concern: "b", Key: "k"}).ends(codes.Unimplemented, "UNIMPLEMENTED")
	ask(&edgev1.SubscribeRequest{Concern: "a"}).ends(codes.InvalidArgument, "INVALID_ARGUMENT")
	ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k", Content: 9}).ends(codes.InvalidArgument, "INVALID_ARGUMENT")
}

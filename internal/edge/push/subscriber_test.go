package push_test

import (
	"context"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// limited is a service whose users have the default limits. Its instances are hidden from Mallory.
type limited struct {
	t         *testing.T
	log       *fakeLog
	service   *push.Service
	admission *admission.Table
	// cost is the time that masking takes for Mallory. masked counts those calls, and masking those that have not returned.
	cost            atomic.Int64
	masked, masking atomic.Int32
	// sawQuiet is set once an instance of quietSize has been masked for Mallory.
	sawQuiet atomic.Bool
}

const quietSize = 77

func withLimits(t *testing.T, test func(t *testing.T, l *limited)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := &limited{t: t, log: newLog()}
		l.admission = admission.NewTable(admission.Config{Now: time.Now, Capacity: admission.Cost{admission.ListBytes: listBytes}})
		rules, err := access.NewRules(rkcyimpl.Concern{
			Name: "a", New: func() proto.Message { return &rkcyv1.UniqueEntry{} },
			Visibility: &rkcyv1.Visibility{Custom: true}, Level: l.level,
		})
		if err != nil {
			t.Fatal(err)
		}
		l.service = newService(t, l.log, func(c *push.Config) { c.Rules = rules })
		test(t, l)
	})
}

func (l *limited) level(c txn.Caller, m proto.Message) concern.Level {
	if c.Name != "mallory" {
		return concern.Full
	}
	if l.masking.Add(1) > 1 {
		l.t.Error("two events of one caller are being made at once")
	}
	defer l.masking.Add(-1)
	l.masked.Add(1)
	if len(m.(*rkcyv1.UniqueEntry).GetValue()) == quietSize {
		l.sawQuiet.Store(true)
	}
	time.Sleep(time.Duration(l.cost.Load()))
	return concern.None
}

// set changes the instance "k".
func (l *limited) set(version uint64, size int) { l.put("k", version, size) }

func (l *limited) put(key string, version uint64, size int) {
	value, err := proto.Marshal(&rkcyv1.UniqueEntry{Value: strings.Repeat("x", size)})
	if err != nil {
		l.t.Fatal(err)
	}
	instance := &rkcyv1.Instance{Version: version, Value: value}
	l.log.processor.store(key, instance)
	l.log.flush(l.t, key, instance)
}

func (l *limited) subscribe(name string, heartbeatMs uint32) *subscription {
	return l.subscribeTo(name, "k", heartbeatMs)
}

func (l *limited) subscribeTo(name, key string, heartbeatMs uint32) *subscription {
	ctx := l.admission.NewContext(auth.WithPrincipal(l.t.Context(), user(name)), admission.CallerOf(user(name), ""))
	return subscribeIn(ctx, l.t, l.service, &edgev1.SubscribeRequest{Concern: "a", Key: key, HeartbeatMs: heartbeatMs})
}

func (l *limited) budgetUsed(name string) int {
	return l.admission.Budget(admission.CallerOf(user(name), "")).Used()
}

func TestMaskingIsChargedAlthoughNothingIsSent(t *testing.T) {
	withLimits(t, func(t *testing.T, l *limited) {
		l.set(1, 0)
		for range 480 {
			l.subscribe("mallory", 0).want("CURRENT 0")
		}
		ann := l.subscribe("ann", 0)
		ann.want("CURRENT 1")
		l.log.processor.takeRuns()
		l.cost.Store(int64(50 * time.Millisecond))
		l.masked.Store(0)

		began := time.Now()
		l.set(3, 0)
		ann.want("CHANGED 3")
		if took := time.Since(began); took > 100*time.Millisecond {
			t.Errorf("the bystander's update took %v", took)
		}
		time.Sleep(10 * time.Second)
		if n := l.masked.Load(); n < 40 || n > 42 {
			t.Errorf("%d events of 50 ms were made in 10 s, want those for half a budget and for 100 ms per second", n)
		}
		if used := l.budgetUsed("mallory"); used > 53 {
			t.Errorf("%d%% of the budget are used, which leaves too little for requests", used)
		}
		l.cost.Store(0)
		if n := l.log.processor.takeRuns(); n != 1 {
			t.Errorf("the change has caused %d reads, want one for all subscribers", n)
		}
	})
}

func TestSubscriberHasHeartbeatsWhileItWaitsForItsBudget(t *testing.T) {
	withLimits(t, func(t *testing.T, l *limited) {
		l.set(1, 0)
		ann := l.subscribe("ann", 2000)
		ann.want("CURRENT 1")
		l.admission.Budget(admission.CallerOf(user("ann"), "")).Charge(1500 * time.Millisecond) // of 2 s, which refill in 20 s
		l.set(2, 0)
		time.Sleep(time.Second)
		l.set(3, 0)
		ann.want("HEARTBEAT 0", "HEARTBEAT 0", "CHANGED 3")
	})
}

func TestClientThatDoesNotReadHoldsUpNoOtherOfItsCaller(t *testing.T) {
	withLimits(t, func(_ *testing.T, l *limited) {
		l.set(1, 0)
		stalled, reading := l.subscribe("ann", 0), l.subscribe("ann", 0)
		stalled.want("CURRENT 1")
		reading.want("CURRENT 1")
		l.set(2, 0)
		reading.want("CHANGED 2")
		l.set(3, 0)
		reading.want("CHANGED 3")
	})
}

func TestSubscriberPaysForSharedRead(t *testing.T) {
	withLimits(t, func(t *testing.T, l *limited) {
		l.set(1, 0)
		l.subscribe("ann", 0).want("CURRENT 1")
		l.log.processor.takeRuns()
		l.log.processor.setAfter(func(_ context.Context, _ *txn.Result, reads *rkcyv1.ReadSet) error {
			reads.WorkNs = (200 * time.Millisecond).Nanoseconds()
			return nil
		})
		l.subscribe("bob", 0).want("CURRENT 1")
		if ann, bob := l.budgetUsed("ann"), l.budgetUsed("bob"); ann != 0 || bob != 10 {
			t.Errorf("Ann has used %d%% of her budget and Bob %d%%, want only 200 ms of his 2 s", ann, bob)
		}
	})
}

func TestMemoryDoesNotRevealSizeOfHiddenInstance(t *testing.T) {
	reserved := func(size int) (bytes int) {
		withLimits(t, func(_ *testing.T, l *limited) {
			if size > 0 {
				l.set(1, size)
			}
			l.subscribe("mallory", 0).want("CURRENT 0")
			synctest.Wait()
			bytes = l.admission.Usage().Reserved[admission.ListBytes]
		})
		return bytes
	}
	for _, size := range []int{2000, 33_000, 1_000_000} {
		if missing, hidden := reserved(0), reserved(size); missing != hidden {
			t.Errorf("a missing instance takes %d bytes, and a hidden one of %d bytes takes %d", missing, size, hidden)
		}
	}
}

func TestSubscribingAgainAndAgainUsesUpTheBudget(t *testing.T) {
	for name, waits := range map[string]bool{"after the first event": true, "before the read has ended": false} {
		t.Run(name, func(t *testing.T) {
			withLimits(t, func(t *testing.T, l *limited) {
				l.set(1, 1_000_000) // 50 ms of a budget of 2 s
				l.log.processor.setAfter(func(ctx context.Context, _ *txn.Result, _ *rkcyv1.ReadSet) error {
					return supervise.Sleep(ctx, time.Millisecond)
				})
				for range 60 {
					mallory := l.subscribe("mallory", 0)
					if waits {
						<-mallory.events
					}
					synctest.Wait()
					mallory.stop()
					time.Sleep(10 * time.Millisecond)
				}
				if used := l.budgetUsed("mallory"); used <= 100 {
					t.Errorf("reading 60 MB has used %d%% of the budget, so the edge would admit more", used)
				}
			})
		})
	}
}

func TestHeartbeatsDoNotCostSubscriberItsPlace(t *testing.T) {
	withLimits(t, func(t *testing.T, l *limited) {
		l.set(1, 0)
		for range 20 {
			busy := l.subscribe("mallory", 0)
			busy.want("CURRENT 0")
			go busy.discard()
		}
		l.put("quiet", 1, 0)
		quiet := l.subscribeTo("mallory", "quiet", 1000)
		quiet.want("CURRENT 0")
		go quiet.discard()
		l.cost.Store(int64(50 * time.Millisecond)) // so one round of all takes 10 s
		for version := range uint64(40) {
			l.set(version+2, 0)
			time.Sleep(time.Second)
			if version == 10 {
				l.put("quiet", 2, quietSize)
			}
		}
		if !l.sawQuiet.Load() {
			t.Error("an update has not had its turn in three rounds")
		}
		l.cost.Store(0)
		time.Sleep(time.Second)
	})
}

// discard reads events until the subscription ends.
func (w *subscription) discard() {
	for range w.events {
	}
}

func TestResultsOfPausedSubscribersTakeLimitedMemory(t *testing.T) {
	withLimits(t, func(t *testing.T, l *limited) {
		const instances, size = 100, 1 << 20
		var subscriptions []*subscription
		for i := range instances {
			l.put(strconv.Itoa(i), 1, 0)
			subscriptions = append(subscriptions, l.subscribeTo("ann", strconv.Itoa(i), 0))
			subscriptions[i].want("CURRENT 1")
		}
		l.log.processor.takeRuns()
		l.admission.Budget(admission.CallerOf(user("ann"), "")).Charge(2 * time.Second)
		for i := range instances {
			l.put(strconv.Itoa(i), 2, size)
		}
		l.log.processor.takeRuns()
		if kept := l.service.QueryStats().KeptBytes; kept < size || kept > 32<<20 {
			t.Errorf("the edge keeps %d bytes of results", kept)
		}
		var updated atomic.Int32
		for _, s := range subscriptions {
			go func() {
				for e := range s.events {
					if e.GetVersion() == 2 && len(e.GetInstance().GetValue()) > size {
						updated.Add(1)
					}
				}
			}()
		}
		time.Sleep(2 * time.Minute)
		if n := updated.Load(); n != instances {
			t.Errorf("%d of %d subscribers have got their update", n, instances)
		}
		for _, s := range subscriptions {
			s.stop()
		}
		synctest.Wait()
		if kept := l.service.QueryStats().KeptBytes; kept != 0 {
			t.Errorf("%d bytes are kept without a subscriber", kept)
		}
	})
}

// A run for one subscriber must not wake another that has shown the same result. That one would need a run in its turn, and
// they would keep each other busy forever.
func TestForgottenResultsCauseNoRunsWithoutChange(t *testing.T) {
	withLimits(t, func(t *testing.T, l *limited) {
		const instances, size = 100, 1 << 20
		var updated atomic.Int32
		for i := range instances {
			l.put(strconv.Itoa(i), 1, 0)
			for _, name := range []string{"ann", "bob"} {
				s := l.subscribeTo(name, strconv.Itoa(i), 0)
				s.want("CURRENT 1")
				go func() {
					for e := range s.events {
						if e.GetVersion() == 2 {
							updated.Add(1)
						}
					}
				}()
			}
		}
		// Bob's budget returns later, so he is always far behind Ann.
		for name, seconds := range map[string]int{"ann": 1, "bob": 2} {
			for range seconds {
				l.admission.Budget(admission.CallerOf(user(name), "")).Charge(2 * time.Second)
			}
		}
		for i := range instances {
			l.put(strconv.Itoa(i), 2, size)
		}
		time.Sleep(5 * time.Minute)
		if n := updated.Load(); n != 2*instances {
			t.Errorf("%d of %d subscribers have got their update", n, 2*instances)
		}
		l.log.processor.takeRuns()
		time.Sleep(170 * time.Second) // so that no query reaches its maximum age twice
		if n := l.log.processor.takeRuns(); n > instances {
			t.Errorf("%d queries have had %d runs, long after the last change", instances, n)
		}
	})
}

package push_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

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

// limited is a service whose users have the default limits. Its one instance is hidden from Mallory.
type limited struct {
	t         *testing.T
	log       *fakeLog
	service   *push.Service
	admission *admission.Table
	// cost is the time that masking takes for Mallory. masked counts those calls, and masking those that have not returned.
	cost            atomic.Int64
	masked, masking atomic.Int32
}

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

func (l *limited) level(c txn.Caller, _ proto.Message) concern.Level {
	if c.Name != "mallory" {
		return concern.Full
	}
	if l.masking.Add(1) > 1 {
		l.t.Error("two events of one caller are being made at once")
	}
	defer l.masking.Add(-1)
	l.masked.Add(1)
	time.Sleep(time.Duration(l.cost.Load()))
	return concern.None
}

// set changes the instance.
func (l *limited) set(version uint64, size int) {
	value, err := proto.Marshal(&rkcyv1.UniqueEntry{Value: strings.Repeat("x", size)})
	if err != nil {
		l.t.Fatal(err)
	}
	instance := &rkcyv1.Instance{Version: version, Value: value}
	l.log.processor.store("k", instance)
	l.log.flush(l.t, "k", instance)
}

func (l *limited) subscribe(name string, heartbeatMs uint32) *subscription {
	ctx := l.admission.NewContext(auth.WithPrincipal(l.t.Context(), user(name)), admission.CallerOf(user(name), ""))
	return subscribeIn(ctx, l.t, l.service, &edgev1.SubscribeRequest{Concern: "a", Key: "k", HeartbeatMs: heartbeatMs})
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
	if missing, small := reserved(0), reserved(2000); missing != small {
		t.Errorf("a missing instance takes %d bytes, and a small one %d", missing, small)
	}
	if a, b := reserved(33_000), reserved(65_000); a != b || b < 2*65_000 {
		t.Errorf("two instances of the same magnitude take %d and %d bytes", a, b)
	}
}

package push_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func TestQuietStreamsGetHeartbeats(t *testing.T) {
	const ms = time.Millisecond
	for requested, interval := range map[uint32]time.Duration{0: 15000 * ms, 1: 250 * ms, 2000: 2000 * ms, 1 << 31: 15000 * ms} {
		synctest.Test(t, func(t *testing.T) {
			o := newOwned(t, false)
			began := time.Now()
			user := o.subscribe("ann", &edgev1.SubscribeRequest{HeartbeatMs: requested})
			staff := subscribe(t, o.service, &edgev1.SubscribeRequest{Concern: "a", Key: "k", HeartbeatMs: requested})
			user.want("CURRENT 0")
			staff.want("CURRENT 0")
			for i := range time.Duration(3) {
				user.want("HEARTBEAT 0")
				staff.want("HEARTBEAT 0")
				if got := time.Since(began); got != (i+1)*interval {
					t.Fatalf("heartbeat %d came after %v, want one every %v", i+1, got, interval)
				}
			}
		})
	}
}

func TestInvisibleChangeDoesNotPostponeHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, began := newOwned(t, false), time.Now()
		ann := o.subscribe("ann", &edgev1.SubscribeRequest{})
		ann.want("CURRENT 0")
		time.Sleep(5 * time.Second)
		o.set(1, "bob")
		ann.want("HEARTBEAT 0")
		if got := time.Since(began); got != 15*time.Second {
			t.Errorf("the heartbeat came after %v", got)
		}
	})
}

func TestEdgeWithoutLogWithholdsHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newOwned(t, false)
		ann := o.subscribe("ann", &edgev1.SubscribeRequest{})
		ann.want("CURRENT 0")
		synctest.Wait() // the reader has started, and will wait silently
		setError := func(err error) {
			o.log.mu.Lock()
			defer o.log.mu.Unlock()
			o.log.unavailable = err
		}
		setError(errors.New("no broker responds"))
		ann.want("HEARTBEAT 0") // this one starts the probe
		select {
		case e := <-ann.events:
			t.Fatalf("got %v", e)
		case <-time.After(2*time.Minute + time.Second):
		}
		setError(nil)
		time.Sleep(15 * time.Second)
		ann.want("HEARTBEAT 0")
	})
}

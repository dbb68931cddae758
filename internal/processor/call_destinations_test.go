package processor

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// hostileTraffic is a stream of calls that each take 10 s.
type hostileTraffic struct {
	destinations, perSecond int
	retry, succeed          bool
}

// send makes the calls of 10 ms. next is the number of the first.
func (h hostileTraffic) send(ds *destinations, next int) {
	for i := range h.perSecond / 100 {
		ds.do(fmt.Sprint((next+i)%h.destinations), h.retry, func(bool) bool {
			time.Sleep(10 * time.Second)
			return h.succeed
		})
	}
}

func TestHealthyDestinationIsNotDelayed(t *testing.T) {
	for name, hostile := range map[string]hostileTraffic{
		"a hundred dead ones":        {destinations: 100, perSecond: 500},
		"more dead ones than slots":  {destinations: 1500, perSecond: 100},
		"retries after a takeover":   {destinations: 100_000, perSecond: 2500, retry: true},
		"slow ones that do not fail": {destinations: 20, perSecond: 500, succeed: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			ds := newDestinations(&callQueue{limit: 1000})
			var late, delivered atomic.Int32
			for tick := range 4000 {
				hostile.send(ds, tick*hostile.perSecond/100)
				time.Sleep(10 * time.Millisecond)
				if tick < 3000 { // the first failures take their time
					continue
				}
				// The healthy destination gets ten calls in the time that it takes for one.
				ds.do("healthy", false, func(waited bool) bool {
					if waited {
						late.Add(1)
					}
					time.Sleep(95 * time.Millisecond)
					delivered.Add(1)
					return true
				})
			}
			time.Sleep(time.Hour)
			synctest.Wait() // orders the reads below after the goroutines that have ended
			if late.Load() > 0 || delivered.Load() < 980 {
				t.Errorf("%s: %d of 1,000 calls were made, and %d have waited", name, delivered.Load(), late.Load())
			}
			if len(ds.unfinished) > 0 || ds.byKind != [callKinds]int{} {
				t.Errorf("%s: %d destinations and the calls %v are left", name, len(ds.unfinished), ds.byKind)
			}
		})
	}
}

func TestRecoveredDestinationGetsItsTurnAmongDeadOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ds := newDestinations(&callQueue{limit: 1000})
		dead := hostileTraffic{destinations: 1500, perSecond: 500, retry: true}
		var delivered atomic.Bool
		for tick := range 6000 {
			dead.send(ds, tick*dead.perSecond/100)
			time.Sleep(10 * time.Millisecond)
			if tick == 500 {
				ds.do("recovered", true, func(bool) bool {
					delivered.Store(true)
					return true
				})
			}
		}
		if !delivered.Load() {
			t.Error("the call was not made")
		}
		time.Sleep(time.Hour)
	})
}

package processor

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestDestinationsThatHangTakeOneSlotEach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ds := &destinations{queue: &callQueue{limit: 1000}, active: map[string]*callWindow{}}
		var hanging, turnedAway, delivered atomic.Int32
		for i := range 100 * 50 {
			if !ds.do(fmt.Sprint(i%100), func(bool) bool {
				hanging.Add(1)
				defer hanging.Add(-1)
				time.Sleep(10 * time.Second)
				return false
			}) {
				turnedAway.Add(1)
			}
		}
		// The healthy destination gets ten calls in the time that it takes for one, so its window has to grow.
		for range 3000 {
			time.Sleep(10 * time.Millisecond)
			ds.do("healthy", func(bool) bool {
				time.Sleep(100 * time.Millisecond)
				delivered.Add(1)
				return true
			})
		}
		time.Sleep(time.Second)
		if hanging.Load() != 100 || turnedAway.Load() != 100*(50-1-destinationBacklog) || delivered.Load() < 2990 {
			t.Errorf("%d calls hang, %d were turned away, and %d delivered", hanging.Load(), turnedAway.Load(), delivered.Load())
		}
		time.Sleep(time.Hour)
		synctest.Wait() // orders the read below after the goroutines that have ended
		if len(ds.active) > 0 {
			t.Errorf("%d idle destinations are remembered", len(ds.active))
		}
	})
}

package processor

import (
	"testing"
	"time"
)

func TestIntervalsStretchOnlyWhileBatchesAreLarge(t *testing.T) {
	var p pace
	for _, c := range []struct {
		batches, responses int
		want               time.Duration
	}{
		{0, 0, time.Second},
		{100, 40, time.Second},
		{100, 99, 2 * time.Second},
		{100, 1000, 3 * time.Second},
		{7, 1, time.Second},
	} {
		for range c.batches {
			p = p.next(c.responses)
		}
		if got := p.stretch(time.Second); got != c.want {
			t.Errorf("after %d batches of %d, a second becomes %v, want %v", c.batches, c.responses, got, c.want)
		}
	}
}

func TestIdleWorkerForgetsItsPace(t *testing.T) {
	busy := pace(maxStretch * stretchResponses)
	for idle, want := range map[time.Duration]time.Duration{time.Millisecond: maxStretch * time.Second, reportInterval: time.Second} {
		if got := busy.after(idle).stretch(time.Second); got != want {
			t.Errorf("after %v without an event, a second becomes %v, want %v", idle, got, want)
		}
	}
}

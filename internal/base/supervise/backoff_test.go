package supervise

import (
	"slices"
	"testing"
	"time"
)

func TestBackoffDoublesUpToItsMaximumUntilReset(t *testing.T) {
	b := Backoff{Min: 2, Max: 10}
	got := []time.Duration{b.Next(), b.Next(), b.Next(), b.Next(), b.Next()}
	b.Reset()
	got = append(got, b.Next())
	if want := []time.Duration{2, 4, 8, 10, 10, 2}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

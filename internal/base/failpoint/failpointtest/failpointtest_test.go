package failpointtest

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
)

func TestPoints(t *testing.T) {
	defer Reset()
	calls := 0
	failpoint.Hit(failpoint.CommitBefore) // nothing is active
	if Armed(failpoint.CommitBefore) || failpoint.Off(failpoint.JournalOrder) {
		t.Error("something is active by itself")
	}
	Set(failpoint.CommitBefore, 2, func() { calls++ })
	Disable(failpoint.JournalSeal)
	for i, want := range []int{0, 1, 1, 1} {
		if armed := Armed(failpoint.CommitBefore); armed != (i < 2) {
			t.Errorf("hit %d: armed is %v", i, armed)
		}
		failpoint.Hit(failpoint.CommitAfter)
		failpoint.Hit(failpoint.CommitBefore)
		if calls != want {
			t.Errorf("after hit %d: %d calls, want %d", i, calls, want)
		}
	}
	if !failpoint.Off(failpoint.JournalSeal) || failpoint.Off(failpoint.JournalOrder) {
		t.Error("the wrong mechanism is off")
	}
	if own := With(failpoint.Disabled(), failpoint.Locks); !own.Has(failpoint.Locks) || failpoint.Off(failpoint.Locks) {
		t.Error("With must change only its result")
	}
	Reset()
	if failpoint.Off(failpoint.JournalSeal) {
		t.Error("Reset leaves a mechanism off")
	}
}

func BenchmarkHit(b *testing.B) {
	for b.Loop() {
		failpoint.Hit(failpoint.CommitBefore)
	}
}

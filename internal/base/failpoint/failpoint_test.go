package failpoint

import "testing"

func TestPoints(t *testing.T) {
	defer Reset()
	calls := 0
	Hit(CommitBefore) // nothing is active
	if Armed(CommitBefore) || Off(JournalOrder) {
		t.Error("something is active by itself")
	}
	Set(CommitBefore, 2, func() { calls++ })
	Disable(JournalSeal)
	for i, want := range []int{0, 1, 1, 1} {
		if armed := Armed(CommitBefore); armed != (i < 2) {
			t.Errorf("hit %d: armed is %v", i, armed)
		}
		Hit(CommitAfter)
		Hit(CommitBefore)
		if calls != want {
			t.Errorf("after hit %d: %d calls, want %d", i, calls, want)
		}
	}
	if !Off(JournalSeal) || Off(JournalOrder) {
		t.Error("the wrong mechanism is off")
	}
	Reset()
	if Off(JournalSeal) {
		t.Error("Reset leaves a mechanism off")
	}
}

func BenchmarkHit(b *testing.B) {
	for b.Loop() {
		Hit(CommitBefore)
	}
}

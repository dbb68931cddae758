package memberships

import "time"

// moment is a time by both clocks. The monotonic clock stands still while a machine is suspended, and the wall clock can be
// set back.
type moment struct{ monotonic, wall time.Time }

func now() moment {
	t := time.Now()
	return moment{monotonic: t, wall: t.Round(0)}
}

// age returns the time since m by the clock that has advanced more.
func (m moment) age() time.Duration { return max(time.Since(m.monotonic), time.Since(m.wall)) }

func (m moment) before(other moment) bool { return m.monotonic.Before(other.monotonic) }

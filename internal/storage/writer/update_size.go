package writer

import "time"

const (
	// firstUpdateChanges is the size limit until an update has shown how fast the database is.
	firstUpdateChanges = 5000
	// Updates grow as long as they should take at most updateTime. One that takes more than slowUpdateTime is followed by
	// a smaller one, which should take shortUpdateTime. The margins keep noise from changing the size.
	shortUpdateTime, updateTime, slowUpdateTime = 1500 * time.Millisecond, 2 * time.Second, 2500 * time.Millisecond
	// maxDoublings limits how often the timeout of an update is doubled.
	maxDoublings = 6
	// maxLingers is the longest interval between updates, as a multiple of Config.Linger.
	maxLingers = 4
)

// updateSizer chooses the size and the timeout of the next update. Large updates cost less per change, but readers see
// nothing of an update until it commits, and a failure wastes all of it.
type updateSizer struct {
	// limit is the number of changes at which the next update is full. It is at least 1.
	limit uint64
	// doublings is the number of times that the timeout has been doubled since the last successful update.
	doublings int
	// slowChanges and slowTime describe the last update if it has lowered the limit, and are otherwise zero.
	slowChanges uint64
	slowTime    time.Duration
}

// succeeded adapts the limit to the time that an update has taken.
func (z *updateSizer) succeeded(changes uint64, took time.Duration) {
	fitting := func(d time.Duration) uint64 {
		return uint64(float64(changes) * d.Seconds() / max(took.Seconds(), 1e-6))
	}
	next := updateSizer{limit: z.limit}
	switch {
	case took > z.slowTime*4/5 && took < z.slowTime*5/4:
		// A lower limit has saved no time, so the cost is per update, as with a distant synchronous standby. Lowering it
		// further would only reduce the throughput.
		next.limit = 2 * z.slowChanges
	case took > slowUpdateTime:
		next.limit = fitting(shortUpdateTime)
		next.slowChanges, next.slowTime = changes, took
	default:
		// An update far below the limit says nothing about larger ones, and leaves the limit as it is.
		next.limit = max(z.limit, min(2*changes, fitting(updateTime)))
	}
	next.limit = max(next.limit, 1)
	*z = next
}

// failed gives the next attempt fewer changes, and after a timeout also more time, because a cut cannot be divided. It
// reports whether the limit has changed.
func (z *updateSizer) failed(changes uint64, timedOut bool) (smaller bool) {
	before := z.limit
	z.limit = max(min(z.limit, changes)/4, 1)
	if timedOut {
		z.doublings = min(z.doublings+1, maxDoublings)
	}
	return z.limit < before
}

// pauseAfter returns how long changes accumulate after an update. After a large one, that is longer, so that more changes of
// the same instance collapse into one write.
func pauseAfter(changes int, took, linger time.Duration) time.Duration {
	pause := linger * time.Duration(min(1+changes/1000, maxLingers))
	if took > pause { // they have accumulated during the update, and the database has no time to lose
		return linger
	}
	return pause
}

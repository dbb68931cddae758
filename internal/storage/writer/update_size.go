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
)

// updateSizer chooses the size and the timeout of the next update. Large updates cost less per change, but readers see
// nothing of an update until it commits, and a failure wastes all of it.
type updateSizer struct {
	// limit is the number of changes at which the next update is full. It is at least 1.
	limit uint64
	// doublings is the number of times that the timeout has been doubled since the last successful update.
	doublings int
	// fixedCost is the part of an update's time that smaller updates have failed to save, as with a distant synchronous
	// standby or a slow statement trigger. It is usually zero. Only the time beyond it decides the size.
	fixedCost time.Duration
	// lastChanges and lastTime describe the last successful update.
	lastChanges uint64
	lastTime    time.Duration
	// slowChanges and slowTime describe the last update if it has lowered the limit, and are otherwise zero.
	slowChanges uint64
	slowTime    time.Duration
}

// succeeded adapts the limit to the time that an update has taken.
func (z *updateSizer) succeeded(changes uint64, took time.Duration) {
	next := updateSizer{limit: z.limit, fixedCost: min(z.fixedCost, took), lastChanges: changes, lastTime: took}
	if z.lastChanges > 0 && changes >= 2*z.lastChanges && took > z.lastTime {
		// Noise can look like a fixed cost, which would then keep the updates too long. A much larger update shows how
		// much of the last one's time was due to its changes.
		variable := time.Duration(float64(took-z.lastTime) * float64(z.lastChanges) / float64(changes-z.lastChanges))
		next.fixedCost = min(next.fixedCost, max(z.lastTime-variable, 0))
	}
	took -= next.fixedCost
	fitting := func(d time.Duration) uint64 {
		return uint64(float64(changes) * d.Seconds() / max(took.Seconds(), 1e-6))
	}
	savedNothing := took > z.slowTime*4/5 && took < z.slowTime*5/4
	switch {
	case savedNothing && changes <= z.slowChanges*2/3:
		// The cost is per update, so small updates only reduce the throughput. The cost per change is still unknown.
		next.fixedCost += min(took, z.slowTime)
		next.limit = max(2*z.slowChanges, firstUpdateChanges)
	case savedNothing: // the update could not become smaller, so only a larger one can show where the time goes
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

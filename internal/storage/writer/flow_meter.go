package writer

import (
	"math"
	"time"
)

// The backlog is the time that the database needs for the changes that it has yet to write. These constants turn it into
// a delay for new writes; see docs/design/storage.md#flow-control.
const (
	// From yieldBacklog on, jobs and index builds yield.
	yieldBacklog = 2 * time.Second
	// From delayBacklog on, writes are delayed by minDelay. That doubles with each further doublingBacklog, which must be
	// about as long as it takes to measure the effect of a delay, or the rate of writes would oscillate.
	delayBacklog    = 3 * time.Second
	doublingBacklog = 500 * time.Millisecond
	minDelay        = 20 * time.Millisecond
	maxDelay        = 10 * time.Second

	// stallTime is how long a database may stand still before it counts as down or blocked.
	stallTime = 2 * time.Second
	// maxOwed is the most work that counts toward the backlog.
	maxOwed = 10 * time.Second
	// maxAge is the age of a change beyond which the delay does not depend on it.
	maxAge = 5 * time.Second
)

// delayFor returns the delay of new writes for a backlog.
func delayFor(backlog time.Duration) time.Duration {
	if backlog < delayBacklog {
		return 0
	}
	doublings := float64(backlog-delayBacklog) / float64(doublingBacklog)
	return time.Duration(min(float64(minDelay)*math.Exp2(doublings), float64(maxDelay)))
}

// flowSample describes the time since the previous sample. All its numbers count changes.
type flowSample struct {
	// committed is the number that processors have reported in that time, and applied the number that has been written.
	committed, applied uint64
	// unapplied is the number that the database lacks now.
	unapplied uint64
	// inProgress is the size of the update on which the database is working, or 0.
	inProgress uint64
}

// flowMeter estimates the backlog of a database. It leaves out the changes that were committed during an outage, so that
// a database which is catching up slows nobody down. It has no clock, and does no I/O.
type flowMeter struct {
	// owed is the number of unapplied changes that count toward the backlog.
	owed float64
	// undecided is the number of changes since the database was last seen to advance, at the time advanced. They are owed
	// if it continues soon, and are forgiven if it has stalled.
	undecided float64
	advanced  time.Time

	// busy is the time that the database has worked since it finished an update.
	busy time.Duration
	// seconds and changes are decaying sums over the finished updates.
	seconds, changes float64
	// recent has the samples of the last maxAge, oldest first.
	recent []timedCount

	backlog time.Duration
}

type timedCount struct {
	time      time.Time
	committed uint64
}

// observe takes the next sample, and returns the backlog.
func (m *flowMeter) observe(now time.Time, s flowSample) time.Duration {
	var elapsed time.Duration
	if len(m.recent) > 0 {
		elapsed = now.Sub(m.recent[len(m.recent)-1].time)
	}
	m.recent = append(m.recent, timedCount{now, s.committed})
	for now.Sub(m.recent[0].time) > maxAge {
		m.recent = m.recent[1:]
	}
	m.undecided += float64(s.committed)
	idle := s.unapplied == 0 && s.applied == 0
	if advancing := s.applied > 0 || s.inProgress > 0; !advancing && !idle {
		// During a short pause, such as the one between two updates, the last estimate stands.
		if now.Sub(m.advanced) >= stallTime {
			m.undecided, m.backlog = 0, 0
		}
		return m.backlog
	}
	m.advanced = now
	if !idle {
		m.busy += elapsed
	}

	repaid := float64(s.applied)
	if m.backlog >= delayBacklog {
		// The database is overloaded. It would never catch up after an outage unless it spent some of its time on the
		// forgiven changes. If there are none, the limit below makes the count exact again.
		repaid *= 0.75
	}
	m.owed = min(max(m.owed+m.undecided-repaid, 0), float64(s.unapplied))
	m.undecided = 0
	if s.applied > 0 {
		m.seconds = m.seconds/2 + m.busy.Seconds()
		m.changes = m.changes/2 + float64(s.applied)
		m.busy = 0
		// A sudden slowdown can leave minutes of work. Holding writes at maxDelay for that long would be an outage, so
		// the excess is forgiven too.
		m.owed = min(m.owed, maxOwed.Seconds()*m.changes/max(m.seconds, 1e-6))
	}
	// The speed may have been measured on a small update, or during a hiccup. So that such an error cannot stop the
	// writes, the backlog also depends on how long changes have actually waited.
	seconds := min(m.secondsOwed(float64(s.inProgress)), 2*m.age(now).Seconds())
	m.backlog = time.Duration(seconds * float64(time.Second))
	return m.backlog
}

// secondsOwed returns the time that the database needs for the owed changes.
func (m *flowMeter) secondsOwed(inProgress float64) float64 {
	// A small update costs more per change, so its time says little about one that is many times as large.
	perChange := m.seconds / max(m.changes, inProgress/4, 1)
	if inProgress == 0 {
		return m.owed * perChange
	}
	// An update that is overdue shows that the database has slowed down, long before it ends.
	perChange = max(perChange, m.busy.Seconds()/inProgress)
	return max(m.owed*perChange-m.busy.Seconds(), 0)
}

// age returns the age of the oldest owed change, up to maxAge. The owed changes are the most recent ones.
func (m *flowMeter) age(now time.Time) time.Duration {
	i := len(m.recent) - 1
	for left := m.owed - float64(m.recent[i].committed); left > 0 && i > 0; left -= float64(m.recent[i].committed) {
		i--
	}
	return now.Sub(m.recent[i].time)
}

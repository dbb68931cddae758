package writer

import (
	"math"
	"time"
)

// The backlog is the time that the database needs for the changes that it has yet to write. These constants turn it into
// the spacing of an edge's writes; see docs/design/storage.md#flow-control.
const (
	// From yieldBacklog on, jobs and index builds yield.
	yieldBacklog = 2 * time.Second
	// From delayBacklog on, writes are spaced out, until the backlog is below releaseBacklog.
	delayBacklog, releaseBacklog = 3 * time.Second, time.Second
	// The spacing doubles with each further doublingBacklog, which must be about as long as it takes to measure its
	// effect, or the rate of writes would oscillate.
	doublingBacklog = 500 * time.Millisecond
	// A lasting excess over delayBacklog adds its doublings once more in each learningTime. Without that, many edges or
	// large writes would keep the backlog near the ten seconds after which lists fail.
	learningTime = 30 * time.Second
	// maxSpacing keeps one huge write from stopping all others until the database has applied it.
	maxSpacing = time.Second

	// stallTime is how long a database may stand still before it counts as down or blocked.
	stallTime = 2 * time.Second
	// maxOwed is the most work that counts toward the backlog.
	maxOwed = 10 * time.Second
	// maxAge is the age of a change beyond which the spacing does not depend on it.
	maxAge = 5 * time.Second
)

// flowSample describes the time since the previous sample. Its integers count changes.
type flowSample struct {
	// committed is the number that processors have reported in that time, and applied the number that has been written.
	committed, applied uint64
	// unapplied is the number that the database lacks now.
	unapplied uint64
	// inProgress is the size of the update on which the database is working, or 0. running is its age.
	inProgress uint64
	running    time.Duration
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

	// busy is the time since the database has finished an update, or was idle.
	busy time.Duration
	// finished describes the last two samples in which updates have finished, newest first.
	finished [2]finishedWork
	// recent has the samples of the last maxAge, oldest first.
	recent []timedCount

	backlog, spacing time.Duration
	// learned is the number of doublings of the spacing that make up for the number of edges and the size of the writes.
	learned float64
}

type finishedWork struct {
	changes uint64
	took    time.Duration
}

func (w finishedWork) secondsPerChange() float64 {
	return w.took.Seconds() / float64(max(w.changes, 1))
}

type timedCount struct {
	time      time.Time
	committed uint64
}

// observe takes the next sample, and returns the backlog and the spacing of writes that it calls for.
func (m *flowMeter) observe(now time.Time, s flowSample) (backlog, spacing time.Duration) {
	var elapsed time.Duration
	if len(m.recent) > 0 {
		elapsed = now.Sub(m.recent[len(m.recent)-1].time)
	}
	m.recent = append(m.recent, timedCount{now, s.committed})
	for now.Sub(m.recent[0].time) > maxAge {
		m.recent = m.recent[1:]
	}
	m.undecided += float64(s.committed)
	m.busy += elapsed
	if s.applied > 0 {
		m.finished = [2]finishedWork{{s.applied, m.busy}, m.finished[0]}
	}
	idle := s.unapplied == 0
	if idle || s.applied > 0 {
		m.busy = 0
	}
	perChange := m.secondsPerChange(s.inProgress)
	expected := perChange * float64(s.inProgress)
	// An overdue update is no progress. If it counted, an outage or a stalled disk would look like an overload, and
	// hold up writes that the processors can still accept.
	onTime := s.inProgress > 0 && s.running.Seconds() <= 1.5*expected
	if advancing := s.applied > 0 || onTime; !advancing && !idle {
		// During a short pause, such as the one between two updates, the last estimate stands.
		if now.Sub(m.advanced) >= stallTime {
			m.undecided, m.backlog, m.spacing = 0, 0, 0
		}
		return m.backlog, m.spacing
	}
	m.advanced = now

	repaid := float64(s.applied)
	if m.spacing > 0 {
		// The database is overloaded. It would never catch up after an outage unless it spent some of its time on the
		// forgiven changes. If there are none, the limit below makes the count exact again.
		repaid *= 0.75
	}
	m.owed = min(max(m.owed+m.undecided-repaid, 0), float64(s.unapplied))
	m.undecided = 0
	if s.applied > 0 {
		// A sudden slowdown can leave minutes of work. Holding writes at maxSpacing for that long would be an outage, so
		// the excess is forgiven too.
		m.owed = min(m.owed, maxOwed.Seconds()/m.secondsPerChange(0))
	}
	seconds := max(m.owed*perChange-min(s.running.Seconds(), expected), 0)
	// The speed may have been measured on small updates. So that such an error cannot stop the writes, the backlog also
	// depends on how long changes have actually waited.
	seconds = min(seconds, 2*m.age(now).Seconds())
	m.backlog = time.Duration(seconds * float64(time.Second))
	m.adjustSpacing(perChange, elapsed)
	return m.backlog, m.spacing
}

// secondsPerChange returns the speed of the database during an update of the given size. It takes the faster of the last two
// measurements, so that one stall does not make the database seem slow. Before the first, it is a microsecond.
func (m *flowMeter) secondsPerChange(inProgress uint64) float64 {
	last, before := m.finished[0], m.finished[1]
	if before.changes == 0 {
		before = last
	}
	seconds := min(last.secondsPerChange(), before.secondsPerChange())
	// A small update costs more per change, so its time says little about one that is many times as large.
	if known := 4 * max(last.changes, before.changes); inProgress > known {
		seconds *= float64(known) / float64(inProgress)
	}
	return max(seconds, 1e-6)
}

// adjustSpacing derives the spacing from the backlog, as a proportional-integral controller of its logarithm. It starts
// at the value with which one edge and the smallest writes keep the database busy.
func (m *flowMeter) adjustSpacing(secondsPerChange float64, elapsed time.Duration) {
	// If the spacing ended where it begins, each dip of the backlog would let in a flood of writes.
	if m.backlog < releaseBacklog || m.backlog < delayBacklog && m.spacing == 0 {
		m.spacing, m.learned = 0, 0
		return
	}
	doublings := float64(m.backlog-delayBacklog) / float64(doublingBacklog)
	if m.spacing < maxSpacing { // beyond it, more doublings would have no effect, and would have to be unlearned
		m.learned = max(m.learned+doublings*elapsed.Seconds()/learningTime.Seconds(), 0)
	}
	seconds := min(secondsPerChange*math.Exp2(m.learned+doublings), maxSpacing.Seconds())
	m.spacing = time.Duration(seconds * float64(time.Second))
}

// age returns the age of the oldest owed change, up to maxAge. The owed changes are the most recent ones.
func (m *flowMeter) age(now time.Time) time.Duration {
	i := len(m.recent) - 1
	for left := m.owed - float64(m.recent[i].committed); left > 0 && i > 0; left -= float64(m.recent[i].committed) {
		i--
	}
	return now.Sub(m.recent[i].time)
}

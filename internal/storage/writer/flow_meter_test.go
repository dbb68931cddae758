package writer

import (
	"math"
	"testing"
	"time"
)

// overloadModel simulates callers, edges and a database around a real flowMeter and updateSizer, in steps of 10 ms.
type overloadModel struct {
	// At most callers writes wait at a time. rate is the number of writes per second that they make unless they wait.
	callers, rate float64
	// The writes arrive at this many edges, and each has this many changes.
	edges, changesPerWrite float64
	// An update takes perUpdate, and perChange for each change.
	perUpdate, perChange time.Duration
	// No update advances while the database is down or stalled. If it is down, the writer gets an error.
	down, stalled bool

	meter flowMeter
	size  updateSizer
	now   time.Duration
	// queued is the number of writes that wait for their turn, and admitted the fraction of one that has had it.
	queued, admitted float64
	// unapplied lists the committed changes, oldest first.
	unapplied []changeGroup
	// spacings lists the spacings on their way to the edges, which use the first.
	spacings []time.Duration
	sample   flowSample
	// The update in progress covers the first groups of unapplied, and needs left more time.
	groups      int
	began, left time.Duration
}

type changeGroup struct {
	time  time.Duration
	count float64
}

func countChangesOf(groups []changeGroup) (n float64) {
	for _, g := range groups {
		n += g.count
	}
	return n
}

// overloadResult describes a part of a simulation.
type overloadResult struct {
	// rate counts the committed changes per second, and maxQueued the writes that have waited at one time.
	rate, maxQueued                        float64
	maxLag, lastLag, maxSpacing, maxUpdate time.Duration
}

const modelStep = 10 * time.Millisecond

// independent is a number of callers so large that none waits for another.
const independent = 1e9

func newOverloadModel(callers, rate, capacity float64) *overloadModel {
	return &overloadModel{
		callers: callers, rate: rate, edges: 1, changesPerWrite: 1,
		perUpdate: 10 * time.Millisecond, perChange: time.Duration(float64(time.Second) / capacity),
		size: updateSizer{limit: firstUpdateChanges}, spacings: make([]time.Duration, 3),
	}
}

func (m *overloadModel) run(d time.Duration) (r overloadResult) {
	for end := m.now + d; m.now < end; m.now += modelStep {
		if changes := m.admit() * m.changesPerWrite; changes > 0 {
			m.unapplied = append(m.unapplied, changeGroup{time: m.now, count: changes})
			m.sample.committed += uint64(changes)
			r.rate += changes / d.Seconds()
		}
		r.maxUpdate = max(r.maxUpdate, m.write())
		if m.now%flowInterval == 0 {
			s := m.sample
			s.unapplied = uint64(countChangesOf(m.unapplied))
			s.inProgress, s.running = uint64(countChangesOf(m.unapplied[:m.groups])), m.now-m.began
			m.sample = flowSample{}
			_, spacing := m.meter.observe(time.Unix(1, 0).Add(m.now), s)
			m.spacings = append(m.spacings[1:], spacing)
		}
		r.lastLag = 0
		if len(m.unapplied) > 0 {
			r.lastLag = m.now - m.unapplied[0].time
		}
		r.maxLag, r.maxSpacing = max(r.maxLag, r.lastLag), max(r.maxSpacing, m.spacings[0])
		r.maxQueued = max(r.maxQueued, m.queued)
	}
	return r
}

// admit lets the callers and the edges work for one step, and returns the number of writes that have had their turn.
func (m *overloadModel) admit() float64 {
	m.queued = min(m.queued+m.rate*modelStep.Seconds(), m.callers)
	perSecond := m.edges / max(m.spacings[0], 1).Seconds()
	turns := min(m.queued, perSecond*modelStep.Seconds())
	m.queued = min(m.queued-turns, 2*perSecond) // the others would wait for more than two seconds, and are refused
	whole, fraction := math.Modf(m.admitted + turns)
	m.admitted = fraction
	return whole
}

// write lets the database work for one step. It returns the duration of an update that has ended, or 0.
func (m *overloadModel) write() (took time.Duration) {
	if m.down {
		m.groups = 0
		return 0
	}
	if m.groups == 0 {
		var changes float64
		for ; m.groups < len(m.unapplied) && changes < float64(m.size.limit); m.groups++ {
			changes += m.unapplied[m.groups].count
		}
		m.began, m.left = m.now, m.perUpdate+time.Duration(changes)*m.perChange
	}
	if !m.stalled {
		m.left -= modelStep
	}
	if m.left > 0 || m.groups == 0 {
		return 0
	}
	changes := uint64(countChangesOf(m.unapplied[:m.groups]))
	took = m.now + modelStep - m.began
	m.size.succeeded(changes, took)
	m.sample.applied += changes
	m.unapplied, m.groups = m.unapplied[m.groups:], 0
	return took
}

func TestFlowControlBoundsTheLagOfAnOverloadedDatabase(t *testing.T) {
	for _, c := range []struct{ callers, rate, capacity float64 }{
		{512, 12_000, 4000}, {1024, 24_000, 8000}, {100, 3000, 1000}, {2048, 3000, 1000}, {512, 5000, 4500}, {2048, 600, 400},
	} {
		m := newOverloadModel(c.callers, c.rate, c.capacity)
		r := m.run(5 * time.Minute)
		if r.maxLag > 10*time.Second || r.rate < 0.95*c.capacity || r.maxUpdate > 2*slowUpdateTime {
			t.Errorf("%+v: %+v, want a lag under 10 s at the database's full rate", c, r)
		}
		m.rate = c.capacity / 2
		m.run(30 * time.Second)
		if r := m.run(10 * time.Second); r.maxSpacing > 0 {
			t.Errorf("%+v: writes are spaced by %v after the overload", c, r.maxSpacing)
		}
	}
}

func TestFlowControlBoundsTheLagIfCallersDoNotWaitForEachOther(t *testing.T) {
	for _, c := range []struct{ overload, capacity, edges, changesPerWrite float64 }{
		{2.5, 420, 1, 25}, {2.5, 420, 2, 25}, {2.5, 10_000, 2, 1}, {2.5, 10_000, 10, 100}, {1.1, 420, 2, 25}, {5, 4000, 3, 4},
	} {
		m := newOverloadModel(independent, c.overload*c.capacity/c.changesPerWrite, c.capacity)
		m.edges, m.changesPerWrite = c.edges, c.changesPerWrite
		first := m.run(time.Minute)
		if r := m.run(5 * time.Minute); first.maxLag > 15*time.Second || r.maxLag > 8*time.Second || r.rate < 0.95*c.capacity {
			t.Errorf("%+v: %+v and then %+v, want a lag under 15 s and then 8 s, at the database's full rate", c, first, r)
		}
	}
}

func TestFlowControlIgnoresAStalledDisk(t *testing.T) {
	for _, stall := range []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, 20 * time.Second} {
		for _, rate := range []float64{1, 20, 500} {
			m := newOverloadModel(independent, rate, 8000)
			m.changesPerWrite = 2
			m.run(10 * time.Second)
			m.stalled = true
			during := m.run(stall)
			m.stalled = false
			if r := m.run(time.Minute); max(during.maxQueued, r.maxQueued) > 0 || r.lastLag > time.Second {
				t.Errorf("%v writes per second during a stall of %v: %+v, and then %+v", rate, stall, during, r)
			}
		}
	}
}

func TestFlowControlRecoversFromASuddenSlowdown(t *testing.T) {
	m := newOverloadModel(512, 12_000, 30_000)
	m.run(time.Minute)
	m.perChange = 2 * time.Millisecond
	m.run(40 * time.Second)
	if r := m.run(time.Minute); r.rate < 330 {
		t.Errorf("%+v, want about three quarters of 500 writes per second while the database catches up", r)
	}
	// The first slow update looks like an outage. The 12 s of writes until it ends take this database five minutes, and it
	// spends a quarter of its time on them.
	m.run(25 * time.Minute)
	if r := m.run(time.Minute); r.maxLag > 10*time.Second || r.rate < 450 || r.maxUpdate > 2*slowUpdateTime {
		t.Errorf("%+v, want a lag under 10 s at about 500 writes per second", r)
	}
}

func TestFlowControlIgnoresBurstsAndOutages(t *testing.T) {
	m := newOverloadModel(4096, 100, 8000)
	m.run(10 * time.Second)
	m.rate = 24_000
	burst := m.run(time.Second)
	m.rate = 100
	if r := m.run(10 * time.Second); max(burst.maxSpacing, r.maxSpacing) > 0 {
		t.Errorf("a burst is delayed: %+v, and then %+v", burst, r)
	}
	// An outage shorter than stallTime is not forgiven, so near the database's capacity it would cause a small delay.
	for outage, rates := range map[time.Duration][]float64{time.Second: {4000}, 3 * time.Second: {4000, 7000}, time.Minute: {4000, 7000}} {
		for _, rate := range rates {
			m := newOverloadModel(4096, rate, 8000)
			m.run(10 * time.Second)
			m.down = true
			during := m.run(outage)
			m.down = false
			if r := m.run(10 * outage); max(during.maxSpacing, r.maxSpacing) > 0 || r.lastLag > time.Second {
				t.Errorf("%v writes per second during an outage of %v: %+v, and then %+v", rate, outage, during, r)
			}
		}
	}
}

func TestFlowControlLetsAnOverloadedDatabaseCatchUpAfterAnOutage(t *testing.T) {
	m := newOverloadModel(512, 6000, 4000)
	m.run(time.Minute)
	m.down = true
	m.run(5 * time.Second)
	if r := m.run(30 * time.Second); r.maxSpacing > 0 {
		t.Errorf("writes are spaced by %v while the database is down", r.maxSpacing)
	}
	m.down = false
	if r := m.run(5 * time.Minute); r.lastLag > 10*time.Second || r.rate < 3000 {
		t.Errorf("%+v, want the lag to return below 10 s, at three quarters of the database's rate or more", r)
	}
}

// Smaller updates must not reduce the throughput of a database whose commits are slow.
func TestUpdatesStayLargeIfTheCostIsPerUpdate(t *testing.T) {
	m := newOverloadModel(512, 1000, 20_000)
	m.perUpdate = 3 * time.Second
	m.run(time.Minute)
	if r := m.run(time.Minute); r.rate < 750 {
		t.Errorf("%+v, want most of the 1,000 writes per second", r)
	}
}

func TestUpdatesGrowWhileTheDatabaseLags(t *testing.T) {
	m := newOverloadModel(512, 10_000, 20_000)
	m.down = true
	m.run(30 * time.Second)
	m.down = false
	if r := m.run(time.Minute); r.maxUpdate < shortUpdateTime || r.maxUpdate > slowUpdateTime {
		t.Errorf("the longest update took %v, want about %v", r.maxUpdate, updateTime)
	}
}

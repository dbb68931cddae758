package writer

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// overloadModel simulates callers, an edge and a database around a real flowMeter and updateSizer, in steps of 10 ms.
// Each write is one change.
type overloadModel struct {
	// At most callers writes wait at a time. rate is the number of writes per second that they make without a delay.
	callers, rate float64
	// An update takes perUpdate, and perChange for each change.
	perUpdate, perChange time.Duration
	down                 bool

	meter  flowMeter
	size   updateSizer
	now    time.Duration
	random *rand.Rand
	// held lists the delayed writes, and unapplied the committed ones, oldest first.
	held, unapplied []writeGroup
	// delays lists the delays on their way to the edge, which uses the first.
	delays []time.Duration
	sample flowSample
	// The update in progress covers the first groups of unapplied, and needs left more time.
	groups      int
	left, taken time.Duration
}

type writeGroup struct {
	time  time.Duration
	count float64
	// left is the part of its delay that a held group has yet to wait, as in txnsubmit.
	left float64
}

func countWrites(groups []writeGroup) (n float64) {
	for _, g := range groups {
		n += g.count
	}
	return n
}

// overloadResult describes a part of a simulation.
type overloadResult struct {
	rate                                 float64
	maxLag, lastLag, maxDelay, maxUpdate time.Duration
}

const modelStep = 10 * time.Millisecond

func newOverloadModel(callers, rate, capacity float64) *overloadModel {
	return &overloadModel{
		callers: callers, rate: rate, perUpdate: 10 * time.Millisecond, perChange: time.Duration(float64(time.Second) / capacity),
		size: updateSizer{limit: firstUpdateChanges}, delays: make([]time.Duration, 2), random: rand.New(rand.NewPCG(1, 1)),
	}
}

func (m *overloadModel) run(d time.Duration) (r overloadResult) {
	for end := m.now + d; m.now < end; m.now += modelStep {
		if n := min(m.rate*modelStep.Seconds(), m.callers-countWrites(m.held)); n > 0 {
			m.held = append(m.held, writeGroup{count: n, left: 0.5 + m.random.Float64()})
		}
		for i := range m.held {
			g := &m.held[i]
			g.left -= float64(modelStep) / float64(max(m.delays[0], 1))
			if g.left <= 0 {
				m.unapplied = append(m.unapplied, writeGroup{time: m.now, count: g.count})
				m.sample.committed += uint64(g.count)
				r.rate += g.count / d.Seconds()
			}
		}
		m.held = slices.DeleteFunc(m.held, func(g writeGroup) bool { return g.left <= 0 })
		r.maxUpdate = max(r.maxUpdate, m.write())
		if m.now%flowInterval == 0 {
			s := m.sample
			s.unapplied = uint64(countWrites(m.unapplied))
			if !m.down {
				s.inProgress = uint64(countWrites(m.unapplied[:m.groups]))
			}
			m.sample = flowSample{}
			m.delays = append(m.delays[1:], delayFor(m.meter.observe(time.Unix(1, 0).Add(m.now), s)))
		}
		r.lastLag = 0
		if len(m.unapplied) > 0 {
			r.lastLag = m.now - m.unapplied[0].time
		}
		r.maxLag, r.maxDelay = max(r.maxLag, r.lastLag), max(r.maxDelay, m.delays[0])
	}
	return r
}

// write lets the database work for one step. It returns the duration of an update that has ended, or 0.
func (m *overloadModel) write() (took time.Duration) {
	if m.down {
		return 0
	}
	if m.groups == 0 {
		var changes float64
		for ; m.groups < len(m.unapplied) && changes < float64(m.size.limit); m.groups++ {
			changes += m.unapplied[m.groups].count
		}
		m.taken = m.perUpdate + time.Duration(changes)*m.perChange
		m.left = m.taken
	}
	m.left -= modelStep
	if m.left > 0 || m.groups == 0 {
		return 0
	}
	changes := uint64(countWrites(m.unapplied[:m.groups]))
	m.size.succeeded(changes, m.taken)
	m.sample.applied += changes
	m.unapplied, m.groups = m.unapplied[m.groups:], 0
	return m.taken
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
		if r := m.run(10 * time.Second); r.maxDelay > 0 {
			t.Errorf("%+v: writes are delayed by %v after the overload", c, r.maxDelay)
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
	m.run(10 * time.Minute)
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
	if r := m.run(10 * time.Second); max(burst.maxDelay, r.maxDelay) > 0 {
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
			if r := m.run(10 * outage); max(during.maxDelay, r.maxDelay) > 0 || r.lastLag > time.Second {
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
	if r := m.run(30 * time.Second); r.maxDelay > 0 {
		t.Errorf("writes are delayed by %v while the database is down", r.maxDelay)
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

package member

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// minLagLimit is the minimum time that a member may lag before it is evicted, regardless of its
// session timeout.
const minLagLimit = 10 * time.Second

func errFenced() error {
	return txn.Errorf(errcode.FailedPrecondition,
		"this process was fenced because it lost its session with the brokers, or did not acknowledge a platform version in time: "+
			"its transactions are rejected and other processes take over its partitions; restart it")
}

func errLagging(offset int64, lag time.Duration) error {
	return txn.Errorf(errcode.FailedPrecondition,
		"this process has failed for %v to read the platform topic up to offset %d, although the brokers are reachable, "+
			"so it may have missed versions or pauses; restart it", lag.Round(time.Second), offset)
}

// Evicted is closed when the process must stop working. Err then returns the reason.
func (m *Member) Evicted() <-chan struct{} { return m.evicted }

// Err returns the reason for the eviction, or nil.
func (m *Member) Err() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.err
}

// Evict evicts the member. If it is called more than once, the first reason is kept.
func (m *Member) Evict(reason error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err == nil {
		m.err = reason
		close(m.evicted)
	}
}

// WatchLag evicts the member if Watch lags behind the end of the platform topic for three session
// timeouts, or for minLagLimit if that is longer. A lagging process would never read the record
// that fences it, so it must detect the lag itself. WatchLag does not share the connections of Watch, and runs
// until ctx is done.
func (m *Member) WatchLag(ctx context.Context) error { return m.withAdmin(ctx, m.watchLag) }

// LostBrokers reports whether the brokers have stopped answering this process. One failure may be a leader election.
func (m *Member) LostBrokers() bool { return m.failedLookups.Load() >= 2 }

// withAdmin waits until the member has announced itself, and then runs watch.
func (m *Member) withAdmin(ctx context.Context, watch func(context.Context, *kafka.Admin)) error {
	select {
	case <-m.announced:
	case <-ctx.Done():
		return nil
	}
	admin, err := kafka.SharedAdmin(m.cfg.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	watch(ctx, admin)
	return nil
}

func (m *Member) watchLag(ctx context.Context, admin *kafka.Admin) {
	detector := lagDetector{limit: max(3*m.cfg.SessionTimeout, minLagLimit)}
	topic := logrecord.TopicPartition{Topic: m.cfg.Names.PlatformTopic()}
	tick := time.NewTicker(m.cfg.SessionTimeout / 2)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		lookup, cancel := context.WithTimeout(ctx, m.cfg.SessionTimeout)
		ends, err := admin.EndOffsets(lookup, []logrecord.TopicPartition{topic})
		cancel()
		if err != nil {
			m.failedLookups.Add(1)
			continue // a broker outage is no reason to stop
		}
		m.failedLookups.Store(0)
		if err := detector.check(m.State().Next, ends[topic], time.Now()); err != nil && ctx.Err() == nil {
			m.cfg.Logger.Error("the process no longer receives the platform topic", "error", err)
			m.Evict(err)
			return
		}
	}
}

const (
	// topicsInterval is the pause between the checks of WatchTopics.
	topicsInterval = 5 * time.Second
	// topicsTimeout bounds each check.
	topicsTimeout = 10 * time.Second
	// topicsBackoff is the pause after a check that failed.
	topicsBackoff = 15 * time.Second
)

// CheckTopics returns a FailedPrecondition error if a topic that other topics depend on (see
// topology.IsIrreplaceable) has been deleted and recreated since version was published. It ignores all
// other errors of registry.CheckTopics, because a broker outage must not stop the process.
func CheckTopics(ctx context.Context, log kafka.Config, version *rkcyv1.PlatformVersion) error {
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return err
	}
	defer admin.Close()
	if err := checkTopics(ctx, admin, version); txn.CodeOf(err) == errcode.FailedPrecondition {
		return err
	}
	return nil
}

func checkTopics(ctx context.Context, admin *kafka.Admin, version *rkcyv1.PlatformVersion) error {
	ctx, cancel := context.WithTimeout(ctx, topicsTimeout)
	defer cancel()
	return registry.CheckTopics(ctx, admin, version)
}

// WatchTopics evicts the member if an irreplaceable topic is deleted and created again. It runs until
// ctx is done.
func (m *Member) WatchTopics(ctx context.Context) error { return m.withAdmin(ctx, m.watchTopics) }

func (m *Member) watchTopics(ctx context.Context, admin *kafka.Admin) {
	for {
		pause := topicsInterval
		if err := checkTopics(ctx, admin, m.State().Current); txn.CodeOf(err) == errcode.FailedPrecondition {
			m.Evict(err)
		} else if err != nil {
			pause = topicsBackoff
		}
		if supervise.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// lagDetector checks that a reader reaches each observed end of a topic within a time limit.
type lagDetector struct {
	limit time.Duration
	// goal is an end offset that the reader has not reached yet, or 0.
	goal int64
	// since is when goal was observed.
	since time.Time
}

// check takes the offset of the next record that the reader will read, and the topic's current end offset. It
// returns an error if the reader has still not reached an end offset that was observed more than d.limit ago.
func (d *lagDetector) check(next, end int64, now time.Time) error {
	if next >= d.goal {
		d.goal = 0
	}
	switch lag := now.Sub(d.since); {
	case d.goal > 0 && lag > d.limit:
		return errLagging(d.goal, lag)
	case d.goal == 0 && end > next:
		d.goal, d.since = end, now
	}
	return nil
}

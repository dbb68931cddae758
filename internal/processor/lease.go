package processor

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

// lease says until when a worker knows that nobody else owns its partitions: the
// session time-out after it asked the group's coordinator for something that is
// refused to those who are not members, and was not refused. Membership cannot
// end sooner without the worker being told, since the coordinator began to count
// no earlier than the question was sent.
type lease struct {
	mu sync.Mutex
	// assignment counts the assignments that ended; what was asked under an earlier
	// one says nothing.
	assignment uint64
	until      time.Time // has a monotonic reading
}

func (l *lease) currentAssignment() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.assignment
}

// renew extends the lease, unless the assignment of epoch has ended.
func (l *lease) renew(assignment uint64, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.assignment == assignment && until.After(l.until) {
		l.until = until
	}
}

// end ends the lease, and the assignment it was for.
func (l *lease) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.assignment++
	l.until = time.Time{}
}

// valid is asked after a value was read: what holds then held before.
func (l *lease) valid() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Now().Before(l.until)
}

// requestLease makes keepLease renew the lease at once.
func (m *member) requestLease() {
	select {
	case m.renewNow <- struct{}{}:
	default:
	}
}

// leasePartition returns the partition of a state topic by which the lease for process
// partitions is renewed. Those of former generations need no lease.
func (p *Processor) leasePartition(owned []record.TopicPartition) (record.TopicPartition, bool) {
	for _, tp := range owned {
		if c := p.served[tp.Topic]; c.Retired == nil {
			return record.TopicPartition{Topic: c.Topics.State, Partition: tp.Partition}, true
		}
	}
	return record.TopicPartition{}, false
}

// keepLease renews the worker's lease until ctx ends.
func (m *member) keepLease(ctx context.Context) {
	tick := time.NewTicker(max(m.cfg.SessionTimeout/6, 50*time.Millisecond))
	defer tick.Stop()
	for {
		if _, owned := m.p.leasePartition(m.ownedPartitions()); owned {
			assignment, sent := m.lease.currentAssignment(), time.Now()
			if err := m.confirmMembership(); err == nil {
				// A tenth less, for clocks that do not run alike.
				m.lease.renew(assignment, sent.Add(m.cfg.SessionTimeout-m.cfg.SessionTimeout/10))
			} else if ctx.Err() == nil {
				m.cfg.Logger.Debug("cannot renew the lease for direct reads", "error", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-m.renewNow:
		}
	}
}

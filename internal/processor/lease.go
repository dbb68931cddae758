package processor

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

const (
	// defaultLease is the length of a lease. Every takeover from a crashed owner waits for that long.
	defaultLease = 500 * time.Millisecond
	// leaseIdleAfter is the time after the last direct read for which a worker keeps its lease in force.
	leaseIdleAfter = 10 * time.Second
	// leaseWait is the time for which reads wait for an expired lease, counted from the first of them. After that they go
	// through the log, so a coordinator that does not respond delays only those few. Another edge allows a read a second,
	// and would then avoid this node for writes too.
	leaseWait = 750 * time.Millisecond
	// leaseRetry is the shortest pause after a failed renewal, however many reads ask for the next.
	leaseRetry = 50 * time.Millisecond
	// loadReportInterval is the longest time between two commits of keepLease, which also publish the worker's load.
	loadReportInterval = time.Second
)

// lease is the period during which a worker is certain that no other worker has changed its partitions, and may
// therefore serve direct reads. The worker renews it with a request that the group coordinator accepts only from
// current members, and counts it from when that request was sent. The group can remove the member at any time, but the
// next owner then outwaits the lease; see awaitFormerLease. It is safe for concurrent use.
type lease struct {
	// wanted wakes keepLease for an immediate renewal.
	wanted chan struct{}

	mu sync.Mutex
	// assignment is the number of the current partition assignment; lease.end increments it. A renewal carries the
	// number that was current when it was requested, and is ignored if the number has changed since.
	assignment uint64
	until      time.Time // expiry, with a monotonic clock reading
	// wallUntil is the same without that reading. The monotonic clock stands still while a machine is suspended, but the
	// wall clock usually catches up.
	wallUntil time.Time
	used      time.Time // the argument of the last call of covers
	// waitEnd is when reads stop waiting for a renewal. It is zero until one finds the lease expired.
	waitEnd time.Time
	// attempted is closed and replaced by each call of renew.
	attempted chan struct{}
}

func newLease() *lease { return &lease{wanted: make(chan struct{}, 1), attempted: make(chan struct{})} }

func (l *lease) currentAssignment() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.assignment
}

// renew extends the lease to the given time, unless the given assignment has ended. A failed attempt passes the zero time.
func (l *lease) renew(assignment uint64, until time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// A renewal that was in flight during a revocation must not revive the lease that the revocation has ended.
	if l.assignment == assignment && until.After(l.until) {
		l.until = until
		l.wallUntil = until.Round(0)
	}
	if l.includes(time.Now()) {
		l.waitEnd = time.Time{}
	}
	close(l.attempted)
	l.attempted = make(chan struct{})
}

// includes reports whether t precedes the expiry by both clocks. The caller holds mu.
func (l *lease) includes(t time.Time) bool { return t.Before(l.until) && t.Before(l.wallUntil) }

// end invalidates the lease and all renewals in progress.
func (l *lease) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.assignment++
	l.until = time.Time{}
	l.waitEnd = time.Time{}
}

// covers reports whether the lease extends beyond the time at which a value was read, which shows that the value was
// current. If not, it requests a renewal, and returns a channel that is closed after the next attempt, and the time until
// which to wait for that. A renewal may take longer than a lease lasts: it still proves that the worker was a member after
// the read.
func (l *lease) covers(read time.Time) (ok bool, attempted <-chan struct{}, waitEnd time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used = read
	if l.includes(read) {
		return true, nil, time.Time{}
	}
	if l.waitEnd.IsZero() {
		l.waitEnd = read.Add(leaseWait)
	}
	supervise.Signal(l.wanted)
	return false, l.attempted, l.waitEnd
}

// inUse reports whether reads have recently needed the lease.
func (l *lease) inUse() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.used) < leaseIdleAfter
}

// leasePartition returns the state partition on which confirmMembership commits an offset. It
// returns false if none of the owned partitions belongs to the current generation; retired
// partitions need no lease.
func (p *Processor) leasePartition(owned []logrecord.TopicPartition) (logrecord.TopicPartition, bool) {
	for _, tp := range owned {
		if p.served[tp.Topic].Retired == nil {
			return p.stateOf(tp), true
		}
	}
	return logrecord.TopicPartition{}, false
}

// keepLease renews the worker's lease until ctx ends. It keeps the lease from expiring only while that is in use,
// because hosted brokers charge for requests.
func (m *member) keepLease(ctx context.Context) {
	for ctx.Err() == nil {
		// Both are read before the request. A successor's wait cannot start earlier, and a revocation meanwhile voids the result.
		assignment, sent := m.lease.currentAssignment(), time.Now()
		var until time.Time
		if _, owned := m.p.leasePartition(m.ownedPartitions()); owned {
			if err := m.confirmMembership(); err == nil {
				until = sent.Add(m.cfg.Lease)
			} else if supervise.Sleep(ctx, leaseRetry) == nil {
				m.cfg.Logger.Debug("cannot renew the lease for direct reads", "error", err)
			}
		}
		m.lease.renew(assignment, until) // even after a failure, which wakes the reads that wait
		interval := loadReportInterval
		if m.lease.inUse() { // renew before the expiry, so that reads need not wait
			interval = min(interval, m.cfg.Lease/2)
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Until(sent.Add(interval))):
		case <-m.lease.wanted:
		}
	}
}

// awaitFormerLease waits until no earlier owner of a partition can still have a lease, given the time at which the
// group assigned the partition to the caller. The earlier owner had been removed from the group by then, so it had sent
// its last successful renewal. The wait is a tenth longer than a lease, to allow for clocks that run at different rates.
func awaitFormerLease(ctx context.Context, assigned time.Time, lease time.Duration) error {
	if failpoint.Off(failpoint.LeaseWait) {
		return nil
	}
	return supervise.Sleep(ctx, time.Until(assigned.Add(lease+lease/10)))
}

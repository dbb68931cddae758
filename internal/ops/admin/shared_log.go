package admin

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/limit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// maxStaffReads and maxEndUserReads limit the concurrent reads of the shared log. Each takes a thread, or a Kafka
	// consumer that can hold about 10 MiB outside the Go heap. The limits are separate, so that end users cannot keep
	// an operator from cancelling a transaction.
	maxStaffReads, maxEndUserReads = 32, 4
	// maxReadsPerUser keeps one end user from holding all the permits of end users.
	maxReadsPerUser = 1
	// requestPrice and consumerPrice are what an end user pays for a request to the brokers, and for starting a read.
	requestPrice, consumerPrice = 500 * time.Microsecond, 5 * time.Millisecond
)

// sharedLog is the log in which calls look up single transactions. Any client can make such calls, and they can wait
// for long, so they share one connection and a limited number of reads. The first call opens the connection, and the
// last closes it. The zero value is ready to use, and safe for concurrent use.
type sharedLog struct {
	permits readPermits
	// waits keeps only the locations of the state records, because clients determine their sizes.
	waits waitCache[struct{}]

	mu    sync.Mutex
	users int
	log   *platformLog // nil without users
}

// acquire returns the log. If it succeeds, the caller must call release instead of closing the log.
func (s *sharedLog) acquire(cfg *Config) (log *platformLog, release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users == 0 {
		s.log, err = cfg.openLog()
		if err != nil {
			return nil, nil, err
		}
		opened := s.log
		opened.reader.Log = limitedLog{opened.topics, &s.permits}
		opened.reader.FindWaits = func(ctx context.Context, id txn.ID) ([]*logreader.Wait, error) {
			view := s.waits.view(cfg, func(*logreader.Wait) *struct{} { return &struct{}{} })
			return view.WaitsOf(ctx, opened.reader, opened.topics, id)
		}
	}
	s.users++
	return s.log, s.release, nil
}

func (s *sharedLog) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users--
	if s.users == 0 {
		s.log.close()
		s.log = nil
	}
}

// limitedLog holds a permit during each request that a lookup makes to the brokers.
type limitedLog struct {
	logreader.Log
	permits *readPermits
}

// Applied implements logreader.Log.
func (l limitedLog) Applied(ctx context.Context) (logreader.Offsets, error) {
	leave, err := l.permits.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	return l.Log.Applied(ctx)
}

// End implements logreader.Log.
func (l limitedLog) End(ctx context.Context, tps []logrecord.TopicPartition) (logreader.Offsets, error) {
	leave, err := l.permits.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	return l.Log.End(ctx, tps)
}

// Since implements logreader.Log.
func (l limitedLog) Since(ctx context.Context, tps []logrecord.TopicPartition, at time.Time) (logreader.Offsets, error) {
	leave, err := l.permits.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	return l.Log.Since(ctx, tps, at)
}

// Read implements logreader.Log.
func (l limitedLog) Read(ctx context.Context, from, until logreader.Offsets, fn func([]logrecord.Record) error) error {
	leave, err := l.permits.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	cost := consumerPrice
	defer func() { budget.From(ctx).ForLookups().Charge(cost) }()
	return l.Log.Read(ctx, from, until, func(batch []logrecord.Record) error {
		began := time.Now()
		err := fn(batch)
		cost += time.Since(began)
		return err
	})
}

// readPermits queues the reads of staff, and separately those of end users. The zero value is ready to use.
type readPermits struct {
	once            sync.Once
	staff, endUsers limit.Queue[txn.Caller]
}

// enter waits for a permit for the caller in ctx. If it succeeds, the caller must call leave.
func (p *readPermits) enter(ctx context.Context) (leave func(), err error) {
	p.once.Do(func() {
		p.staff.Turns, p.staff.Places = maxStaffReads, maxStaffReads
		p.endUsers.Turns, p.endUsers.Places = maxReadsPerUser, maxEndUserReads
	})
	queue, caller := &p.staff, access.CallerFrom(ctx)
	if caller.EndUser {
		queue = &p.endUsers
	}
	ticket := queue.Join(caller)
	// A user who has spent its budget waits between the steps, where it holds nothing that others need.
	if ticket.AwaitTurn(ctx) != nil || budget.From(ctx).ForLookups().Spend(ctx, requestPrice) != nil || ticket.AwaitPlace(ctx) != nil {
		ticket.Leave()
		return nil, errNoPermit()
	}
	return ticket.Leave, nil
}

func errNoPermit() error {
	return txn.Errorf(errcode.Unavailable, "the request ended while it was waiting to read the log; try again later")
}

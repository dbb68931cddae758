package trigger

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// scheduleInterval is the interval between checks of the schedules and sources.
	scheduleInterval = 250 * time.Millisecond
	// standbyDelay is how long every edge but the oldest waits before it requests the lease of a scheduled run
	// that is due. The delay lets the oldest edge get the lease first.
	standbyDelay = 2 * time.Second
	// leaseTimeout is how long an edge waits for its lease request to appear in the platform topic
	// before it sends the request again.
	leaseTimeout = 10 * time.Second
	// jobInterval is the interval between checks for the end of a job.
	jobInterval = 2 * time.Second
)

// schedules runs the published schedules by calling methods of this edge when they are due. An edge
// leases a run by appending a record to the platform topic; the first record for an attempt wins.
type schedules struct {
	runner *Runner
	// state is the latest state that was checked.
	state *registry.State
	// next holds the time at which each schedule is next due, computed from the state field.
	next map[string]time.Time
	// leases holds the lease that this edge has requested or is about to request, by schedule.
	leases  map[string]lease
	alive   map[string]bool // live members, as of aliveAt
	aliveAt time.Time

	calls   sync.WaitGroup
	mu      sync.Mutex
	running map[string]bool // runs in progress, by schedule and run ID
}

// lease is this edge's request for one attempt of a run.
type lease struct {
	id      string
	attempt uint32
	from    time.Time // earliest time to send the request
}

// ServeSchedules runs the published schedules until ctx is done.
func (r *Runner) ServeSchedules(ctx context.Context) error {
	s := &schedules{runner: r, next: map[string]time.Time{}, leases: map[string]lease{}, running: map[string]bool{}}
	defer s.calls.Wait()
	for supervise.Sleep(ctx, scheduleInterval) == nil {
		state := r.State()
		if state != s.state {
			s.state, s.next = state, map[string]time.Time{}
		}
		for _, c := range state.Current.GetConfig().GetSchedules() {
			s.check(ctx, c)
		}
	}
	return nil
}

// check starts a schedule's run if this edge has its lease. It requests the lease of a run that is
// due, or whose edge has died.
func (s *schedules) check(ctx context.Context, c *platformv1.Schedule) {
	name, member, now := c.GetName(), s.runner.Member, s.runner.Now()
	run := &rkcyv1.ScheduleRun{Schedule: name, Member: member, BegunMs: now.UnixMilli()}
	switch open := registry.OpenRun(s.state.Schedule(name)); {
	case open == nil:
		if now.Before(s.next[name]) {
			return
		}
		due, next := s.state.Due(c, now)
		if due.IsZero() {
			if next.IsZero() { // the schedule is paused
				next = now.Add(time.Hour)
			}
			s.next[name] = next
			return
		}
		run.Id, run.PlannedMs, run.Attempt = registry.RunID(due), quantity.CeilUnixMs(due), 1
	case open.GetMember() == member:
		s.start(ctx, open)
		return
	case open.GetMember() != "" && !s.isDead(ctx, open.GetMember()):
		return
	default: // its edge has died, or no edge has had it yet. The same ID keeps a repeated call idempotent
		run.Id, run.PlannedMs, run.Attempt = open.GetId(), open.GetPlannedMs(), open.GetAttempt()+1
	}
	request := s.leases[name]
	if request.id != run.GetId() || request.attempt != run.GetAttempt() {
		request = lease{run.GetId(), run.GetAttempt(), time.Now()}
		if !s.isOldestEdge() {
			request.from = request.from.Add(standbyDelay)
		}
	}
	// If this program is too old to have the method or the job, leave the run to other edges.
	if !time.Now().Before(request.from) && (s.runner.Jobs[c.GetJob()] != nil || gateway.CheckCall(c.GetMethod(), nil, true) == nil) {
		request.from = time.Now().Add(leaseTimeout)
		if err := s.append(ctx, run); err != nil && ctx.Err() == nil {
			s.runner.Logger.Warn("cannot request the lease of a scheduled run; retrying", "schedule", name, "error", err)
		}
	}
	s.leases[name] = request
}

// isOldestEdge reports whether no other edge joined before this one.
func (s *schedules) isOldestEdge() bool {
	for _, m := range s.state.Members() {
		if m.GetEdge() != 0 {
			return m.GetId() == s.runner.Member
		}
	}
	return true
}

// isDead reports whether a member has left or its session has expired.
func (s *schedules) isDead(ctx context.Context, member string) bool {
	if !s.state.Has(member) {
		return true
	}
	if time.Since(s.aliveAt) > s.runner.SessionTimeout/2 {
		s.aliveAt, s.alive = time.Now(), nil
		if admin, err := kafka.NewAdmin(s.runner.Log); err == nil {
			defer admin.Close()
			if alive, err := registry.Alive(ctx, admin, s.runner.Names); err == nil {
				s.alive = alive
			}
		}
	}
	// If the brokers cannot tell, the member keeps its run.
	return s.alive != nil && !s.alive[member]
}

func (s *schedules) append(ctx context.Context, r *rkcyv1.ScheduleRun) error {
	return registry.Append(ctx, s.runner.Log, s.runner.Names, "run", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Run{Run: r}})
}

// start starts a run, unless it is already in progress.
func (s *schedules) start(ctx context.Context, r *rkcyv1.ScheduleRun) {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := r.GetSchedule() + "/" + r.GetId()
	if s.running[id] {
		return
	}
	s.running[id] = true
	s.calls.Go(func() {
		s.run(ctx, r)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.running, id)
	})
}

// call calls the method of a run.
func (s *schedules) call(ctx context.Context, r *rkcyv1.ScheduleRun) (txnIDs string, err error) {
	request, err := platformfile.Request(r.GetCall(), time.UnixMilli(r.GetPlannedMs()))
	if err != nil {
		return "", err
	}
	caller := auth.Principal{Kind: auth.KindSchedule, Name: r.GetSchedule(), Role: auth.Submitter}
	return s.runner.callOnce(ctx, caller, true, time.UnixMilli(r.GetBegunMs()),
		&edgev1.Envelope{Method: r.GetCall().GetMethod(), Body: request, IdempotencyKey: r.GetId()})
}

// runJob starts the job of a run, and waits for its end, so that the schedule's rules for missed runs apply. It never
// gives up, because it needs no idempotency key. The job reports its own failures.
func (s *schedules) runJob(ctx context.Context, r *rkcyv1.ScheduleRun) error {
	name := r.GetCall().GetJob()
	j := s.runner.Jobs[name]
	if j == nil { // the schedule has been changed since this run began
		return status.Errorf(codes.Unimplemented, "this program has no job %q", name)
	}
	// A run can wait for days behind another run of the job, and must not start once its schedule has been paused or
	// removed. If it has started, the job finishes without this edge.
	for !s.runner.State().Withdrawn(r) {
		ended, err := j.RunScheduled(ctx, s.runner.Transactions, jobTime(r))
		if ended {
			return nil
		}
		if err != nil && ctx.Err() == nil {
			s.runner.retries.Add(1)
			s.runner.Logger.Warn("cannot start or follow a scheduled job; retrying", "job", name, "error", err)
		}
		if err := supervise.Sleep(ctx, jobInterval); err != nil {
			return err
		}
	}
	return nil
}

// jobTime returns the time that identifies a run to its job, which starts only runs with a later time than the last.
func jobTime(r *rkcyv1.ScheduleRun) time.Time {
	planned := time.UnixMilli(r.GetPlannedMs())
	if r.GetId() == registry.RunID(planned) {
		return planned
	}
	// The planned time of a manual run comes from the operator's machine. If that clock is ahead, the job would skip the
	// following runs, and if it is behind, this one. The edge's time is also the same for every attempt.
	return time.UnixMilli(r.GetBegunMs())
}

// run calls the method of a run or runs its job, and records the outcome. If ctx is done first, another edge repeats
// that.
func (s *schedules) run(ctx context.Context, r *rkcyv1.ScheduleRun) {
	logger := s.runner.Logger.With("schedule", r.GetSchedule(), "planned", time.UnixMilli(r.GetPlannedMs()).UTC())
	end := &rkcyv1.ScheduleRun{Schedule: r.GetSchedule(), Id: r.GetId(), Member: r.GetMember(), Attempt: r.GetAttempt()}
	var err error
	if r.GetCall().GetJob() != "" {
		err = s.runJob(ctx, r)
	} else {
		end.TxnId, err = s.call(ctx, r)
	}
	if err != nil {
		if ctx.Err() != nil {
			return
		}
		logger.Error("a schedule failed", "error", err)
		end.Error = &rkcyv1.Error{Code: rpcstatus.TxnCode(status.Code(err)), Message: status.Convert(err).Message()}
	}
	end.EndedMs, end.CutNumber = s.runner.Now().UnixMilli(), s.runner.CutNumber()
	for {
		if err = s.append(ctx, end); err == nil || ctx.Err() != nil {
			return
		}
		logger.Warn("cannot record the outcome of a scheduled run; retrying", "error", err)
		_ = supervise.Sleep(ctx, time.Second)
	}
}

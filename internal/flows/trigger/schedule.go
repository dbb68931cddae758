package trigger

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	scheduleInterval = 250 * time.Millisecond
	// laterEdges is how long the other edges leave a run to the one that started first, and
	// claimTimeout how long an edge waits until it reads its own claim.
	laterEdges   = 2 * time.Second
	claimTimeout = 10 * time.Second
)

// schedules calls methods of this edge at the times of the published schedules. The platform
// topic says which edge makes which run.
type schedules struct {
	runner *Runner
	log    kafka.Config
	// state is what was looked at last, and next when something comes after that.
	state *registry.State
	next  map[string]time.Time
	// claims are what this edge may claim, by schedule, or has claimed.
	claims map[string]claim
	alive  map[string]bool // as of asked
	asked  time.Time

	calls   sync.WaitGroup
	mu      sync.Mutex
	running map[string]bool // ids of runs
}

// claim is an attempt of a run that an edge claims from a time on.
type claim struct {
	id      string
	attempt uint32
	from    time.Time
}

// ServeSchedules runs schedules until ctx ends.
func (r *Runner) ServeSchedules(ctx context.Context) error {
	s := &schedules{runner: r, log: r.Log, next: map[string]time.Time{}, claims: map[string]claim{}, running: map[string]bool{}}
	defer s.calls.Wait()
	tick := time.NewTicker(scheduleInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		state := r.State()
		if state != s.state {
			s.state, s.next = state, map[string]time.Time{}
		}
		for _, c := range state.Current.GetConfig().GetSchedules() {
			s.look(ctx, c)
		}
	}
}

// look makes the run of a schedule that has to be made, if it is this edge's turn.
func (s *schedules) look(ctx context.Context, c *platformv1.Schedule) {
	name, member, now := c.GetName(), s.runner.Member, s.runner.Now()
	run := &rkcyv1.ScheduleRun{Schedule: name, Member: member, BegunMs: now.UnixMilli()}
	switch open := registry.OpenRun(s.state.Schedule(name)); {
	case open == nil:
		if now.Before(s.next[name]) {
			return
		}
		due, next := s.state.Due(c, now)
		if due.IsZero() {
			if next.IsZero() { // it is paused
				next = now.Add(time.Hour)
			}
			s.next[name] = next
			return
		}
		run.Id, run.PlannedMs, run.Attempt = due.UTC().Format(time.RFC3339), due.UnixMilli(), 1
	case open.GetMember() == member:
		s.begin(ctx, open)
		return
	case open.GetMember() != "" && !s.gone(ctx, open.GetMember()):
		return
	default:
		run.Id, run.PlannedMs, run.Attempt = open.GetId(), open.GetPlannedMs(), open.GetAttempt()+1
	}
	mine := s.claims[name]
	if mine.id != run.GetId() || mine.attempt != run.GetAttempt() {
		mine = claim{run.GetId(), run.GetAttempt(), time.Now()}
		if !s.first() {
			mine.from = mine.from.Add(laterEdges)
		}
	}
	// A program of an earlier version leaves what it does not have to others.
	if !time.Now().Before(mine.from) && gateway.CheckCall(c.GetMethod(), nil) == nil {
		mine.from = time.Now().Add(claimTimeout)
		if err := s.append(ctx, run); err != nil && ctx.Err() == nil {
			s.runner.Logger.Warn("a schedule has to wait", "schedule", name, "error", err)
		}
	}
	s.claims[name] = mine
}

// first says whether no other edge has started before this one.
func (s *schedules) first() bool {
	for _, m := range s.state.Members() {
		if m.GetEdge() != 0 {
			return m.GetId() == s.runner.Member
		}
	}
	return true
}

// gone says whether a member does not live any more.
func (s *schedules) gone(ctx context.Context, member string) bool {
	if !s.state.Has(member) {
		return true
	}
	if time.Since(s.asked) > s.runner.SessionTimeout/2 {
		s.asked, s.alive = time.Now(), nil
		if admin, err := kafka.NewAdmin(s.log); err == nil {
			defer admin.Close()
			if s.alive, err = registry.Alive(ctx, admin, s.runner.Names); err != nil {
				s.alive = nil
			}
		}
	}
	return s.alive != nil && !s.alive[member]
}

func (s *schedules) append(ctx context.Context, r *rkcyv1.ScheduleRun) error {
	return registry.Append(ctx, s.log, s.runner.Names, "run", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Run{Run: r}})
}

// begin makes the call of a run, unless it is being made.
func (s *schedules) begin(ctx context.Context, r *rkcyv1.ScheduleRun) {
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

// run makes the call of a run, and writes down how it ended. If ctx ends first, another edge
// makes the call again.
func (s *schedules) run(ctx context.Context, r *rkcyv1.ScheduleRun) {
	logger := s.runner.Logger.With("schedule", r.GetSchedule(), "planned", time.UnixMilli(r.GetPlannedMs()).UTC())
	end := &rkcyv1.ScheduleRun{Schedule: r.GetSchedule(), Id: r.GetId(), Member: r.GetMember(), Attempt: r.GetAttempt()}
	request, err := platformfile.Request(r.GetCall(), time.UnixMilli(r.GetPlannedMs()))
	if err == nil {
		end.TxnId, err = s.runner.callOnce(ctx, auth.Principal{Kind: auth.KindSchedule, Name: r.GetSchedule(), Role: auth.Submitter}, true, time.UnixMilli(r.GetBegunMs()),
			&edgev1.Envelope{Method: r.GetCall().GetMethod(), Body: request, IdempotencyKey: r.GetId()})
	}
	if err != nil {
		if ctx.Err() != nil {
			return
		}
		logger.Error("a schedule failed", "error", err)
		end.Error = &rkcyv1.Error{Code: gateway.TxnCode(status.Code(err)), Message: status.Convert(err).Message()}
	}
	for end.EndedMs = s.runner.Now().UnixMilli(); ; {
		if err = s.append(ctx, end); err == nil || ctx.Err() != nil {
			return
		}
		logger.Warn("the end of a run is not written down yet", "error", err)
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

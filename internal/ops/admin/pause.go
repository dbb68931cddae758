package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// controlAPI pauses and resumes work, skips changes and starts schedules. The audit record of such an action is also the
// instruction that the running processes follow.
type controlAPI struct {
	*Config
	catalog catalog
	audit   *AuditLog
}

// Pause implements adminv1.PlatformServiceServer. Pausing a paused scope is not an error.
func (s *controlAPI) Pause(ctx context.Context, in *adminv1.PauseRequest) (*adminv1.PauseResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	scope := scopeOf(in.GetScope())
	if err := s.catalog.checkScope(scope); err != nil {
		return nil, err
	}
	if scope.GetConcern() != "" {
		return s.pausePartitions(ctx, in.GetReason(), scope)
	}
	return s.pause(ctx, in.GetReason(), registry.ActionPause, scope)
}

// releaseTimeout is how long Pause waits for the processors to release the paused partitions.
const releaseTimeout = 3 * time.Second

// pausePartitions pauses a Concern or one of its partitions, and warns if that holds back the databases. It does
// if a partition is released with locks, because a marker for a committed transaction may be waiting in its log.
func (s *controlAPI) pausePartitions(ctx context.Context, reason string, scope *rkcyv1.PauseScope) (*adminv1.PauseResponse, error) {
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	reports := logrecord.TopicPartition{Topic: s.Router.Names().CutTopic()}
	brokers, err := reader.Admin()
	if err != nil {
		return nil, err
	}
	// Note the end before pausing, or the report of a quick release could be missed.
	next, err := brokers.EndOffsets(ctx, []logrecord.TopicPartition{reports})
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	before, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	out, err := s.pause(ctx, reason, registry.ActionPause, scope)
	if err != nil {
		return nil, err
	}
	// A partition that was paused already has no owner to release it, so no report is awaited for it.
	served := map[int32]bool{}
	for i := range s.Router.Partitions(scope.GetConcern()) {
		if (scope.GetPartition() < 0 || i == scope.GetPartition()) && before.Paused(scope.GetConcern(), i) == nil {
			served[i] = true
		}
	}
	const consequence = "no database advances, in any table, until it is resumed"
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	if len(served) > 0 {
		_ = reader.Follow(ctx, reports, next[reports], nil, func(r logrecord.Record) { // served shows whether it has ended early
			report := &rkcyv1.CutReport{}
			_ = proto.Unmarshal(r.Value, report) // a record that is not a report releases nothing
			for _, p := range report.GetPartitions() {
				if !p.GetReleased() || p.GetConcern() != scope.GetConcern() || !served[p.GetPartition()] {
					continue
				}
				delete(served, p.GetPartition())
				if p.GetLocked() {
					out.Warning = fmt.Sprintf("partition %d of %s has unfinished transactions, so %s; resume it and pause it again",
						p.GetPartition(), p.GetConcern(), consequence)
				}
			}
			if len(served) == 0 {
				cancel()
			}
		})
	}
	if len(served) > 0 && out.GetWarning() == "" {
		out.Warning = fmt.Sprintf("no processor has confirmed the pause yet; "+
			"if a paused partition has unfinished transactions, %s, as %s will show", consequence, s.command("status"))
	}
	return out, nil
}

// Resume implements adminv1.PlatformServiceServer. It also accepts a paused scope that has since
// been removed from the platform.
func (s *controlAPI) Resume(ctx context.Context, in *adminv1.PauseRequest) (*adminv1.PauseResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	state, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	text := registry.ScopeText(scopeOf(in.GetScope()))
	var paused []string
	for _, op := range state.Pauses {
		own := registry.ScopeText(op.GetScope())
		if own == text {
			if err := checkRewind(ctx, s.Log, s.Router.Config(), state, op.GetScope().GetTarget()); err != nil {
				return nil, err
			}
			return s.pause(ctx, in.GetReason(), registry.ActionResume, op.GetScope())
		}
		paused = append(paused, own)
	}
	if len(paused) == 0 {
		paused = []string{"nothing"}
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "%s is not paused; currently paused: %s", text, strings.Join(paused, ", "))
}

// checkRewind returns an error if a change handler's offsets were reset into a retired generation that it has left
// behind. It would not go back, and so would repeat fewer changes than the operator expects.
func checkRewind(ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, state *registry.State, handler string) error {
	for _, c := range config.GetConcerns() {
		if len(c.GetRetired()) == 0 || topology.ChangeHandlerOf(c, handler) == nil {
			continue
		}
		topic, err := generation.IgnoredReset(ctx, log, config, state, c, handler)
		if err != nil {
			return kafka.Unavailable(err)
		}
		if topic != "" {
			return txn.Errorf(errcode.FailedPrecondition, "change handler %s cannot go back to the retired topic %s; "+
				"reset its offsets in that topic with --to-latest, and resume it again", handler, topic)
		}
	}
	return nil
}

func (s *controlAPI) pause(ctx context.Context, reason, action string, scope *rkcyv1.PauseScope) (*adminv1.PauseResponse, error) {
	if _, err := s.audit.Begin(ctx, reason, action, registry.ScopeText(scope), scope); err != nil {
		return nil, err
	}
	state, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	return &adminv1.PauseResponse{Pauses: healthcheck.Pauses(state.Pauses)}, nil
}

func scopeOf(in *adminv1.Scope) *rkcyv1.PauseScope {
	out := &rkcyv1.PauseScope{
		Concern: in.GetConcern(), Partition: -1, Target: in.GetTarget(), Schedule: in.GetSchedule(), Source: in.GetSource(),
	}
	if in.Partition != nil {
		out.Partition = in.GetPartition()
	}
	return out
}

// Skip implements adminv1.PlatformServiceServer.
func (s *controlAPI) Skip(ctx context.Context, in *adminv1.SkipRequest) (*adminv1.SkipResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	failing, err := s.failingChanges(ctx, in.GetChangeHandler())
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(failing, func(c *adminv1.SkippableChange) bool { return c.GetId() == in.GetId() })
	if at < 0 { // a mistyped ID must not skip a change that has yet to be tried
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"change handler %q is not failing on change %q; the status lists the changes that can be skipped",
			in.GetChangeHandler(), in.GetId())
	}
	if _, err := s.audit.Begin(ctx, in.GetReason(), registry.ActionSkip,
		registry.SkipText(in.GetChangeHandler(), in.GetId()), nil); err != nil {
		return nil, err
	}
	return &adminv1.SkipResponse{Failing: slices.Delete(failing, at, at+1)}, nil
}

// failingChanges returns, for each partition in which a change handler is failing, the first change
// that fails.
func (s *controlAPI) failingChanges(ctx context.Context, name string) (out []*adminv1.SkippableChange, err error) {
	brokers, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return nil, err
	}
	defer brokers.Close()
	config := s.Router.Config()
	progress, err := generation.NewProgress(ctx, brokers, config, nil)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	for _, c := range config.GetConcerns() {
		if topology.ChangeHandlerOf(c, name) == nil {
			continue
		}
		tps, err := progress.Unfinished(ctx, c, name)
		if err != nil {
			return nil, kafka.Unavailable(err)
		}
		at, err := brokers.GroupPositions(ctx, s.Router.Names().HandlerGroup(c.GetName(), name), tps)
		if err != nil {
			return nil, kafka.Unavailable(err)
		}
		for _, p := range at {
			if note, _ := changehandler.ParseMetadata(p.Metadata); note.Failing > 0 {
				out = append(out, &adminv1.SkippableChange{Concern: c.GetName(), Key: note.Key, Id: note.ID, Error: note.Error})
			}
		}
	}
	return out, nil
}

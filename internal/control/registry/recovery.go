package registry

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Durable returns the part of the state that outlives the log; see docs/design/recovery.md. Its offset is s.Next. The
// result shares memory with s.
func (s *State) Durable() *rkcyv1.PlatformSnapshot {
	sources := slices.DeleteFunc(slices.Clone(s.starts), func(r *rkcyv1.ReaderStart) bool { return r.GetReader().GetSource() == "" })
	return &rkcyv1.PlatformSnapshot{
		Offset: s.Next, Operations: s.Operations, Pauses: s.Pauses, Schedules: s.schedules, ReaderStarts: sources,
		Obligations: s.Obligations,
	}
}

// Seed writes a durable state as the first record of a new platform topic, to which config will be published.
func Seed(ctx context.Context, log kafka.Config, config *rkcyv1.PlatformConfig, durable *rkcyv1.PlatformSnapshot) error {
	p := proto.CloneOf(durable)
	p.Offset = 0
	shrink(p, config)
	names := topology.NewNames(config)
	offset, err := appendRecord(ctx, log, names, keySnapshot, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Snapshot{Snapshot: p}})
	if err == nil && offset != 0 {
		return txn.Errorf(errcode.Aborted, "another process has written to the new topic %s; stop it", names.PlatformTopic())
	}
	return err
}

// OperationsOfLog returns the operations since the last recovery. Unlike earlier ones, they refer to this log's records.
func (s *State) OperationsOfLog() []*rkcyv1.Operation {
	for i, op := range slices.Backward(s.Operations) {
		if op.GetAction() == ActionRecover {
			return s.Operations[i:]
		}
	}
	return s.Operations
}

// WithObligations returns list with those of the other obligations whose IDs it lacks. It does not modify list.
func WithObligations(list []*rkcyv1.Obligation, others ...*rkcyv1.Obligation) []*rkcyv1.Obligation {
	for _, o := range others {
		if !slices.ContainsFunc(list, func(have *rkcyv1.Obligation) bool { return have.GetId() == o.GetId() }) {
			list = append(slices.Clip(list), o)
		}
	}
	return list
}

// RunObligation returns the obligation to check a run of a schedule, and its later runs. what says what happened to the run.
func RunObligation(r *rkcyv1.ScheduleRun, what string) *rkcyv1.Obligation {
	return &rkcyv1.Obligation{
		Id: "schedule-" + r.GetSchedule(),
		Cause: fmt.Sprintf("the run of schedule %s at %s, and possibly later ones, %s",
			r.GetSchedule(), time.UnixMilli(r.GetPlannedMs()).UTC().Format(time.RFC3339), what),
		Remedy: `check which runs took effect, and make up the others with "schedule run"`,
	}
}

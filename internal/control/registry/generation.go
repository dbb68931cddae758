package registry

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ActionRepartition is the action of the operation that announces a change of partition counts.
// Processors pause until the operation has an outcome, a version with new generations is published,
// or RepartitionLease has passed.
const ActionRepartition = "repartition"

// RepartitionLease is the longest that processors pause for an announced repartitioning.
const RepartitionLease = 20 * time.Second

// staleAfter is the age at which a repartitioning without an outcome is assumed to have died. It allows for clock skew.
const staleAfter = 5 * time.Minute

// Announce appends an operation to the platform topic and returns its offset.
func Announce(ctx context.Context, log kafka.Config, names topology.Names, op *rkcyv1.Operation) (int64, error) {
	return appendRecord(ctx, log, names, keyOperation, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Operation{Operation: op}})
}

// appendRecord appends m to the platform topic under the given key, and returns the offset of the record.
func appendRecord(ctx context.Context, log kafka.Config, names topology.Names, key string, m *rkcyv1.PlatformRecord) (int64, error) {
	value, err := proto.Marshal(m)
	if err != nil {
		return 0, fmt.Errorf("platform record: %w", err)
	}
	next, err := appendValue(ctx, log, names, key, value)
	if err != nil {
		return 0, err
	}
	return next - 1, nil
}

// isDecided reports whether the repartitioning announced at the given offset has either published
// its version or been aborted.
func (s *State) isDecided(announcement int64) bool { return announcement <= s.decided }

// AbortRepartition aborts the repartitioning announced at the given offset, and all earlier ones,
// unless they have already published their versions. The caller can tell from the returned state
// whether the version was published.
func AbortRepartition(ctx context.Context, log kafka.Config, names topology.Names, announcement int64) (*State, error) {
	abort := &rkcyv1.RepartitionAbort{Announcement: announcement}
	offset, err := appendRecord(ctx, log, names,
		"abort", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_RepartitionAbort{RepartitionAbort: abort}})
	if err != nil {
		return nil, err
	}
	return readState(ctx, log, names, offset+1)
}

// AbortStaleRepartitions is like AbortRepartition for all repartitionings that were announced before the call. If one
// of them may still be running at the time now, it aborts none, and returns nil.
func AbortStaleRepartitions(ctx context.Context, log kafka.Config, names topology.Names, now time.Time) (*State, error) {
	s, err := AbortRepartition(ctx, log, names, 0) // this aborts nothing, but unlike a read, it cannot return an outdated state
	if err != nil || slices.ContainsFunc(s.Operations, func(op *rkcyv1.Operation) bool {
		age := now.Sub(time.UnixMilli(op.GetTimeMs()))
		return op.GetAction() == ActionRepartition && op.GetOutcome() == "" && age.Abs() < staleAfter
	}) {
		return nil, err
	}
	return AbortRepartition(ctx, log, names, s.Next-1)
}

// RepartitionFence keeps a repartitioning from publishing its version after a processor has resumed
// on the old partitions. It is safe for concurrent use.
type RepartitionFence struct {
	Log   kafka.Config
	Names topology.Names
	// State returns the latest state that the process has read. It may lag.
	State func() *State

	mu      sync.Mutex // held during an abort, so that concurrent calls of Decide append only one abort record
	aborted *State     // the result of the last abort
}

// Decide returns a state in which the repartitioning announced at the given offset has been either
// published or aborted. If it is still undecided in the latest known state, Decide aborts it.
func (f *RepartitionFence) Decide(ctx context.Context, announcement int64) (*State, error) {
	if s := f.State(); s.isDecided(announcement) {
		return s, nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.aborted == nil || !f.aborted.isDecided(announcement) {
		s, err := AbortRepartition(ctx, f.Log, f.Names, announcement)
		if err != nil {
			return nil, err
		}
		f.aborted = s
	}
	return f.aborted, nil
}

// FollowRepartitions calls fn with the announcement and the outcome of each repartitioning, until
// ctx is done. It starts with the records that are younger than RepartitionLease.
func FollowRepartitions(ctx context.Context, log kafka.Config, names topology.Names, fn func(*rkcyv1.Operation)) error {
	reader, err := kafka.NewReader(log)
	if err != nil {
		return err
	}
	defer reader.Close()
	take := func(r logrecord.Record) *rkcyv1.Operation {
		m := &rkcyv1.PlatformRecord{}
		// A version is not a PlatformRecord, but might decode as one.
		if string(r.Key) == platformKey || proto.Unmarshal(r.Value, m) != nil || m.GetOperation().GetAction() != ActionRepartition {
			return nil
		}
		return m.GetOperation()
	}
	at := logrecord.TopicPartition{Topic: names.PlatformTopic()}
	next, err := reader.ReadTo(ctx, at, kafka.OffsetBeginning, func(r logrecord.Record) error {
		if op := take(r); op != nil && time.Since(time.UnixMilli(op.GetTimeMs())) < RepartitionLease {
			fn(op)
		}
		return nil
	})
	if err != nil {
		return kafka.Unavailable(err)
	}
	return reader.Follow(ctx, at, next, nil, func(r logrecord.Record) {
		if op := take(r); op != nil {
			fn(op)
		}
	})
}

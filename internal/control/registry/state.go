package registry

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Limits on the entries that a State retains.
const (
	maxVersions   = 100
	maxMembers    = 10_000
	maxOperations = 5_000
	maxFences     = 1_000
)

// State is the state derived from the platform topic up to an offset. It is immutable.
type State struct {
	// Next is the offset of the first record that has not been applied.
	Next int64
	// Current is the published version, nil if there is none.
	Current *rkcyv1.PlatformVersion
	// Versions are the most recent versions, oldest first, ending with Current.
	Versions []*rkcyv1.PlatformVersion
	// Operations is the audit log, oldest first.
	Operations []*rkcyv1.Operation
	// Pauses are the pause operations that are in effect, oldest first.
	Pauses []*rkcyv1.Operation
	// Fences are the most recent fences, oldest first.
	Fences []*rkcyv1.Fence
	// Mismatches lists the instances whose database rows or cached values differ from the log, as found by a
	// verification, and that have not been repaired yet. Like Pauses, they are kept after the operations that
	// recorded them have expired from the audit log.
	Mismatches []*rkcyv1.Mismatch
	// Obligations are the obligations that have not been settled, oldest first. They never expire.
	Obligations []*rkcyv1.Obligation
	// TakeoversEnd is an offset of the cut topic. A worker whose takeover report is not before it knows this state.
	TakeoversEnd int64

	members   map[string]*rkcyv1.Member
	acks      map[string]*rkcyv1.Acknowledgement
	schedules []*rkcyv1.ScheduleState // in the order of the published configuration
	// indexes holds the states that differ from the initial ones; see Indexes. It is replaced, not modified.
	indexes []*rkcyv1.IndexState
	// starts has one entry for each group and topic that an OffsetGuard protects.
	starts []*rkcyv1.ReaderStart
	// decided is an offset in the platform topic. Every repartitioning announced at or before it has either
	// published its version or been aborted.
	decided int64
	// base is the offset of the last snapshot.
	base int64
	// baseTime is the timestamp of the last snapshot, or of the first record if there is none.
	baseTime time.Time
	// records counts the records since the last snapshot.
	records int
}

// Version returns a published version, or nil if the state does not retain it.
func (s *State) Version(number uint64) *rkcyv1.PlatformVersion {
	for _, v := range s.Versions {
		if v.GetVersion() == number {
			return v
		}
	}
	return nil
}

// Members returns the members that have announced themselves and have neither left nor been fenced,
// sorted by start time. It includes members that have crashed; see Alive.
func (s *State) Members() []*rkcyv1.Member {
	return slices.SortedFunc(maps.Values(s.members), func(a, b *rkcyv1.Member) int {
		return cmp.Or(cmp.Compare(a.GetStartedMs(), b.GetStartedMs()), cmp.Compare(a.GetId(), b.GetId()))
	})
}

// Member returns the element of Members with this ID, or nil.
func (s *State) Member(id string) *rkcyv1.Member { return s.members[id] }

// Has reports whether Members includes the member with this ID. s may be nil.
func (s *State) Has(member string) bool { return s != nil && s.members[member] != nil }

// Acknowledged returns the newest version that a member has acknowledged, and the offset
// up to which it had read the topic. Both are 0 if it has acknowledged none.
func (s *State) Acknowledged(member string) (version uint64, offset int64) {
	a := s.acks[member]
	return a.GetVersion(), a.GetOffset()
}

// Paused returns the operation that paused a partition of a Concern, nil if it is
// not paused.
func (s *State) Paused(concern string, partition int32) *rkcyv1.Operation {
	return s.paused(func(scope *rkcyv1.PauseScope) bool {
		return scope.GetConcern() == concern && (scope.GetPartition() < 0 || scope.GetPartition() == partition)
	})
}

func (s *State) paused(is func(*rkcyv1.PauseScope) bool) *rkcyv1.Operation {
	for _, op := range s.Pauses {
		if is(op.GetScope()) {
			return op
		}
	}
	return nil
}

// TargetPaused returns the operation that paused a storage target, nil if it is not
// paused.
func (s *State) TargetPaused(target string) *rkcyv1.Operation {
	return s.paused(func(scope *rkcyv1.PauseScope) bool { return scope.GetTarget() == target })
}

// SourcePaused returns the operation that paused a source, nil if it is not paused.
func (s *State) SourcePaused(name string) *rkcyv1.Operation {
	return s.paused(func(scope *rkcyv1.PauseScope) bool { return scope.GetSource() == name })
}

// FencedEdge returns the fence that excludes an edge, or nil if there is none.
func (s *State) FencedEdge(edge uint64) *rkcyv1.Fence {
	for _, f := range s.Fences {
		if slices.Contains(f.GetEdges(), edge) {
			return f
		}
	}
	return nil
}

// FencedMember returns the fence that excludes a member, or nil if there is none.
func (s *State) FencedMember(id string) *rkcyv1.Fence {
	for _, f := range s.Fences {
		if slices.Contains(f.GetMembers(), id) {
			return f
		}
	}
	return nil
}

func (s *State) clone() *State {
	c := *s
	c.Versions, c.Operations = slices.Clone(s.Versions), slices.Clone(s.Operations)
	c.Pauses, c.Fences = slices.Clone(s.Pauses), slices.Clone(s.Fences)
	c.members, c.acks = maps.Clone(s.members), maps.Clone(s.acks)
	c.starts = slices.Clone(s.starts)
	return &c
}

// stateBuilder folds the records of the platform topic into a State. Versions are numbered without
// gaps; if several records have the same number, the first wins.
type stateBuilder struct {
	logger *slog.Logger
	state  *State
}

func newStateBuilder(logger *slog.Logger) *stateBuilder {
	return &stateBuilder{logger: logger, state: &State{members: map[string]*rkcyv1.Member{}, acks: map[string]*rkcyv1.Acknowledgement{}}}
}

// add applies a record. It returns false if the record was ignored.
func (b *stateBuilder) add(r logrecord.Record) bool {
	s := b.state
	s.Next = r.Offset + 1
	s.records++
	if s.baseTime.IsZero() {
		s.baseTime = r.Time
	}
	if string(r.Key) == platformKey {
		v := &rkcyv1.PlatformVersion{}
		if err := proto.Unmarshal(r.Value, v); err != nil {
			b.logger.Warn("cannot decode a version on the platform topic", "topic", r.Topic, "offset", r.Offset, "error", err)
			return false
		}
		if v.GetVersion() != s.Current.GetVersion()+1 {
			b.logger.Debug("ignoring a version that is out of sequence", "topic", r.Topic, "offset", r.Offset, "version", v.GetVersion())
			return false
		}
		// Processors may have resumed since the abort, so the copies in the new partitions are out of date.
		if v.GetAnnouncement() != 0 && s.isDecided(v.GetAnnouncement()) {
			b.logger.Debug("ignoring the version of an aborted repartitioning", "topic", r.Topic, "offset", r.Offset,
				"version", v.GetVersion())
			return false
		}
		if !s.applyDeletions(v.GetConfig()) {
			b.logger.Debug("ignoring a version that deletes an index in use", "topic", r.Topic, "offset", r.Offset)
			return false
		}
		s.decided = max(s.decided, v.GetAnnouncement())
		s.pruneStarts(v.GetConfig())
		s.applySchedules(v)
		s.Current, s.Versions = v, newest(append(s.Versions, v), maxVersions)
		return true
	}
	m := &rkcyv1.PlatformRecord{}
	if err := proto.Unmarshal(r.Value, m); err != nil {
		b.logger.Warn("cannot decode a record on the platform topic", "topic", r.Topic, "offset", r.Offset, "error", err)
		return false
	}
	return b.record(r, m)
}

func (b *stateBuilder) record(r logrecord.Record, m *rkcyv1.PlatformRecord) bool {
	s := b.state
	switch k := m.GetKind().(type) {
	case *rkcyv1.PlatformRecord_Member:
		s.applyMember(k.Member)
	case *rkcyv1.PlatformRecord_Acknowledgement:
		a := k.Acknowledgement
		key := a.GetMember()
		// A late record must not take back a newer acknowledgement, or leave one behind for a member that is gone.
		if have := s.acks[key]; s.members[a.GetMember()] == nil || have.GetVersion() > a.GetVersion() || have.GetOffset() > a.GetOffset() {
			return false
		}
		s.acks[key] = a
	case *rkcyv1.PlatformRecord_Operation:
		s.applyOperation(k.Operation)
	case *rkcyv1.PlatformRecord_Run:
		return s.applyRun(k.Run)
	case *rkcyv1.PlatformRecord_RepartitionAbort:
		s.decided = max(s.decided, k.RepartitionAbort.GetAnnouncement())
	case *rkcyv1.PlatformRecord_ReaderStart:
		s.addStart(k.ReaderStart)
	case *rkcyv1.PlatformRecord_Obligation:
		s.Obligations = WithObligations(s.Obligations, k.Obligation)
	case *rkcyv1.PlatformRecord_Index:
		return s.applyIndex(k.Index)
	case *rkcyv1.PlatformRecord_Takeover:
		s.TakeoversEnd = max(s.TakeoversEnd, k.Takeover+1)
	case *rkcyv1.PlatformRecord_Fence:
		s.Fences = newest(append(s.Fences, k.Fence), maxFences)
		for _, id := range k.Fence.GetMembers() {
			s.removeMember(id)
		}
	case *rkcyv1.PlatformRecord_Snapshot:
		// Another record was appended after the snapshot had been computed, and adopting the snapshot would undo that
		// record.
		if k.Snapshot.GetOffset() != r.Offset {
			b.logger.Debug("ignoring a snapshot that is not at its expected offset", "topic", r.Topic, "offset", r.Offset)
			return false
		}
		b.state = stateOf(k.Snapshot)
		b.state.baseTime = r.Time
	default:
		b.logger.Debug("ignoring a platform record of an unknown kind", "topic", r.Topic, "offset", r.Offset)
		return false
	}
	return true
}

func (s *State) applyMember(m *rkcyv1.Member) {
	switch {
	case m.GetGone():
		s.removeMember(m.GetId())
	// A fenced member may only have been frozen, and must not come back by announcing itself again.
	case s.FencedMember(m.GetId()) == nil && len(s.members) < maxMembers:
		s.members[m.GetId()] = m
	}
}

func (s *State) removeMember(member string) {
	delete(s.members, member)
	delete(s.acks, member)
}

// Values of Operation.Action for the operations that change the platform's behavior, in addition to being
// recorded in the audit log.
const (
	ActionPause  = "pause"
	ActionResume = "resume"
	ActionSkip   = "skip"
	// ActionSettle ends the obligation whose ID is the operation's subject.
	ActionSettle = "settle"
	// ActionRecover begins a new log. The operations before it were carried over from the old one.
	ActionRecover = "recover"
)

// SkipText returns the subject of an ActionSkip operation for a change handler and a change ID.
func SkipText(consumer, id string) string { return "change " + id + " for change handler " + consumer }

// Skips reports whether an operator has told a change handler to skip a change. s may be nil.
func (s *State) Skips(consumer, id string) bool {
	text := SkipText(consumer, id)
	return s != nil && slices.ContainsFunc(s.Operations, func(op *rkcyv1.Operation) bool {
		return op.GetAction() == ActionSkip && op.GetSubject() == text
	})
}

func (s *State) applyOperation(op *rkcyv1.Operation) {
	s.applyMismatches(op)
	op.Mismatches = nil // s.Mismatches has them, so do not store a second copy in every snapshot
	// The second record of an operation adds its outcome, and must not repeat its effect. Earlier States share the
	// first one, so it is copied.
	if i := slices.IndexFunc(s.Operations, func(o *rkcyv1.Operation) bool { return o.GetId() == op.GetId() }); i >= 0 {
		ended := proto.CloneOf(s.Operations[i])
		ended.Outcome = op.GetOutcome()
		s.Operations[i] = ended
		return
	}
	s.Operations = newest(append(s.Operations, op), maxOperations)
	same := func(o *rkcyv1.Operation) bool { return proto.Equal(o.GetScope(), op.GetScope()) }
	switch {
	case op.GetAction() == ActionPause && !slices.ContainsFunc(s.Pauses, same):
		s.Pauses = append(s.Pauses, op)
	case op.GetAction() == ActionResume:
		s.Pauses = slices.DeleteFunc(s.Pauses, same)
		s.resumeStarts(op.GetScope())
		s.updateSchedule(op.GetScope().GetSchedule(), func(x *rkcyv1.ScheduleState) { startSchedule(x, op.GetTimeMs()) })
	case op.GetAction() == ActionSettle:
		s.Obligations = slices.DeleteFunc(slices.Clone(s.Obligations), func(o *rkcyv1.Obligation) bool {
			return o.GetId() == op.GetSubject()
		})
	case op.GetAction() == ActionRun:
		s.addManualRun(op)
	}
}

// ScopeText describes the scope of a pause.
func ScopeText(s *rkcyv1.PauseScope) string {
	switch {
	case s.GetTarget() != "":
		return "target " + s.GetTarget()
	case s.GetSchedule() != "":
		return "schedule " + s.GetSchedule()
	case s.GetSource() != "":
		return "source " + s.GetSource()
	case s.GetPartition() >= 0:
		return fmt.Sprintf("partition %d of Concern %s", s.GetPartition(), s.GetConcern())
	}
	return "Concern " + s.GetConcern()
}

// newest returns the last n elements of list.
func newest[T any](list []T, n int) []T {
	if len(list) > n {
		return slices.Clone(list[len(list)-n:])
	}
	return list
}

func stateOf(p *rkcyv1.PlatformSnapshot) *State {
	s := &State{
		Next: p.GetOffset() + 1, base: p.GetOffset(), Versions: p.GetVersions(), Operations: p.GetOperations(),
		Pauses: p.GetPauses(), Fences: p.GetFences(), schedules: p.GetSchedules(),
		members: map[string]*rkcyv1.Member{}, acks: map[string]*rkcyv1.Acknowledgement{},
		decided: p.GetDecidedAnnouncement(), starts: p.GetReaderStarts(),
		Mismatches: p.GetMismatches(), Obligations: p.GetObligations(), indexes: p.GetIndexes(), TakeoversEnd: p.GetTakeoversEnd(),
	}
	if n := len(s.Versions); n > 0 {
		s.Current = s.Versions[n-1]
	}
	for _, m := range p.GetMembers() {
		s.members[m.GetId()] = m
	}
	for _, a := range p.GetAcknowledgements() {
		s.acks[a.GetMember()] = a
	}
	return s
}

// snapshot returns a snapshot of the state. It omits the operations that are older than the given
// time, and the members for which isAlive returns false, unless they are edges.
func (s *State) snapshot(since time.Time, isAlive func(id string) bool) *rkcyv1.PlatformSnapshot {
	p := &rkcyv1.PlatformSnapshot{
		Offset: s.Next, Versions: s.Versions, Pauses: s.Pauses, Fences: s.Fences, Schedules: s.schedules,
		DecidedAnnouncement: s.decided, ReaderStarts: s.starts, Mismatches: s.Mismatches, Obligations: s.Obligations,
		Indexes: s.indexes, TakeoversEnd: s.TakeoversEnd,
	}
	for _, m := range s.Members() {
		// An edge without a session may be frozen rather than dead, and could resume, so keep it until it is
		// fenced.
		if m.GetEdge() != 0 || isAlive(m.GetId()) {
			p.Members = append(p.Members, m)
		}
	}
	for _, m := range p.GetMembers() {
		if a := s.acks[m.GetId()]; a != nil {
			p.Acknowledgements = append(p.Acknowledgements, a)
		}
	}
	for _, op := range s.Operations {
		if op.GetTimeMs() >= quantity.FloorUnixMs(since) {
			p.Operations = append(p.Operations, op)
		}
	}
	shrink(p, s.Current.GetConfig())
	return p
}

// shrink drops the oldest operations and versions of a snapshot until it fits the message limit.
func shrink(p *rkcyv1.PlatformSnapshot, config *rkcyv1.PlatformConfig) {
	limit := min(maxSnapshot, topology.MessageBytes(config)*3/4)
	for n := len(p.GetOperations()); n > 0 && proto.Size(p) > limit; n = len(p.GetOperations()) {
		p.Operations = p.Operations[(n+1)/2:]
	}
	for n := len(p.GetVersions()); n > 1 && proto.Size(p) > limit; n = len(p.GetVersions()) {
		p.Versions = p.Versions[n/2:]
	}
}

// maxSnapshot is the size in bytes above which a snapshot drops its oldest operations and versions. A
// lower threshold applies if the platform's message size limit requires it.
const maxSnapshot = 3 << 20

// AuditRetention is the retention of operations in the audit log.
const AuditRetention = 90 * 24 * time.Hour

// SnapshotInterval is the longest time between snapshots of the platform topic. Old records are deleted
// only after a snapshot, so without this bound a quiet platform would keep expired audit entries and old
// stall reports indefinitely. Both can contain the keys of instances.
const SnapshotInterval = 24 * time.Hour

// Compact appends a snapshot to the platform topic and deletes the records before it, if at least the
// given number of records follow the last snapshot, or if that snapshot is older than SnapshotInterval. It
// reports whether it compacted the topic. If another process appends a record between Compact's read and
// its append, the snapshot lacks that record, so readers ignore the snapshot and Compact returns false.
func Compact(ctx context.Context, log kafka.Config, names topology.Names, records int, now time.Time) (bool, error) {
	s, err := Read(ctx, log, names)
	if err != nil || s.Current == nil || s.records < records && now.Sub(s.baseTime) < SnapshotInterval {
		return false, err
	}
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return false, err
	}
	defer admin.Close()
	alive, err := Alive(ctx, admin, names)
	if err != nil {
		return false, err
	}
	snapshot := s.snapshot(now.Add(-AuditRetention), func(id string) bool { return alive[id] })
	if err := Append(ctx, log, names, keySnapshot,
		&rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Snapshot{Snapshot: snapshot}}); err != nil {
		return false, err
	}
	// Read the snapshot back to find out whether it is valid.
	after, err := Read(ctx, log, names)
	if err != nil {
		return false, err
	}
	if after.base != snapshot.GetOffset() {
		return false, nil
	}
	tp := logrecord.TopicPartition{Topic: names.PlatformTopic()}
	if err := admin.DeleteRecordsBefore(ctx, map[logrecord.TopicPartition]int64{tp: snapshot.GetOffset()}); err != nil {
		return false, kafka.Unavailable(err)
	}
	return true, nil
}

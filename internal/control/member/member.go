// Package member makes a process a member of its platform. A Member announces the process in the
// platform topic, follows that topic, and acknowledges each published version. It also decides when
// the process must stop: when it has been fenced or has fallen behind the topic, or when a topic of the
// log has been replaced.
//
//	m := member.New(cfg)
//	// Run Watch, KeepSession, Acknowledge, WatchLag and WatchTopics, and restart them when they fail.
//	<-m.Announced()
//	...
//	<-m.Evicted()
//	return m.Err()
package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Member. All fields are required.
type Config struct {
	Log   kafka.Config
	Names topology.Names
	// Self is the record that announces the process.
	Self *rkcyv1.Member
	// SessionTimeout is how long the process may be silent before others consider it dead.
	SessionTimeout time.Duration
	// OnState is called with each new state, before the member acknowledges its version. previous is
	// nil on the first call.
	OnState func(previous, current *registry.State)
	// OnPauses is called after OnState for the first state, and whenever pauses or fences change.
	OnPauses func(*registry.State)
	Logger   *slog.Logger
}

// Member is the membership of one process. It is safe for concurrent use.
type Member struct {
	cfg        Config
	membership *registry.Membership
	state      atomic.Pointer[registry.State]
	// applied is the offset before which OnState has seen every record.
	applied atomic.Int64
	// dead is true for the IDs of members that had no session when WatchProcessors last checked.
	dead atomic.Pointer[map[string]bool]
	// failedLookups counts the consecutive requests of WatchLag that the brokers have not answered.
	failedLookups atomic.Int64

	announced    chan struct{}
	announceOnce sync.Once
	// unacknowledged holds the latest state whose version has not been acknowledged.
	unacknowledged chan *registry.State
	evicted        chan struct{}

	mu            sync.Mutex
	err           error // set when evicted is closed
	pausesChanged chan struct{}
}

// New returns a member that has not yet announced itself.
func New(cfg Config) *Member {
	return &Member{
		cfg: cfg, membership: registry.NewMembership(cfg.Log, cfg.Names, cfg.Self, cfg.SessionTimeout),
		announced: make(chan struct{}), unacknowledged: make(chan *registry.State, 1), evicted: make(chan struct{}),
		pausesChanged: make(chan struct{}),
	}
}

// Announced is closed once the member has read its own announcement. By then it has also read every
// version, pause and fence that was published before it joined.
func (m *Member) Announced() <-chan struct{} { return m.announced }

// State returns the latest state of the platform topic, or nil before the first read.
func (m *Member) State() *registry.State { return m.state.Load() }

// Await waits until OnState has seen the record at an offset of the platform topic.
func (m *Member) Await(ctx context.Context, offset int64) error {
	for m.applied.Load() <= offset {
		if supervise.Sleep(ctx, time.Millisecond) != nil {
			return fmt.Errorf("this process has not read the platform topic up to offset %d: %w", offset, ctx.Err())
		}
	}
	return nil
}

// Members returns the members of the platform, oldest first.
func (m *Member) Members() []*rkcyv1.Member {
	if s := m.State(); s != nil {
		return s.Members()
	}
	return nil
}

// Pause returns the operation that paused a partition, or nil.
func (m *Member) Pause(concern string, partition int32) *rkcyv1.Operation {
	if s := m.State(); s != nil {
		return s.Paused(concern, partition)
	}
	return nil
}

// TargetPaused reports whether a storage target or a change handler is paused.
func (m *Member) TargetPaused(name string) bool {
	s := m.State()
	return s != nil && s.TargetPaused(name) != nil
}

// PausesChanged returns a channel that is closed at the next change of pauses or fences.
func (m *Member) PausesChanged() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.pausesChanged
}

// SetProblems sets the problems in the member's record. The caller must not modify them afterwards.
func (m *Member) SetProblems(problems []*rkcyv1.Problem) { m.membership.SetProblems(problems) }

// SetMaintenanceProblem sets the maintenance problem in the member's record, or removes it if s is nil.
func (m *Member) SetMaintenanceProblem(s *rkcyv1.Problem) { m.membership.SetMaintenanceProblem(s) }

// KeepSession announces the member and keeps its session alive until ctx is done. If the brokers
// reject the session timeout, a retry cannot succeed, so the member is evicted.
func (m *Member) KeepSession(ctx context.Context) error {
	err := m.membership.Run(ctx)
	if txn.CodeOf(err) == errcode.InvalidArgument {
		m.Evict(err)
		<-ctx.Done()
		return nil
	}
	return err
}

// Watch follows the platform topic until ctx is done.
func (m *Member) Watch(ctx context.Context) error {
	err := registry.Follow(ctx, m.cfg.Log, m.cfg.Names, m.apply)
	if err == nil && ctx.Err() == nil {
		return errors.New("the reader of the platform topic stopped unexpectedly")
	}
	return err
}

func (m *Member) apply(s *registry.State) {
	failpoint.Hit(failpoint.PlatformRead)
	previous := m.state.Swap(s)
	m.cfg.OnState(previous, s)
	m.applied.Store(s.Next)
	if previous == nil || pausesDiffer(previous, s) {
		m.cfg.OnPauses(s)
		m.mu.Lock()
		close(m.pausesChanged)
		m.pausesChanged = make(chan struct{})
		m.mu.Unlock()
	}
	id, edge := m.membership.ID(), m.cfg.Self.GetEdge()
	if s.Has(id) {
		m.announceOnce.Do(func() { close(m.announced) })
	}
	if previous.Has(id) && !s.Has(id) && s.FencedMember(id) == nil {
		m.membership.AnnounceAgain() // has no effect if the member left on purpose
	}
	if s.FencedMember(id) != nil || edge != 0 && s.FencedEdge(edge) != nil {
		m.Evict(errFenced())
	}
	if version, _ := s.Acknowledged(id); s.Has(id) && version < s.Current.GetVersion() {
		select {
		case <-m.unacknowledged: // superseded by s
		default:
		}
		m.unacknowledged <- s
	}
}

func pausesDiffer(a, b *registry.State) bool {
	equal := func(x, y *rkcyv1.Operation) bool { return proto.Equal(x, y) }
	return !slices.EqualFunc(a.Pauses, b.Pauses, equal) || len(a.Fences) != len(b.Fences)
}

// Acknowledge acknowledges each version that Watch has applied, until ctx is done.
func (m *Member) Acknowledge(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case s := <-m.unacknowledged:
			if err := m.membership.Acknowledge(ctx, s.Current.GetVersion(), s.Next); err != nil {
				select {
				case m.unacknowledged <- s: // retry, unless a newer state has arrived
				default:
				}
				return err
			}
		}
	}
}

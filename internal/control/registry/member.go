package registry

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Membership registers a process with its platform. Its consumer group session shows that the
// process is alive, so no heartbeats are written to the log. Run must be called once; the other
// methods are safe for concurrent use.
type Membership struct {
	log    kafka.Config
	names  topology.Names
	member *rkcyv1.Member
	// session is the session timeout.
	session time.Duration
	joined  chan struct{}
	// needsAnnouncement is set when Run must announce the member again.
	needsAnnouncement atomic.Bool
	// problems is the argument of the latest SetProblems.
	problems atomic.Pointer[[]*rkcyv1.Problem]
	// maintenanceProblem is the argument of the latest SetMaintenanceProblem.
	maintenanceProblem atomic.Pointer[rkcyv1.Problem]
	// problemsWritten is when Run last tried to publish the problems. problemsUnsure is set if that write failed, so
	// that the next attempt writes them again even if they have not changed.
	problemsWritten time.Time
	problemsUnsure  bool
}

// NewMembership returns the membership of a process. The caller sets member's ID, roles and, for an
// edge, its edge ID.
func NewMembership(log kafka.Config, names topology.Names, member *rkcyv1.Member, session time.Duration) *Membership {
	log = log.WithDefaults()
	m := proto.CloneOf(member)
	m.Client, m.WireVersion, m.StartedMs = log.ClientID, txnstate.WireVersion, time.Now().UnixMilli()
	return &Membership{log: log, names: names, member: m, session: session, joined: make(chan struct{})}
}

// Joined returns a channel that is closed once the member has a session and has announced itself.
// From then on, the publisher of a new version waits for this member's acknowledgement. To be sure
// of seeing all earlier versions, the member must read the platform topic after the channel is
// closed.
func (m *Membership) Joined() <-chan struct{} { return m.joined }

// ID returns the member's ID.
func (m *Membership) ID() string { return m.member.GetId() }

// AnnounceAgain makes Run repeat the announcement. Call it if the member is missing from the state
// without having been fenced, which happens if a snapshot is written while its session is down.
func (m *Membership) AnnounceAgain() { m.needsAnnouncement.Store(true) }

// Run maintains the session until ctx is done, and then records that the member has left.
func (m *Membership) Run(ctx context.Context) error {
	var group joiner
	g, err := kafka.NewGroup(m.log, kafka.GroupConfig{
		Group: m.names.MembersGroup(), Topics: []string{m.names.PlatformTopic()}, Process: m.ID(), SessionTimeout: m.session,
	}, &group)
	if err != nil {
		return fmt.Errorf("member: %w", err)
	}
	for ctx.Err() == nil {
		if _, err := g.Poll(ctx, 1, 200*time.Millisecond); err != nil {
			return errors.Join(fmt.Errorf("member: %w", err), g.Close())
		}
		if group.joined && (m.needsAnnouncement.Swap(false) || !m.announced()) {
			if err := m.append(ctx, keyMember, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: m.member}}); err != nil {
				m.needsAnnouncement.Store(true)
				return errors.Join(fmt.Errorf("member: %w", err), g.Close())
			}
			if !m.announced() {
				close(m.joined)
			}
		}
		if m.announced() {
			m.publishProblems(ctx)
		}
	}
	if m.announced() {
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		gone := &rkcyv1.Member{Id: m.ID(), Gone: true}
		if err := m.append(last, keyMember, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: gone}}); err != nil {
			m.log.Logger.LogAttrs(ctx, slog.LevelDebug, "cannot record the member's departure", slog.Any("error", err))
		}
	}
	return g.Close()
}

func (m *Membership) announced() bool {
	select {
	case <-m.joined:
		return true
	default:
		return false
	}
}

// Acknowledge records that the member is using a version, and has
// read the platform topic up to offset.
func (m *Membership) Acknowledge(ctx context.Context, version uint64, offset int64) error {
	select {
	case <-m.joined:
	case <-ctx.Done():
		return ctx.Err()
	}
	return m.append(ctx, keyAck, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Acknowledgement{
		Acknowledgement: &rkcyv1.Acknowledgement{Member: m.ID(), Version: version, Offset: offset},
	}})
}

func (m *Membership) append(ctx context.Context, key string, r *rkcyv1.PlatformRecord) error {
	return Append(ctx, m.log, m.names, key, r)
}

// joiner is a kafka.Listener that records when the member has joined its consumer group.
type joiner struct{ joined bool }

// Assigned implements kafka.Listener.
func (j *joiner) Assigned([]logrecord.TopicPartition) { j.joined = true }

// Revoked implements kafka.Listener.
func (j *joiner) Revoked([]logrecord.TopicPartition, bool) {}

// Roles of members.
const (
	// RoleAdmin only does maintenance.
	RoleAdmin = "admin"
	// RoleProcess owns partitions and runs transactions.
	RoleProcess = "process"
)

// maintenanceRoles lists the roles that can do maintenance, in order of preference.
var maintenanceRoles = [][]string{{RoleAdmin}, {RoleProcess, "storage"}}

// MaintenanceLeader returns the member that does the platform's maintenance: the longest-running
// live admin or, if there is none, the longest-running live processor or storage process. It
// returns nil if there is no candidate. Two processes can briefly disagree, so every maintenance
// task must be safe to run twice.
func (s *State) MaintenanceLeader(alive map[string]bool) *rkcyv1.Member {
	members := s.Members()
	for _, roles := range maintenanceRoles {
		for _, m := range members {
			if alive[m.GetId()] && slices.ContainsFunc(roles, func(r string) bool { return slices.Contains(m.GetRoles(), r) }) {
				return m
			}
		}
	}
	return nil
}

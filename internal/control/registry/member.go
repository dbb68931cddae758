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
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// MemberMark stands between client id and member id, in what the brokers know a
// member as.
const MemberMark = "#"

// Membership is the presence of a process in its platform. It has a session with
// the brokers, which ends when the process does, so that nobody needs to write down
// heartbeats. Run is called once; the other methods are safe for concurrent use.
type Membership struct {
	log    kafka.Config
	names  topology.Names
	member *rkcyv1.Member
	// session is how long the process may be silent.
	session time.Duration
	joined  chan struct{}
	// forgotten: the platform topic does not have the member any more.
	forgotten atomic.Bool
	// stalls is the argument of the latest SetStalls.
	stalls atomic.Pointer[[]*rkcyv1.Stall]
	// stallsWritten is when Run last tried to publish stalls, and stallsUnsure is set if that failed.
	stallsWritten time.Time
	stallsUnsure  bool
}

// NewMembership returns the presence of a member, whose id, roles and edge are set.
func NewMembership(log kafka.Config, names topology.Names, member *rkcyv1.Member, session time.Duration) *Membership {
	log = log.WithDefaults()
	m := proto.CloneOf(member)
	m.Client, m.WireVersion, m.StartedMs = log.ClientID, protocol.WireVersion, time.Now().UnixMilli()
	return &Membership{log: log, names: names, member: m, session: session, joined: make(chan struct{})}
}

// Joined is closed once the member has its session and has announced itself. What is
// read of the platform topic after that is all that was published for nobody to wait
// for.
func (m *Membership) Joined() <-chan struct{} { return m.joined }

// ID returns the id of the member.
func (m *Membership) ID() string { return m.member.GetId() }

// AnnounceAgain is for a member that reads that the platform topic does not have it any
// more, though nobody fenced it: its session had ended when a snapshot was written.
func (m *Membership) AnnounceAgain() { m.forgotten.Store(true) }

// Run keeps the session until ctx ends, and then says goodbye.
func (m *Membership) Run(ctx context.Context) error {
	log := m.log
	log.ClientID += MemberMark + m.ID()
	var group joiner
	g, err := kafka.NewGroup(log, kafka.GroupConfig{Group: m.names.MembersGroup(), Topics: []string{m.names.PlatformTopic()}, SessionTimeout: m.session}, &group)
	if err != nil {
		return fmt.Errorf("member: %w", err)
	}
	for ctx.Err() == nil {
		if _, err := g.Poll(ctx, 1, 200*time.Millisecond); err != nil {
			return errors.Join(fmt.Errorf("member: %w", err), g.Close())
		}
		if group.joined && (m.forgotten.Swap(false) || !m.announced()) {
			if err := m.append(ctx, keyMember, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: m.member}}); err != nil {
				m.forgotten.Store(true)
				return errors.Join(fmt.Errorf("member: %w", err), g.Close())
			}
			if !m.announced() {
				close(m.joined)
			}
		}
		if m.announced() {
			m.publishStalls(ctx)
		}
	}
	if m.announced() {
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
		defer cancel()
		gone := &rkcyv1.Member{Id: m.ID(), Gone: true}
		if err := m.append(last, keyMember, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: gone}}); err != nil {
			m.log.Logger.LogAttrs(ctx, slog.LevelDebug, "a member could not say goodbye", slog.Any("error", err))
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

// Acknowledge says that the member goes by a version, or has done its part in a
// phase of it, and has read the platform topic up to an offset.
func (m *Membership) Acknowledge(ctx context.Context, version uint64, phase string, offset int64) error {
	select {
	case <-m.joined:
	case <-ctx.Done():
		return ctx.Err()
	}
	return m.append(ctx, keyAck, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Acknowledgement{
		Acknowledgement: &rkcyv1.Acknowledgement{Member: m.ID(), Version: version, Phase: phase, Offset: offset},
	}})
}

func (m *Membership) append(ctx context.Context, key string, r *rkcyv1.PlatformRecord) error {
	return Append(ctx, m.log, m.names, key, r)
}

// joiner notes that a group has taken its member in.
type joiner struct{ joined bool }

// Assigned implements kafka.Listener.
func (j *joiner) Assigned([]record.TopicPartition) { j.joined = true }

// Revoked implements kafka.Listener.
func (j *joiner) Revoked([]record.TopicPartition, bool) {}

// Roles of members.
const (
	// RoleAdmin: does nothing but the platform's chores.
	RoleAdmin = "admin"
	// RoleProcess: owns partitions and runs transactions.
	RoleProcess = "process"
)

// stewardRoles are those of members that can do the chores, the first before the
// others.
var stewardRoles = [][]string{{RoleAdmin}, {RoleProcess, "storage"}}

// Steward returns who does what has to be done once for the whole platform: of the
// members that live, an admin before the others, and then the one that started
// first; nil if nobody can. Two that look at the same time may not agree, so
// whatever a steward does must do no harm when it is done twice.
func (s *State) Steward(alive map[string]bool) *rkcyv1.Member {
	members := s.Members()
	for _, roles := range stewardRoles {
		for _, m := range members {
			if alive[m.GetId()] && slices.ContainsFunc(roles, func(r string) bool { return slices.Contains(m.GetRoles(), r) }) {
				return m
			}
		}
	}
	return nil
}

package registry

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// AckQuery asks who has acknowledged a version.
type AckQuery struct {
	Version uint64
	// Phase of a change that has several; "" says that the member goes by it.
	Phase string
	// Roles: members that have any of them. Empty: all.
	Roles []string
	// Timeout is how long to wait. Default 10 s.
	Timeout time.Duration
	// Author of the fence.
	Author string
}

// AckReport is what has become of it.
type AckReport struct {
	// Acknowledged and Missing are those whose session with the brokers lasts.
	Acknowledged, Missing []*rkcyv1.Member
	// Dead are edges that ended without a word, so that they may be asleep.
	Dead []*rkcyv1.Member
	// Fenced are those that have to start again: missing ones and dead ones. What
	// edges among them submit is refused from now on.
	Fenced []*rkcyv1.Member
}

// ackPause is how long AwaitAcks rests between two looks.
const ackPause = 50 * time.Millisecond

// AwaitAcks waits until every member that lives has acknowledged a version. Those
// that have not when the time is over are fenced, and so are edges that ended
// without a word. Errors have errcode.Unavailable.
func AwaitAcks(ctx context.Context, log kafka.Config, names topology.Names, q AckQuery) (*AckReport, error) {
	if q.Timeout == 0 {
		q.Timeout = 10 * time.Second
	}
	wait, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	for {
		report, err := LookAtAcks(ctx, admin, log, names, q)
		if err != nil {
			return nil, err
		}
		if len(report.Missing) > 0 {
			select {
			case <-time.After(ackPause):
				continue
			case <-wait.Done():
			}
		}
		report.Fenced = slices.Concat(report.Missing, report.Dead)
		return report, FenceMembers(ctx, log, names, q.Version, q.Author, report.Fenced)
	}
}

// LookAtAcks says who has acknowledged a version up to now, and fences nobody.
func LookAtAcks(ctx context.Context, admin *kafka.Admin, log kafka.Config, names topology.Names, q AckQuery) (*AckReport, error) {
	// The sessions first: who is in none of them then, and has not read the version
	// before, reads it before it does anything.
	alive, err := Alive(ctx, admin, names)
	if err != nil {
		return nil, err
	}
	s, err := readState(ctx, log, names, 0)
	if err != nil {
		return nil, err
	}
	report := &AckReport{}
	for _, m := range s.Members() {
		if len(q.Roles) > 0 && !slices.ContainsFunc(q.Roles, func(r string) bool { return slices.Contains(m.GetRoles(), r) }) {
			continue
		}
		version, _ := s.Acknowledged(m.GetId(), q.Phase)
		switch {
		case !alive[m.GetId()]:
			if m.GetEdge() != 0 {
				report.Dead = append(report.Dead, m)
			}
		case version >= q.Version:
			report.Acknowledged = append(report.Acknowledged, m)
		default:
			report.Missing = append(report.Missing, m)
		}
	}
	return report, nil
}

// Alive returns the ids of the members whose session with the brokers lasts.
func Alive(ctx context.Context, admin *kafka.Admin, names topology.Names) (map[string]bool, error) {
	group := names.MembersGroup()
	groups, err := admin.DescribeGroups(ctx, []string{group})
	if err != nil {
		return nil, Unavailable(err)
	}
	alive := map[string]bool{}
	for _, m := range groups[group].Members {
		if _, id, ok := strings.Cut(m.ClientID, MemberMark); ok {
			alive[id] = true
		}
	}
	return alive, nil
}

// FenceMembers makes members end that do not go by a version, and refuses what edges
// among them submit. It takes effect as it is read.
func FenceMembers(ctx context.Context, log kafka.Config, names topology.Names, version uint64, author string, members []*rkcyv1.Member) error {
	if len(members) == 0 {
		return nil
	}
	f := &rkcyv1.Fence{Version: version, Author: author, TimeMs: time.Now().UnixMilli()}
	for _, m := range members {
		f.Members = append(f.Members, m.GetId())
		if m.GetEdge() != 0 {
			f.Edges = append(f.Edges, m.GetEdge())
		}
	}
	return Append(ctx, log, names, keyFence, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Fence{Fence: f}})
}

// Keys of records that are no versions.
const (
	keyMember    = "member"
	keyAck       = "acknowledgement"
	keyFence     = "fence"
	keyOperation = "operation"
	keySnapshot  = "snapshot"
)

package registry

import (
	"context"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// AckQuery selects the acknowledgements to check or wait for.
type AckQuery struct {
	Version uint64
	// Timeout limits AwaitAcks. It defaults to 10 s.
	Timeout time.Duration
	// Author is the name recorded in the fence, if AwaitAcks fences any members.
	Author string
}

// AckReport is the result of an AckQuery.
type AckReport struct {
	// Acknowledged are the live members that have acknowledged the version.
	Acknowledged []*rkcyv1.Member
	// Missing are the live members that have not.
	Missing []*rkcyv1.Member
	// Dead are the edges that lost their session without a clean shutdown. Such an edge may be frozen rather
	// than dead, and could resume with an old version, so AwaitAcks fences it.
	Dead []*rkcyv1.Member
	// Fenced are the members that AwaitAcks fenced: Missing and Dead. They must be restarted.
	Fenced []*rkcyv1.Member
}

// ackPause is the polling interval of AwaitAcks.
const ackPause = 50 * time.Millisecond

// AwaitAcks waits until every live member has acknowledged a version, or until the timeout. It then
// fences the missing members and the dead edges. If the brokers are unreachable, the error has code
// Unavailable.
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
		report, err := CheckAcks(ctx, admin, log, names, q)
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

// CheckAcks reports the acknowledgements so far, without waiting or fencing.
func CheckAcks(ctx context.Context, admin *kafka.Admin, log kafka.Config, names topology.Names, q AckQuery) (*AckReport, error) {
	// List the sessions before reading the topic. There is no need to wait for a process that has
	// no session yet, because it will read the new version before it starts serving.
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
		version, _ := s.Acknowledged(m.GetId())
		switch {
		case !alive[m.GetId()]:
			if m.GetEdge() != 0 { // a frozen processor or storage worker is fenced by the takeover of its work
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

// Alive returns the IDs of the members that have a live session with the brokers.
func Alive(ctx context.Context, admin *kafka.Admin, names topology.Names) (map[string]bool, error) {
	group := names.MembersGroup()
	groups, err := admin.DescribeGroups(ctx, []string{group})
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	alive := map[string]bool{}
	for _, m := range groups[group].Members {
		alive[m.Process] = true
	}
	return alive, nil
}

// FenceMembers appends a fence for members that may not know of a version. A fenced member
// exits when it reads the fence, and processors reject a fenced edge's transactions once they have
// read it.
func FenceMembers(
	ctx context.Context, log kafka.Config, names topology.Names, version uint64, author string, members []*rkcyv1.Member,
) error {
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

// Kafka record keys in the platform topic, one for each type of record. Published versions use platformKey.
const (
	keyMember    = "member"
	keyAck       = "acknowledgement"
	keyFence     = "fence"
	keyOperation = "operation"
	keySnapshot  = "snapshot"
)

package kafka

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// errNotMember means that the member's partitions may have been assigned to other members.
var errNotMember = errors.New("this member was removed from its group; its partitions may belong to others")

// isMember returns an error if the member has been removed from the group since it received its
// partitions.
//
// A member whose session expires is removed immediately, but its revocation callback runs only in
// the next Poll. Brokers reject commits with the old member id. However, once the library has
// cleared that id it commits without one, and brokers accept such a commit if the group is empty.
func (g *Group) isMember() error {
	at := g.membership.Load()
	if at == nil {
		return errNotMember
	}
	now, err := g.c.GetConsumerGroupMetadata()
	if err != nil {
		return err
	}
	if !g.isSame(at, now) {
		return errNotMember
	}
	return nil
}

// MemberID returns the ID under which the member received its current assignment, as in GroupMember.ID. It returns ""
// before the first assignment, and from the revocation of all partitions until the next assignment.
func (g *Group) MemberID() string {
	at := g.membership.Load()
	if at == nil {
		return ""
	}
	return memberID(at)
}

// memberID returns the member ID in m, or "" if the consumer has none.
func memberID(m *kafka.ConsumerGroupMetadata) string {
	_, ids, _ := parseMetadata(m)
	_, rest, _ := strings.Cut(ids, "\x00")
	id, _, _ := strings.Cut(rest, "\x00")
	return id
}

// removeFormerSelf removes the member's previous ID from the group, once it has been given a new one. The library abandons
// its ID after a session timeout without a coordinator. But a new coordinator starts every session afresh, so the
// rebalance would wait for that ID for another whole session.
func (g *Group) removeFormerSelf(now *kafka.ConsumerGroupMetadata) {
	former, id := g.lastID, memberID(now)
	if id == "" || id == former {
		return
	}
	g.lastID = id
	if former == "" {
		return
	}
	g.endRemoval()
	ctx, cancel := context.WithTimeout(context.Background(), max(g.group.SessionTimeout, g.cfg.MinSession))
	g.stopRemoval = cancel
	group := g.group.Group
	g.removals.Go(func() {
		if err := RemoveMember(ctx, g.cfg, group, former); err != nil && ctx.Err() == nil {
			g.cfg.Logger.Info("cannot remove this member's former ID; its session must expire instead", "group", group, "error", err)
		}
	})
}

// endRemoval cancels the request of removeFormerSelf, if there is one, and waits for it.
func (g *Group) endRemoval() {
	if g.stopRemoval != nil {
		g.stopRemoval()
	}
	g.removals.Wait()
}

// isSame reports whether two snapshots of the group metadata describe the same membership. With
// cooperative rebalancing, a member keeps partitions across generations, so only the member id is
// compared. That suffices, because the id changes before the member can lose a partition without a
// callback.
func (g *Group) isSame(at, now *kafka.ConsumerGroupMetadata) bool {
	if !g.group.Cooperative {
		return reflect.DeepEqual(at, now) // the type has no exported fields or methods
	}
	was, is := memberName(at), memberName(now)
	return was != "" && was == is
}

// memberName returns the group and member ids in m, each ending with NUL, or "" if the consumer is not a member.
func memberName(m *kafka.ConsumerGroupMetadata) string {
	generation, ids, ok := parseMetadata(m)
	if !ok || generation < 0 {
		return ""
	}
	return ids
}

// protocolMismatch handles a join that was rejected because the other members use a different
// assignment strategy. They may be dead members whose sessions have not expired yet, so it returns
// an error only after two session timeouts.
func (g *Group) protocolMismatch() error {
	if g.mismatchSince.IsZero() {
		g.mismatchSince = time.Now()
	}
	if time.Since(g.mismatchSince) < 2*max(g.group.SessionTimeout, g.cfg.MinSession) {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition, "kafka: group %s: other members use a different rebalance protocol "+
		"(eager or cooperative); start all members with the same setting", g.group.Group)
}

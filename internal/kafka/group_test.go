package kafka_test

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	confluent "github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Some hosted brokers route or bill by client ID, so operators set their own.
func TestMemberNamesItsProcessDespiteCustomClientID(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	cfg := b.cfg
	cfg.Extra = map[string]string{"client.id": "custom"}
	group, m := kafkatest.Name(t, "g"), &member{}
	m.Group = must[*kafka.Group](t)(kafka.NewGroup(cfg, kafka.GroupConfig{Group: group, Topics: []string{b.topic}, Process: "p"}, m))
	defer func() { noError(t, m.Close()) }()
	for len(m.owned) == 0 && ctx.Err() == nil {
		must[[]logrecord.Record](t)(m.Poll(ctx, 1, 50*time.Millisecond))
	}
	members := must[map[string]kafka.GroupInfo](t)(b.admin.DescribeGroups(ctx, []string{group}))[group].Members
	if len(members) != 1 || members[0].ClientID != "custom" || members[0].Process != "p" {
		t.Errorf("the members are %+v", members)
	}
}

func TestGroupStartsPaused(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	want := numbered(5)
	for _, v := range want {
		b.write(ctx, t, b.record(0, v))
	}
	m := &member{}
	m.Group = must[*kafka.Group](t)(kafka.NewGroup(b.cfg, kafka.GroupConfig{Group: kafkatest.Name(t, "g"), Topics: []string{b.topic}}, m))
	defer func() { noError(t, m.Close()) }()
	poll := func() []logrecord.Record {
		return must[[]logrecord.Record](t)(m.Poll(ctx, 100, 50*time.Millisecond))
	}
	for len(m.owned) == 0 {
		if got := poll(); len(got) > 0 {
			t.Fatalf("%d records before the partition was assigned", len(got))
		}
	}
	for range 10 { // paused until Start
		if got := poll(); len(got) > 0 {
			t.Fatalf("%d records before Start", len(got))
		}
	}
	take := func(n int) (values []string) {
		for len(values) < n {
			noError(t, ctx.Err())
			for _, r := range poll() {
				values = append(values, string(r.Value))
			}
		}
		return values
	}
	noError(t, m.Start(b.tp(0), 2))
	if got := take(3); !slices.Equal(got, want[2:]) {
		t.Errorf("from offset 2: %q", got)
	}
	noError(t, m.Start(b.tp(0), 0)) // seek backward
	if got := take(5); !slices.Equal(got, want) {
		t.Errorf("from offset 0: %q", got)
	}
	noError(t, m.Pause(b.tp(0)))
	b.write(ctx, t, b.record(0, "paused"))
	for range 10 {
		if got := poll(); len(got) > 0 {
			t.Fatalf("%d records while paused", len(got))
		}
	}
	noError(t, m.Resume(b.tp(0)))
	if got := take(1); got[0] != "paused" {
		t.Errorf("after Resume: %q", got)
	}
}

// The library may fetch from a partition before it is paused. For a foreign topic, that fetch must be within the log.
func TestForeignGroupIsAssignedWithinLog(t *testing.T) {
	t.Parallel()
	b, ctx := newFixture(t, 2), within(t, time.Minute)
	for _, v := range numbered(5) {
		b.write(ctx, t, b.record(0, v))
	}
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(b.cfg))
	defer admin.Close()
	want := map[logrecord.TopicPartition]int64{b.tp(0): 3}
	noError(t, admin.DeleteRecordsBefore(ctx, want))
	m := &member{}
	m.Group = must[*kafka.Group](t)(kafka.NewGroup(b.cfg,
		kafka.GroupConfig{Group: kafkatest.Name(t, "g"), Topics: []string{b.topic}, Foreign: true}, m))
	defer func() { noError(t, m.Close()) }()
	for len(m.owns()) == 0 {
		noError(t, ctx.Err())
		must[[]logrecord.Record](t)(m.Poll(ctx, 100, 50*time.Millisecond))
	}
	for _, tp := range must[[]confluent.TopicPartition](t)(m.Assignment()) {
		if first := want[b.tp(tp.Partition)]; int64(tp.Offset) != first {
			t.Errorf("partition %d was assigned at offset %v, want %d", tp.Partition, tp.Offset, first)
		}
	}
	noError(t, m.Start(b.tp(0), 4))
	var got []logrecord.Record
	for len(got) == 0 {
		noError(t, ctx.Err())
		got = must[[]logrecord.Record](t)(m.Poll(ctx, 100, 50*time.Millisecond))
	}
	if got[0].Offset != 4 {
		t.Errorf("the first record has offset %d, want 4", got[0].Offset)
	}
}

// withBothProtocols runs a test with eager and with cooperative rebalancing.
func withBothProtocols(t *testing.T, test func(t *testing.T, cooperative bool)) {
	for name, cooperative := range map[string]bool{"eager": false, "cooperative": true} {
		t.Run(name, func(t *testing.T) { test(t, cooperative) })
	}
}

// A partition that is in use moves between members as usual, and they never see the others.
func TestGroupIgnoresAddedPartitions(t *testing.T) {
	withBothProtocols(t, func(t *testing.T, cooperative bool) {
		t.Parallel()
		b := newFixture(t, 6)
		ctx := within(t, 2*time.Minute)
		cfg := kafka.GroupConfig{
			Group: kafkatest.Name(t, "g"), Topics: []string{b.topic}, Partitions: map[string]int32{b.topic: 4},
			Cooperative: cooperative,
		}
		var members []*member
		join := func() {
			m := &member{}
			m.Group = must[*kafka.Group](t)(kafka.NewGroup(b.cfg, cfg, m))
			t.Cleanup(func() { noError(t, m.Close()) })
			members = append(members, m)
		}
		settle := func() {
			for {
				noError(t, ctx.Err())
				var all []int32
				for _, m := range members {
					must[[]logrecord.Record](t)(m.Poll(ctx, 1, 20*time.Millisecond))
					for _, tp := range m.owns() {
						all = append(all, tp.Partition)
					}
				}
				slices.Sort(all)
				if len(all) > 0 && all[len(all)-1] >= 4 {
					t.Fatalf("the members own the partitions %v", all)
				}
				if slices.Equal(all, []int32{0, 1, 2, 3}) && len(members[len(members)-1].owns()) > 0 {
					return
				}
			}
		}
		join()
		settle()
		join()
		settle()
		noError(t, members[0].Close())
		members = members[1:]
		settle()
	})
}

func TestGroupTakeover(t *testing.T) { withBothProtocols(t, groupTakeover) }

func groupTakeover(t *testing.T, cooperative bool) {
	const partitions, perPartition = 4, 50
	b := newFixture(t, partitions)
	b.cooperative = cooperative
	ctx := within(t, 2*time.Minute)
	group := kafkatest.Name(t, "g")
	first := b.join(t, group, false)
	testkit.Until(t, "the first owns all", func() bool { return len(first.owns()) == partitions })
	second := b.join(t, group, false)
	testkit.Until(t, "they share", func() bool { return len(first.owns()) == 2 && len(second.owns()) == 2 })
	want := numbered(perPartition)
	for _, v := range want {
		var batch []logrecord.Record
		for p := range int32(partitions) {
			batch = append(batch, b.record(p, v))
		}
		b.write(ctx, t, batch...)
	}
	testkit.Until(t, "all is read", func() bool { return len(first.got())+len(second.got()) >= partitions*perPartition })
	// Nothing was committed, so the second member reads its new partitions from the beginning.
	again := partitions
	if cooperative {
		again -= len(second.owns())
	}
	before := len(second.got())
	first.stop()
	noError(t, first.Close())
	testkit.Until(t, "the second owns all", func() bool { return len(second.owns()) == partitions })
	testkit.Until(t, "all is read again", func() bool { return len(second.got())-before >= again*perPartition })
	last := map[int32]string{}
	for _, r := range second.got()[before:] {
		if prev := last[r.Partition]; string(r.Value) <= prev && prev != want[perPartition-1] {
			t.Fatalf("partition %d: %q after %q", r.Partition, r.Value, prev)
		}
		last[r.Partition] = string(r.Value)
	}
}

// A member can be closed before it has polled its assignment.
func TestCloseWithPendingAssignment(t *testing.T) {
	t.Parallel()
	withBothProtocols(t, func(t *testing.T, cooperative bool) {
		b := newFixture(t, 2)
		b.cooperative = cooperative
		// Use a long session timeout. The second member is never polled, so it takes part in only
		// one rebalance, and the first member must not miss that rebalance because its session
		// expired on a busy machine.
		b.cfg.Extra = map[string]string{"session.timeout.ms": "30000"}
		group := kafkatest.Name(t, "g")
		first := b.join(t, group, true)
		testkit.Until(t, "the first owns all", func() bool { return len(first.owns()) == 2 })
		second := must[*kafka.Group](t)(kafka.NewGroup(b.cfg, kafka.GroupConfig{
			Group: group, Topics: []string{b.topic}, SessionTimeout: 2 * time.Second, Cooperative: cooperative,
		}, &member{}))
		testkit.Until(t, "they share", func() bool { return len(first.owns()) == 1 })
		noError(t, second.Close())
		testkit.Until(t, "the first owns all again", func() bool { return len(first.owns()) == 2 })
	})
}

// A member that does not rejoin delays a rebalance until the rebalance timeout. Another member that
// is waiting for the rebalance must either get a response or be disconnected, so that it joins
// again.
func TestMemberOutwaitsTheRebalanceTimeout(t *testing.T) {
	t.Parallel()
	if os.Getenv(kafkatest.EnvKafka) != "" {
		t.Skip("only the embedded broker has a short rebalance timeout")
	}
	for name, evict := range map[string]bool{"stays": false, "evicted": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if evict && testing.Short() {
				t.Skip("takes more than 10 s")
			}
			b := newFixture(t, 3)
			ctx := within(t, 2*time.Minute)
			group := kafkatest.Name(t, "g")
			b.cfg.ClientID = "waiting"
			waiting := b.join(t, group, true)
			b.cfg.ClientID = "other"
			stuck := b.join(t, group, true)
			testkit.Until(t, "two share", func() bool { return len(waiting.owns())*len(stuck.owns()) == 2 })
			stuck.stop() // it still sends heartbeats
			late := b.join(t, group, true)
			testkit.Until(t, "the rebalance begins", func() bool { return len(waiting.owns()) == 0 || len(late.owns()) > 0 })
			if evict {
				b.evict(ctx, t, group, "waiting")
			}
			last := b.join(t, group, true) // restarts the rebalance timeout
			testkit.Until(t, "the others share", func() bool { return len(waiting.owns())*len(late.owns())*len(last.owns()) == 1 })
		})
	}
}

// evict removes the members with a client id from a group.
func (b *fixture) evict(ctx context.Context, t *testing.T, group, clientID string) {
	t.Helper()
	client := must[*kgo.Client](t)(kgo.NewClient(kgo.SeedBrokers(b.cfg.Bootstrap)))
	defer client.Close()
	describe, leave := kmsg.DescribeGroupsRequest{Groups: []string{group}}, kmsg.LeaveGroupRequest{Group: group}
	for _, m := range must[*kmsg.DescribeGroupsResponse](t)(describe.RequestWith(ctx, client)).Groups[0].Members {
		if m.ClientID == clientID {
			leave.Members = append(leave.Members, kmsg.LeaveGroupRequestMember{MemberID: m.MemberID})
		}
	}
	must[*kmsg.LeaveGroupResponse](t)(leave.RequestWith(ctx, client))
}

// A member whose revocation takes longer than the session timeout delays the rebalance. The members
// that wait for it must not be evicted.
func TestRebalanceWaitsForSlowRevocation(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 3)
	group := kafkatest.Name(t, "g")
	members := []*member{b.join(t, group, true), b.join(t, group, true)}
	testkit.Until(t, "two share", func() bool { return len(members[0].owns())*len(members[1].owns()) == 2 })
	members[0].mu.Lock()
	members[0].busy = 4 * time.Second
	members[0].mu.Unlock()
	members = append(members, b.join(t, group, true))
	testkit.Until(t, "three share", func() bool {
		return !slices.ContainsFunc(members, func(m *member) bool { return len(m.owns()) != 1 })
	})
}

// A member that is killed while it joins does not keep any partitions.
func TestMemberKilledWhileJoiningIsRemoved(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 2)
	ctx := within(t, 2*time.Minute)
	group := kafkatest.Name(t, "g")
	first := b.join(t, group, true)
	testkit.Until(t, "the first owns all", func() bool { return len(first.owns()) == 2 })
	first.mu.Lock()
	first.busy = 3 * time.Second // makes the joining member wait
	first.mu.Unlock()

	client := must[*kgo.Client](t)(kgo.NewClient(kgo.SeedBrokers(b.cfg.Bootstrap)))
	defer client.Close()
	subscription := kmsg.NewConsumerMemberMetadata()
	subscription.Topics = []string{b.topic}
	protocol := kmsg.NewJoinGroupRequestProtocol()
	protocol.Name, protocol.Metadata = "roundrobin", subscription.AppendTo(nil)
	join := kmsg.NewPtrJoinGroupRequest()
	join.Group, join.ProtocolType, join.Protocols = group, "consumer", []kmsg.JoinGroupRequestProtocol{protocol}
	join.SessionTimeoutMillis, join.RebalanceTimeoutMillis = 2000, 60_000
	join.MemberID = must[*kmsg.JoinGroupResponse](t)(join.RequestWith(ctx, client)).MemberID
	go func() { _, _ = join.RequestWith(ctx, client) }()
	time.Sleep(time.Second)
	client.Close()

	testkit.Until(t, "the first lost all", func() bool { return first.lostOnce(b.tp(0)) })
	testkit.Until(t, "the first owns all again", func() bool { return len(first.owns()) == 2 })
}

// With cooperative rebalancing, the partitions that a member keeps are never revoked, and it can
// still commit their offsets.
func TestCooperativeMemberKeepsPartitions(t *testing.T) {
	t.Parallel()
	const partitions = 4
	b := newFixture(t, partitions)
	b.cooperative = true
	ctx := within(t, 2*time.Minute)
	group := kafkatest.Name(t, "g")
	first := b.join(t, group, true)
	testkit.Until(t, "the first owns all", func() bool { return len(first.owns()) == partitions })
	commit := func(tp logrecord.TopicPartition, offset int64) {
		t.Helper()
		noError(t, first.CommitOffsets(map[logrecord.TopicPartition]int64{tp: offset}))
	}
	commit(b.tp(0), 1)
	second := b.join(t, group, true)
	testkit.Until(t, "they share", func() bool { return len(first.owns()) == 2 && len(second.owns()) == 2 })
	kept := first.owns()
	commit(kept[0], 2)
	second.stop()
	noError(t, second.Close())
	testkit.Until(t, "the first owns all again", func() bool { return len(first.owns()) == partitions })
	commit(kept[1], 3)
	for _, tp := range kept {
		if first.lostOnce(tp) {
			t.Errorf("partition %d was revoked although the member kept it", tp.Partition)
		}
	}
	if got := must[map[logrecord.TopicPartition]kafka.Position](t)(first.Committed(ctx, kept)); got[kept[0]].Offset != 2 ||
		got[kept[1]].Offset != 3 {
		t.Errorf("committed %v", got)
	}
}

// A member that is not the group's leader changes its topic, and nothing else causes a rebalance.
func TestFollowerRejoinsWithItsNewTopic(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 2)
	next := newFixtureOn(t, b.cfg, 1)
	b.cooperative = true
	ctx := within(t, time.Minute)
	group := kafkatest.Name(t, "g")
	leader := b.join(t, group, true)
	testkit.Until(t, "the leader owns all", func() bool { return len(leader.owns()) == 2 })
	follower := b.join(t, group, true)
	testkit.Until(t, "they share", func() bool { return len(follower.owns()) == 1 })
	follower.stop()
	noError(t, follower.Subscribe([]string{next.topic}))
	testkit.Until(t, "the follower has moved", func() bool {
		must[[]logrecord.Record](t)(follower.Poll(ctx, 1, 0))
		return slices.Equal(follower.owns(), []logrecord.TopicPartition{next.tp(0)}) && len(leader.owns()) == 2
	})
	if follower.lost {
		t.Error("the follower has lost its partition, instead of handing it over")
	}
}

func TestMismatchedRebalanceProtocolIsReported(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	ctx := within(t, time.Minute)
	group := kafkatest.Name(t, "g")
	first := b.join(t, group, true)
	testkit.Until(t, "the first owns the partition", func() bool { return len(first.owns()) == 1 })
	other := must[*kafka.Group](t)(kafka.NewGroup(b.cfg, kafka.GroupConfig{
		Group: group, Topics: []string{b.topic}, SessionTimeout: time.Second, Cooperative: true,
	}, &member{}))
	defer func() { noError(t, other.Close()) }()
	for {
		_, err := other.Poll(ctx, 1, 50*time.Millisecond)
		if e, ok := errors.AsType[*txn.Error](err); ok && e.Code == errcode.FailedPrecondition && strings.Contains(e.Message, group) {
			break
		}
		noError(t, err)
		noError(t, ctx.Err())
	}
	if len(first.owns()) != 1 {
		t.Error("the first lost its partition")
	}
}

// The metadata of a position is visible to both the member and an Admin.
func TestPositions(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 3)
	ctx := within(t, time.Minute)
	group := kafkatest.Name(t, "g")
	m := b.join(t, group, true)
	testkit.Until(t, "assigned", func() bool { return len(m.owns()) == 3 })
	noError(t, m.Commit(nil))
	noError(t, m.Commit(map[logrecord.TopicPartition]kafka.Position{
		b.tp(0): {Offset: 3, Metadata: "first"}, b.tp(1): {Offset: 4, Metadata: strings.Repeat("é", 1000)},
	}))
	noError(t, m.CommitOffsets(map[logrecord.TopicPartition]int64{b.tp(1): 5}))
	noError(t, m.Commit(map[logrecord.TopicPartition]kafka.Position{b.tp(0): {Offset: 3, Metadata: "second"}}))
	tps := []logrecord.TopicPartition{b.tp(0), b.tp(1), b.tp(2)}
	want := map[logrecord.TopicPartition]kafka.Position{
		b.tp(0): {Offset: 3, Metadata: "second"}, b.tp(1): {Offset: 5}, b.tp(2): {Offset: -1},
	}
	if got := must[map[logrecord.TopicPartition]kafka.Position](t)(m.Committed(ctx, tps)); !maps.Equal(got, want) {
		t.Errorf("the member sees %v, want %v", got, want)
	}
	if got := must[map[logrecord.TopicPartition]kafka.Position](t)(b.admin.GroupPositions(ctx, group, tps)); !maps.Equal(got, want) {
		t.Errorf("others see %v, want %v", got, want)
	}
	if got := must[map[logrecord.TopicPartition]int64](t)(b.admin.GroupOffsets(ctx, kafkatest.Name(t, "none"),
		tps[:1])); got[b.tp(0)] != -1 {
		t.Errorf("offset %v of a group that does not exist", got)
	}
}

// A replaced member cannot commit, even if it has not noticed that it was replaced.
func TestCommitByFormerOwnerIsRejected(t *testing.T) {
	t.Parallel()
	withBothProtocols(t, commitByFormerOwnerIsRejected)
}

func commitByFormerOwnerIsRejected(t *testing.T, cooperative bool) {
	b := newFixture(t, 1)
	b.cooperative = cooperative
	ctx := within(t, time.Minute)
	group := kafkatest.Name(t, "group")
	// Exceeding the poll interval removes a member from the group, just as missed heartbeats do.
	short := *b
	short.cfg.Extra = map[string]string{"max.poll.interval.ms": "2000"}
	first := short.join(t, group, true)
	testkit.Until(t, "the first member owns the partition", func() bool { return len(first.owns()) == 1 })
	at := func(offset int64, metadata string) map[logrecord.TopicPartition]kafka.Position {
		return map[logrecord.TopicPartition]kafka.Position{b.tp(0): {Offset: offset, Metadata: metadata}}
	}
	noError(t, first.Commit(at(5, "first")))
	first.stop() // stops polling, so it does not learn that it lost the partition
	second := b.join(t, group, true)
	testkit.Until(t, "the second member owns the partition", func() bool { return len(second.owns()) == 1 })
	if err := first.Commit(at(6, "zombie")); err == nil {
		t.Error("a member that lost its partition has changed its position")
	}
	if got := must[map[logrecord.TopicPartition]kafka.Position](t)(second.Committed(ctx,
		[]logrecord.TopicPartition{b.tp(0)})); !maps.Equal(got, at(5, "first")) {
		t.Errorf("committed %v, want the owner's position", got)
	}
	noError(t, second.Commit(at(7, "second")))
	// The commit must also fail when the group is empty.
	second.stop()
	noError(t, second.Close())
	if err := first.Commit(at(8, "zombie")); err == nil {
		t.Error("a member that lost its partition has changed its position once the group was empty")
	}
	if got := must[map[logrecord.TopicPartition]kafka.Position](t)(b.admin.GroupPositions(ctx, group,
		[]logrecord.TopicPartition{b.tp(0)})); !maps.Equal(got, at(7, "second")) {
		t.Errorf("committed %v, want the last owner's position", got)
	}
}

// A commit times out while the brokers are unreachable, succeeds once they are back, and fails
// after Close.
func TestCommitWithoutBrokers(t *testing.T) {
	t.Parallel()
	links := devbroker.NewLinks()
	broker := must[*devbroker.Embedded](t)(devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{Links: links}))
	defer broker.Close()
	b := &fixture{cfg: kafka.Config{Bootstrap: broker.Bootstrap(), Extra: map[string]string{"socket.timeout.ms": "1000"}}, topic: "t"}
	ctx := within(t, time.Minute)
	admin := must[*kafka.Admin](t)(kafka.NewAdmin(b.cfg))
	must[[]string](t)(admin.EnsureTopics(ctx, []kafka.TopicSpec{{Name: b.topic, Partitions: 1, Replication: 1}}))
	admin.Close()
	m := b.join(t, "g", true)
	testkit.Until(t, "assigned", func() bool { return len(m.owns()) == 1 })
	commit := func(offset int64) error { return m.CommitOffsets(map[logrecord.TopicPartition]int64{b.tp(0): offset}) }
	noError(t, commit(1))
	links.Hold("")
	if err := commit(2); err == nil {
		t.Error("committed without brokers")
	}
	links.Release("")
	testkit.Until(t, "a commit", func() bool { return commit(3) == nil })
	m.stop()
	noError(t, m.Close())
	if err := commit(4); err == nil {
		t.Error("committed after Close")
	}
	if _, err := m.Committed(ctx, []logrecord.TopicPartition{b.tp(0)}); err == nil || ctx.Err() != nil {
		t.Errorf("Committed after Close: %v", err)
	}
}

func TestAdmin(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 3)
	ctx := within(t, time.Minute)
	if n := must[map[string]int](t)(b.admin.Topics(ctx))[b.topic]; n != 3 {
		t.Errorf("%d partitions", n)
	}
	if n := must[int](t)(b.admin.Brokers(ctx)); n < 1 {
		t.Errorf("%d brokers", n)
	}
	fresh := kafkatest.Name(t, "fresh")
	specs := []kafka.TopicSpec{{Name: b.topic, Partitions: 9, Replication: 1}, {Name: fresh, Partitions: 1, Replication: 1}}
	if created := must[[]string](t)(b.admin.EnsureTopics(ctx, specs)); !slices.Equal(created, []string{fresh}) {
		t.Errorf("created %q", created)
	}
	if _, err := b.admin.EnsureTopics(ctx, []kafka.TopicSpec{{Name: kafkatest.Name(t, "x"), Partitions: 1, Replication: 99}}); err == nil {
		t.Error("a topic with more replicas than brokers was created")
	}
	b.write(ctx, t, b.record(0, "v"))
	if end := must[map[logrecord.TopicPartition]int64](t)(b.admin.EndOffsets(ctx,
		[]logrecord.TopicPartition{b.tp(0), b.tp(1)})); end[b.tp(0)] != 1 || end[b.tp(1)] != 0 {
		t.Errorf("ends %v", end)
	}
}

func TestSendAndItsErrors(t *testing.T) {
	t.Parallel()
	b := newFixture(t, 1)
	b.cfg.MaxMessageBytes = 100_000
	p := must[*kafka.Producer](t)(kafka.NewProducer(b.cfg))
	ctx := within(t, time.Minute)
	noError(t, p.Send(ctx, b.topic, 0, []byte("k"), []byte("sent")))
	err := p.Send(ctx, b.topic, 0, nil, []byte(strings.Repeat("x", 200_000)))
	if e, ok := errors.AsType[*txn.Error](err); !ok || e.Code != errcode.InvalidArgument || e.Details[errdetail.Outcome] != "" {
		t.Errorf("too large: %v", err)
	}
	err = p.Send(ctx, b.topic, 5, nil, []byte("x"))
	if e, ok := errors.AsType[*txn.Error](err); !ok || e.Code != errcode.Unavailable || e.Details[errdetail.Outcome] != "" {
		t.Errorf("no such partition: %v", err)
	}
	p.Close()
	p.Close()
	err = p.Send(ctx, b.topic, 0, nil, []byte("x"))
	if e, ok := errors.AsType[*txn.Error](err); !ok || e.Code != errcode.Unavailable || e.Details[errdetail.Outcome] != "" {
		t.Errorf("closed: %v", err)
	}
	b.wantValues(ctx, t, "sent")
}

func TestSendError(t *testing.T) {
	t.Parallel()
	for code, want := range map[confluent.ErrorCode]struct {
		code    errcode.Code
		unknown bool
	}{
		confluent.ErrMsgSizeTooLarge:              {errcode.InvalidArgument, false},
		confluent.ErrInvalidMsgSize:               {errcode.InvalidArgument, false},
		confluent.ErrUnknownTopicOrPart:           {errcode.Unavailable, false},
		confluent.ErrUnknownPartition:             {errcode.Unavailable, false},
		confluent.ErrQueueFull:                    {errcode.ResourceExhausted, false},
		confluent.ErrMsgTimedOut:                  {errcode.Unavailable, true},
		confluent.ErrPurgeInflight:                {errcode.Unavailable, true},
		confluent.ErrNotEnoughReplicasAfterAppend: {errcode.Unavailable, true},
	} {
		e, ok := errors.AsType[*txn.Error](kafka.SendError(t.Context(), "t", confluent.NewError(code, "", false)))
		if !ok || e.Code != want.code || (e.Details[errdetail.Outcome] == errdetail.OutcomeUnknown) != want.unknown {
			t.Errorf("%v: %v", code, e)
		}
	}
}

func TestPartitionFor(t *testing.T) {
	t.Parallel()
	// Values of org.apache.kafka.common.utils.Utils.murmur2.
	for key, want := range map[string]int32{
		"21": -973932308, "foobar": -790332482, "a-little-bit-long-string": -985981536,
		"a-little-bit-longer-string": -1486304829, "lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8": -58897971, "abc": 479470107,
	} {
		for _, n := range []int32{1, 2, 3, 7, 16, 1000} {
			if got := logrecord.PartitionFor([]byte(key), n); got != (want&0x7fffffff)%n {
				t.Errorf("%q of %d: %d, want %d", key, n, got, (want&0x7fffffff)%n)
			}
		}
	}
}

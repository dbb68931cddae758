package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

const (
	// heartbeatInterval is the time between heartbeats. A standby learns from a heartbeat that the active
	// processor has left, so the interval adds to every failover.
	heartbeatInterval = 100 * time.Millisecond
	// soleOwnerWait is the time between the polls, and so between the heartbeats, of a processor that has all
	// partitions. No rebalance can give it more, so no failover waits for it.
	soleOwnerWait = 250 * time.Millisecond
	// describeTimeout bounds one request for the members of the group.
	describeTimeout = 2 * time.Second
	// livenessInterval is the time between checks that the workers respond.
	livenessInterval = time.Minute
	// retiredInterval is the time between checks for deleted topics of retired generations.
	retiredInterval = 10 * time.Second
)

// assigner is the processor's membership in the consumer group. The group assigns slots, and the
// assigner divides their partitions among the workers. See docs/design/partitions.md#slots.
type assigner struct {
	p       *Processor
	workers []*worker
	group   *kafka.Group
	admin   *kafka.Admin

	// settled is true if the group has made an assignment, and the workers have received all of it.
	settled atomic.Bool
	// conflict is the reason why the new slots cannot be used yet, or nil.
	conflict atomic.Pointer[Stall]
	// existing holds the latest list of the brokers' topics. It is used only if there are retired topics.
	existing atomic.Pointer[map[string]int]
	// rejoined is the result of Processor.Rejoined, or nil.
	rejoined atomic.Pointer[time.Time]

	// The remaining fields belong to the goroutine that polls the group.

	// memberID is the latest ID under which the processor had an assignment.
	memberID string
	// topics is the current subscription.
	topics []string
	// joined is set by the group's first assignment.
	joined bool
	// complete is set once the group has been seen with an owner for every partition. The first assignment of a
	// new member lacks the slots that others must release first, so the member is not ready until then.
	complete bool
	// slots maps each assigned slot to whether it may be used; see verify.
	slots map[logrecord.TopicPartition]bool
	// listed is the value of existing that the last distribution used.
	listed *map[string]int
	// placement maps each partition number to the index of the worker that owns it in all Concerns.
	placement map[int32]int
}

// open connects to Kafka and starts to join the group.
func (a *assigner) open() (err error) {
	cfg := &a.p.cfg
	a.admin, err = kafka.SharedAdmin(cfg.Stream)
	if err != nil {
		return err
	}
	a.topics, a.slots = a.subscription(), map[logrecord.TopicPartition]bool{}
	a.group, err = kafka.NewGroup(cfg.Stream, kafka.GroupConfig{
		Group: cfg.Group, Topics: a.topics, Process: cfg.Process, Cooperative: true,
		SessionTimeout: cfg.SessionTimeout, HeartbeatInterval: heartbeatInterval,
	}, a)
	if err != nil {
		a.admin.Close()
	}
	return err
}

// subscription returns the topics whose partitions are the slots.
func (a *assigner) subscription() []string {
	if topic := a.p.cfg.SlotTopic(); topic != "" {
		return []string{topic}
	}
	// Without a slot topic, each process partition is a slot, and the group assigns a topic only to its subscribers.
	topics := slices.Sorted(maps.Keys(a.p.served))
	for _, s := range a.p.cfg.Concerns {
		if s.Placeholder != nil && a.p.cfg.Defined(s.Definition.Name) { // leave it to that processor
			topics = slices.DeleteFunc(topics, func(topic string) bool { return a.p.served[topic].Model == s.Placeholder })
		}
	}
	return topics
}

// run follows the group's assignments until ctx ends or the group fails.
func (a *assigner) run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if a.hasRetired() {
		wg.Go(func() { a.listTopics(ctx) })
	}
	for checked := time.Now(); ctx.Err() == nil; {
		if time.Since(checked) >= livenessInterval {
			// If a worker hangs, so does this call. The client library then leaves the group, because it is
			// no longer polled, and a standby takes over.
			a.onWorkers(func(int, *worker) func() { return func() {} })
			checked = time.Now()
		}
		if topics := a.subscription(); !slices.Equal(topics, a.topics) {
			a.p.cfg.Logger.Info("the slots have changed", "topics", topics)
			if err := a.group.Subscribe(topics); err != nil {
				return err
			}
			a.topics = topics
		}
		if _, err := a.group.Poll(ctx, 1, a.pollWait()); err != nil {
			return err
		}
		if id := a.group.MemberID(); id != "" && id != a.memberID {
			if a.memberID != "" {
				a.rejoined.Store(new(time.Now()))
			}
			a.memberID = id
		}
		if a.joined && !a.complete {
			a.complete = a.allOwned(ctx)
		}
		// No rebalance announces that a conflict has ended, or that a retired topic was deleted, so the loop has to look.
		topicsChanged := a.listed != a.existing.Load()
		if a.joined && (!a.settled.Load() || topicsChanged) {
			a.settle()
		}
	}
	return nil
}

// Rejoined returns when the processor last returned to its group after it had been removed, or the zero time.
func (p *Processor) Rejoined() time.Time {
	if at := p.assigner.rejoined.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// pollWait returns the timeout for a poll of the group.
func (a *assigner) pollWait() time.Duration {
	ownsAll := a.settled.Load() && a.p.cfg.SlotTopic() != "" && a.covers(slices.Collect(maps.Keys(a.slots)))
	if ownsAll { // a short session still needs several heartbeats
		return min(soleOwnerWait, max(a.p.cfg.SessionTimeout/12, heartbeatInterval/2))
	}
	return heartbeatInterval / 2
}

// covers reports whether slots contain every current partition of the processor's Concerns.
func (a *assigner) covers(slots []logrecord.TopicPartition) bool {
	return !slices.ContainsFunc(a.p.cfg.Concerns, func(c Served) bool {
		return len(topology.SlotPartitions(slots, c.Topics.Process, c.Partitions)) < int(c.Partitions)
	})
}

// allOwned reports whether every current partition of the processor's Concerns is in a slot of some member, and
// the processor has received its own slots. The brokers can describe an assignment before they have delivered it.
func (a *assigner) allOwned(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	groups, err := a.admin.DescribeGroups(ctx, []string{a.p.cfg.Group})
	var slots []logrecord.TopicPartition
	id, received := a.group.MemberID(), false
	for _, m := range groups[a.p.cfg.Group].Members {
		slots = append(slots, m.Partitions...)
		if m.ID == id {
			received = len(without(m.Partitions, slices.Collect(maps.Keys(a.slots)))) == 0
		}
	}
	return err == nil && received && a.covers(slots)
}

// close leaves the group. It first waits until the workers, which must be stopping, have released
// their partitions.
func (a *assigner) close() error {
	// Leaving earlier would let a standby take over while the workers still commit, and fence them.
	for _, w := range a.workers {
		<-w.released
	}
	defer a.admin.Close()
	return a.group.Close()
}

// Assigned implements kafka.Listener. It is called after every rebalance, even without new slots.
func (a *assigner) Assigned(slots []logrecord.TopicPartition) {
	for _, slot := range slots {
		a.slots[slot] = false // not usable until verify has ruled out an overlap
	}
	if len(slots) > 0 { // a rebalance that brings nothing new must not make the processor unready
		a.settled.Store(false)
	}
	a.joined = true
	a.settle()
}

// Revoked implements kafka.Listener.
func (a *assigner) Revoked(slots []logrecord.TopicPartition, lost bool) {
	for _, slot := range slots {
		delete(a.slots, slot)
	}
	a.revoke(a.shares(a.partitions()), lost)
}

// settle verifies any new slots, and distributes the partitions of all usable slots.
func (a *assigner) settle() {
	a.listed = a.existing.Load()
	// Until the brokers have listed their topics, a worker could be given a retired one that was deleted, and its
	// restore would fail.
	if a.listed == nil && a.hasRetired() {
		return
	}
	verified := a.verify()
	tps := a.partitions()
	a.placement = place(a.placement, tps, len(a.workers))
	shares := a.shares(tps)
	// A partition that moves between two workers must be released by one before the other takes it over.
	a.revoke(shares, false)
	a.onWorkers(func(i int, w *worker) func() {
		added := without(shares[i], w.member.ownedPartitions())
		if len(added) == 0 && w.status.joined.Load() { // the first assignment is passed on even if it is empty
			return nil
		}
		return func() { w.onAssigned(added) }
	})
	a.settled.Store(verified && a.complete)
}

// verify marks the new slots as usable if no member holds a slot that overlaps them, and reports
// whether all slots are usable. The group assigns each slot to one member, but knows nothing of
// overlaps between the slots of different topics. Of two members with such slots, at least the one
// that received its slot last sees the other here.
func (a *assigner) verify() bool {
	var stall *Stall
	for slot, usable := range a.slots {
		if usable {
			continue
		}
		// The request has its own deadline, because rebalance callbacks have no context.
		ctx, cancel := context.WithTimeout(context.Background(), describeTimeout)
		err := CheckExclusive(ctx, a.admin, a.p.cfg.Group, slot.Topic)
		cancel()
		if err != nil {
			stall = a.conflictStall(err)
			break
		}
		for other := range a.slots { // a subscription has one slot topic, or only process topics
			a.slots[other] = true
		}
	}
	a.conflict.Store(stall)
	return stall == nil
}

// conflictStall describes a failed verification.
func (a *assigner) conflictStall(err error) *Stall {
	first := a.p.cfg.Concerns[0]
	s := &Stall{
		Concern: first.Definition.Name, Topic: first.Topics.Process, Partition: -1, Kind: health.SlotConflict, Since: time.Now(),
		Cause:  "the processor cannot take over its partitions: " + err.Error(),
		Remedy: "restart any processor that has not applied the published version; if the group keeps rebalancing, check the brokers",
	}
	if earlier := a.conflict.Load(); earlier != nil { // the grace period counts from the first failure
		s.Since = earlier.Since
	}
	return s
}

// CheckExclusive returns an error unless it is certain that no member of a group holds a slot that
// overlaps a slot of the given topic, which is a slot topic or a process topic.
func CheckExclusive(ctx context.Context, admin *kafka.Admin, group, topic string) error {
	groups, err := admin.DescribeGroups(ctx, []string{group})
	if err != nil {
		return err
	}
	if !groups[group].Stable() { // during a rebalance, the description may omit slots that members still hold
		return errors.New("the group is rebalancing")
	}
	for _, m := range groups[group].Members {
		for _, slot := range m.Partitions {
			if topology.SlotsOverlap(topic, slot.Topic) {
				return fmt.Errorf("%s still has its partitions through topic %s", m.ClientID, slot.Topic)
			}
		}
	}
	return nil
}

// partitions returns the existing process partitions of the usable slots, in a fixed order.
func (a *assigner) partitions() (tps []logrecord.TopicPartition) {
	var usable []logrecord.TopicPartition
	for slot, ok := range a.slots {
		if ok {
			usable = append(usable, slot)
		}
	}
	for topic, n := range a.p.partitionCounts() {
		if a.p.served[topic].Retired != nil && a.listed != nil {
			if _, exists := (*a.listed)[topic]; !exists { // maintenance has deleted it
				continue
			}
		}
		tps = append(tps, topology.SlotPartitions(usable, topic, n)...)
	}
	slices.SortFunc(tps, func(a, b logrecord.TopicPartition) int {
		return cmp.Or(cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Topic, b.Topic))
	})
	return tps
}

// shares divides partitions among the workers according to a.placement.
func (a *assigner) shares(tps []logrecord.TopicPartition) [][]logrecord.TopicPartition {
	shares := make([][]logrecord.TopicPartition, len(a.workers))
	for _, tp := range tps {
		i := a.placement[tp.Partition]
		shares[i] = append(shares[i], tp)
	}
	return shares
}

// revoke makes each worker release the partitions that are not in its share.
func (a *assigner) revoke(shares [][]logrecord.TopicPartition, lost bool) {
	a.onWorkers(func(i int, w *worker) func() {
		removed := without(w.member.ownedPartitions(), shares[i])
		if len(removed) == 0 {
			return nil
		}
		return func() { w.onRevoked(removed, lost) }
	})
}

// onWorkers runs the function that task returns for each worker on that worker's goroutine, and waits
// for all of them. It does not disturb a worker for which task returns nil.
func (a *assigner) onWorkers(task func(i int, w *worker) func()) {
	var wg sync.WaitGroup
	for i, w := range a.workers {
		if f := task(i, w); f != nil {
			wg.Go(func() { w.call(f) })
		}
	}
	wg.Wait()
}

func (a *assigner) hasRetired() bool { return len(a.p.served) > len(a.p.cfg.Concerns) }

// listTopics keeps a.existing current until ctx ends. Maintenance deletes the topics of a retired
// generation without publishing a version.
func (a *assigner) listTopics(ctx context.Context) {
	for {
		wait := retiredInterval
		if topics, err := a.admin.Topics(ctx); err == nil {
			a.existing.Store(&topics)
		} else {
			wait = heartbeatInterval // the first assignment waits for this list; see settle
		}
		if supervise.Sleep(ctx, wait) != nil {
			return
		}
	}
}

// place assigns the numbers of the given partitions to workers. The workers' counts differ by at most
// one, and as few numbers as possible move from their worker in the previous placement.
func place(previous map[int32]int, tps []logrecord.TopicPartition, workers int) map[int32]int {
	numbers, next := make([][]int32, workers), map[int32]int{}
	var added []int32
	for _, tp := range tps {
		if _, seen := next[tp.Partition]; seen { // the same number in another Concern, which goes to the same worker
			continue
		}
		i, kept := previous[tp.Partition]
		next[tp.Partition] = i
		if kept {
			numbers[i] = append(numbers[i], tp.Partition)
		} else {
			added = append(added, tp.Partition)
		}
	}
	// Give the worker with the fewest numbers a new one, or else one from the worker with the most, until they are even.
	for {
		fewest, most := 0, 0
		for i := range numbers {
			if len(numbers[i]) < len(numbers[fewest]) {
				fewest = i
			}
			if len(numbers[i]) > len(numbers[most]) {
				most = i
			}
		}
		from := &added
		if len(added) == 0 {
			if len(numbers[most])-len(numbers[fewest]) <= 1 {
				return next
			}
			from = &numbers[most]
		}
		n := (*from)[0]
		*from, numbers[fewest], next[n] = (*from)[1:], append(numbers[fewest], n), fewest
	}
}

// without returns the elements of all that are not in excluded.
func without(all, excluded []logrecord.TopicPartition) []logrecord.TopicPartition {
	set := map[logrecord.TopicPartition]bool{}
	for _, tp := range excluded {
		set[tp] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(tp logrecord.TopicPartition) bool { return set[tp] })
}

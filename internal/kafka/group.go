package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Listener learns which partitions a group member owns. Its methods are called
// on the goroutine that calls Poll or Close, from within that call.
type Listener interface {
	// Assigned gives partitions, paused; none if the group has more members than
	// partitions. Call Group.Start when one is ready to be read.
	Assigned(tps []record.TopicPartition)
	// Revoked takes partitions away. lost says that others may own them
	// already; it can be wrong either way, so let the brokers decide.
	Revoked(tps []record.TopicPartition, lost bool)
}

// GroupConfig configures a member of a consumer group.
type GroupConfig struct {
	Group  string
	Topics []string
	// SessionTimeout is how long a member may be silent before its partitions
	// go to others. Default 6 s.
	SessionTimeout time.Duration
	// InstanceID, where set, makes the member static: restarted within
	// SessionTimeout, it gets its partitions back at once.
	InstanceID string
	// Cooperative lets a member keep, and read, the partitions that stay with it while
	// members come and go (KIP-429). Without it all partitions are taken away and given
	// out again. Members that differ in this cannot be in one group.
	Cooperative bool
	// AwaitTransactions has Committed wait for the end of transactions that commit positions.
	AwaitTransactions bool
}

// Group is one member of a consumer group. One goroutine polls and closes it; Committed and
// Commit may be called concurrently.
type Group struct {
	cfg      Config
	c        *kafka.Consumer
	settings kafka.ConfigMap // of c
	group    GroupConfig
	listener Listener
	owned    []kafka.TopicPartition
	// revoked are partitions that went away, for the Poll that is under way.
	revoked []record.TopicPartition
	closing bool
	polled  []record.Record // what the last Poll returned; the next one reuses it
	// resumed: partitions were resumed, and the library may not have noticed.
	resumed atomic.Bool
	// refused is since when the group does not take this member, which assigns
	// otherwise than the others.
	refused time.Time
	// membership is what the group knew the member as when it got its
	// partitions; nil while it has none.
	membership atomic.Pointer[kafka.ConsumerGroupMetadata]

	// left says that the library's consumer is about to go, calls counts those that
	// are in it.
	mu    sync.Mutex
	left  bool
	calls int
}

// errLeft is of a member that was closed.
var errLeft = errors.New("this member has left its group")

// enter begins a call of the library, which must not meet the end of the consumer. exit ends it.
func (g *Group) enter() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.left {
		return errLeft
	}
	g.calls++
	return nil
}

func (g *Group) exit() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.calls--
}

// endCalls refuses new calls and waits for the others, but not for long: one that waits for
// brokers that are away ends with the consumer only.
func (g *Group) endCalls() {
	for end := time.Now().Add(time.Second); ; time.Sleep(time.Millisecond) {
		g.mu.Lock()
		g.left = true
		n := g.calls
		g.mu.Unlock()
		if n == 0 || time.Now().After(end) {
			return
		}
	}
}

// NewGroup joins a consumer group. It does not fail while the brokers are away.
func NewGroup(cfg Config, g GroupConfig, listener Listener) (*Group, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if g.SessionTimeout == 0 {
		g.SessionTimeout = defaults.SessionTimeout
	}
	strategy := "roundrobin"
	if g.Cooperative {
		strategy = "cooperative-sticky"
	}
	settings := kafka.ConfigMap{
		"group.id":                      g.Group,
		"session.timeout.ms":            int(g.SessionTimeout.Milliseconds()),
		"heartbeat.interval.ms":         int(max(g.SessionTimeout/6, 100*time.Millisecond).Milliseconds()),
		"partition.assignment.strategy": strategy,
		"max.poll.interval.ms":          max(300_000, int(g.SessionTimeout.Milliseconds())),
	}
	if g.AwaitTransactions {
		settings["isolation.level"] = "read_committed"
	}
	if g.InstanceID != "" {
		settings["group.instance.id"] = g.InstanceID
	}
	settings = *cfg.consumer(settings)
	c, err := kafka.NewConsumer(&settings)
	if err != nil {
		return nil, fmt.Errorf("kafka: group %s: %w", g.Group, err)
	}
	group := &Group{cfg: cfg, c: c, settings: settings, group: g, listener: listener}
	if err := c.SubscribeTopics(g.Topics, group.rebalance); err != nil {
		return nil, errors.Join(fmt.Errorf("kafka: group %s: %w", g.Group, err), group.Close())
	}
	return group, nil
}

func (g *Group) rebalance(_ *kafka.Consumer, event kafka.Event) error {
	switch e := event.(type) {
	case kafka.AssignedPartitions:
		if g.closing {
			return nil // the library accepts them itself, and gives them back
		}
		// With an offset of their own, which Start replaces, the library does
		// not look for committed ones: that search could end after Start and
		// undo it.
		for i := range e.Partitions {
			e.Partitions[i].Offset = 0
		}
		if err := g.assign(e.Partitions); err != nil {
			return err
		}
		if len(e.Partitions) > 0 {
			if err := g.c.Pause(e.Partitions); err != nil {
				return err
			}
		}
		if meta, err := g.c.GetConsumerGroupMetadata(); err == nil {
			g.membership.Store(meta)
		}
		g.refused = time.Time{}
		g.listener.Assigned(ourPartitions(e.Partitions))
	case kafka.RevokedPartitions:
		tps := ourPartitions(e.Partitions)
		if len(g.owned) > 0 {
			g.listener.Revoked(tps, g.c.AssignmentLost())
		}
		g.revoked = append(g.revoked, tps...)
		return g.unassign(e.Partitions)
	}
	return nil
}

func (g *Group) assign(tps []kafka.TopicPartition) error {
	if g.group.Cooperative {
		g.owned = append(g.owned, tps...)
		return g.c.IncrementalAssign(tps)
	}
	g.owned = tps
	return g.c.Assign(tps)
}

func (g *Group) unassign(tps []kafka.TopicPartition) error {
	if g.group.Cooperative {
		g.owned = slices.DeleteFunc(g.owned, func(o kafka.TopicPartition) bool {
			return slices.ContainsFunc(tps, func(tp kafka.TopicPartition) bool { return *tp.Topic == *o.Topic && tp.Partition == o.Partition })
		})
	} else {
		g.owned = nil
	}
	if len(g.owned) == 0 {
		g.membership.Store(nil)
	}
	if g.group.Cooperative {
		return g.c.IncrementalUnassign(tps)
	}
	return g.c.Unassign()
}

func ourPartitions(in []kafka.TopicPartition) []record.TopicPartition {
	out := make([]record.TopicPartition, len(in))
	for i, tp := range in {
		out[i] = record.TopicPartition{Topic: *tp.Topic, Partition: tp.Partition}
	}
	return out
}

func theirPartitions(in []record.TopicPartition) []kafka.TopicPartition {
	out := make([]kafka.TopicPartition, len(in))
	for i := range in {
		out[i] = kafka.TopicPartition{Topic: &in[i].Topic, Partition: in[i].Partition}
	}
	return out
}

// pollBytes is how much Poll takes before it returns.
const pollBytes = 16 << 20

// Poll waits up to wait for the first record, then takes what is there at
// once, up to maximum records or 16 MiB, or a few more, as those that share one of the
// log come together. If partitions are revoked meanwhile,
// none of their records is returned after the Listener was told. Errors are
// those from which the member cannot recover. The next call overwrites the slice, but not what its records refer to.
func (g *Group) Poll(ctx context.Context, maximum int, wait time.Duration) ([]record.Record, error) {
	clear(g.polled)
	records := g.polled[:0]
	defer func() { g.polled = records }()
	size := 0
	g.revoked = nil
	// The client waits in pieces, so that the end of ctx is noticed.
	deadline := time.Now().Add(wait)
	for len(records) < maximum && size < pollBytes {
		timeout := 0
		if len(records) == 0 {
			if ctx.Err() != nil {
				return nil, nil //nolint:nilerr // the caller looks at ctx itself
			}
			// Rounded up: with 0 this would be a busy loop.
			timeout = int((min(time.Until(deadline), 100*time.Millisecond) + time.Millisecond - 1).Milliseconds())
			if timeout < 0 {
				return nil, nil
			}
		}
		if g.resumed.Swap(false) {
			g.wake()
		}
		event := g.c.Poll(timeout)
		if g.revoked != nil {
			records = slices.DeleteFunc(records, func(r record.Record) bool {
				return slices.Contains(g.revoked, record.TopicPartition{Topic: r.Topic, Partition: r.Partition})
			})
			g.revoked = nil
		}
		switch e := event.(type) {
		case nil:
			if len(records) > 0 || time.Now().After(deadline) || timeout == 0 {
				return records, nil
			}
		case *kafka.Message:
			records = recordOf(e).SplitTo(records)
			size += len(e.Key) + len(e.Value)
		case kafka.Error:
			if e.IsFatal() || IsDenied(e) {
				return records, fmt.Errorf("kafka: group member: %w", denied(e))
			}
			if e.Code() == kafka.ErrInvalidSessionTimeout {
				return records, txn.Errorf(errcode.InvalidArgument, "kafka: the brokers do not allow a session time-out of %v; what they do is between their group.min.session.timeout.ms and group.max.session.timeout.ms, 6 s and 30 min by default", g.group.SessionTimeout)
			}
			if e.Code() == kafka.ErrInconsistentGroupProtocol {
				if err := g.differs(); err != nil {
					return records, err
				}
			}
			g.cfg.Logger.Info("group member", "group", g.group.Group, "error", e)
		}
	}
	return records, nil
}

// Position is where a group is in a partition, and what was noted with it.
type Position struct {
	Offset   int64 // of the next record; -1: there is none
	Metadata string
}

// Committed returns the committed positions. It tries until ctx ends.
func (g *Group) Committed(ctx context.Context, tps []record.TopicPartition) (map[record.TopicPartition]Position, error) {
	for {
		if err := g.enter(); err != nil {
			return nil, fmt.Errorf("kafka: committed offsets: %w", err)
		}
		got, err := g.c.Committed(theirPartitions(tps), int(min(timeout(ctx), time.Second).Milliseconds()))
		g.exit()
		for _, tp := range got {
			err = cmp.Or(err, tp.Error)
		}
		if err == nil {
			return positions(tps, got), nil
		}
		g.cfg.Logger.Debug("committed offsets are not known yet", "error", err)
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("kafka: committed offsets at %s: %w", g.cfg.Bootstrap, errors.Join(ctx.Err(), err))
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// Start begins to read a partition at an offset.
func (g *Group) Start(tp record.TopicPartition, offset int64) error {
	at := theirPartitions([]record.TopicPartition{tp})
	at[0].Offset = kafka.Offset(offset)
	for deadline := time.Now().Add(5 * time.Second); ; {
		results, err := g.c.SeekPartitions(at)
		if err == nil && len(results) > 0 {
			err = results[0].Error
		}
		if err == nil {
			return g.Resume(tp)
		}
		// A partition that was just assigned is not there at once.
		e, ok := errors.AsType[kafka.Error](err)
		young := ok && (e.Code() == kafka.ErrState || e.Code() == kafka.ErrPrevInProgress)
		if !young || time.Now().After(deadline) {
			return fmt.Errorf("kafka: seek %s[%d]: %w", tp.Topic, tp.Partition, err)
		}
		time.Sleep(time.Millisecond)
	}
}

// Pause stops reading partitions, if there are any; what was fetched is dropped.
func (g *Group) Pause(tps ...record.TopicPartition) error {
	if len(tps) == 0 {
		return nil
	}
	if err := g.c.Pause(theirPartitions(tps)); err != nil {
		return fmt.Errorf("kafka: pause: %w", err)
	}
	return nil
}

// Resume goes on reading partitions, if there are any.
func (g *Group) Resume(tps ...record.TopicPartition) error {
	if len(tps) == 0 {
		return nil
	}
	if err := g.c.Resume(theirPartitions(tps)); err != nil {
		return fmt.Errorf("kafka: resume: %w", err)
	}
	g.resumed.Store(true)
	return nil
}

// wake makes the library fetch resumed partitions now; by itself it sleeps for up to a second. It has no call
// for that, but it wakes its threads when it is given credentials, also the same ones or empty ones.
func (g *Group) wake() {
	user, _ := g.settings["sasl.username"].(string)
	password, _ := g.settings["sasl.password"].(string)
	_ = g.c.SetSaslCredentials(user, password) // at worst it sleeps on
}

func positions(asked []record.TopicPartition, got []kafka.TopicPartition) map[record.TopicPartition]Position {
	out := map[record.TopicPartition]Position{}
	for _, tp := range asked {
		out[tp] = Position{Offset: -1}
	}
	for _, tp := range got {
		if tp.Offset < 0 {
			continue
		}
		at := Position{Offset: int64(tp.Offset)}
		if tp.Metadata != nil {
			at.Metadata = *tp.Metadata
		}
		out[record.TopicPartition{Topic: *tp.Topic, Partition: tp.Partition}] = at
	}
	return out
}

// Commit notes positions. The group refuses it from a member that others have replaced. Without
// an answer within the session time-out it is an error, too; it may still take effect then.
func (g *Group) Commit(at map[record.TopicPartition]Position) error {
	if len(at) == 0 {
		return nil
	}
	tps := offsetsOf(at)
	err := g.enter()
	if err != nil {
		return fmt.Errorf("kafka: commit offsets: %w", err)
	}
	done := make(chan error, 1)
	go func() { // while the brokers are away, the library does not come back from this
		defer g.exit()
		done <- g.commit(tps)
	}()
	patience := time.NewTimer(g.group.SessionTimeout)
	defer patience.Stop()
	select {
	case err = <-done:
	case <-patience.C:
		err = errors.New("the coordinator does not answer")
	}
	if err != nil {
		return fmt.Errorf("kafka: commit offsets: %w", err)
	}
	return nil
}

func offsetsOf(at map[record.TopicPartition]Position) []kafka.TopicPartition {
	tps := make([]kafka.TopicPartition, 0, len(at))
	for tp, p := range at {
		tps = append(tps, kafka.TopicPartition{Topic: &tp.Topic, Partition: tp.Partition, Offset: kafka.Offset(p.Offset), Metadata: &p.Metadata})
	}
	return tps
}

func (g *Group) commit(tps []kafka.TopicPartition) error {
	if err := g.isMember(); err != nil {
		return err
	}
	got, err := g.c.CommitOffsets(tps)
	for _, tp := range got {
		err = cmp.Or(err, tp.Error)
	}
	return err
}

// CommitOffsets is Commit without notes.
func (g *Group) CommitOffsets(offsets map[record.TopicPartition]int64) error {
	at := map[record.TopicPartition]Position{}
	for tp, offset := range offsets {
		at[tp] = Position{Offset: offset}
	}
	return g.Commit(at)
}

// Close leaves the group; the listener is told of what that revokes. To close
// again does nothing.
func (g *Group) Close() error {
	if g.closing {
		return nil
	}
	g.closing = true
	if len(g.owned) > 0 {
		g.listener.Revoked(ourPartitions(g.owned), false)
		g.owned = nil
	}
	g.endCalls()
	err := g.leave()
	g.endCalls()
	if err != nil {
		return fmt.Errorf("kafka: leave group: %w", err)
	}
	return nil
}

// errNoReturn says that the library did not come back from a call.
var errNoReturn = errors.New("the client library did not come back from the call")

// leaveGrace is how long the library may take to leave a group; it needs well
// below a second, and some seconds while the brokers are away.
const leaveGrace = 15 * time.Second

// leave closes the consumer, and does not wait for ever for the library: when an
// assignment arrives while it closes, the call that answers it can fail to come
// back. The consumer is given up then as it is; the coordinator notices by the
// session.
func (g *Group) leave() error {
	done := make(chan error, 1)
	go func() {
		g.c.Poll(0) // answers an assignment that has arrived already
		done <- g.c.Close()
	}()
	grace := time.NewTimer(leaveGrace)
	defer grace.Stop()
	select {
	case err := <-done:
		return err
	case <-grace.C:
		g.cfg.Logger.Error("the client library did not come back from closing a consumer; it is given up")
		return errNoReturn
	}
}

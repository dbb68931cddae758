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
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Listener is notified when a group member's assignment changes. Its methods are called
// synchronously from Poll or Close.
type Listener interface {
	// Assigned reports new partitions, which start paused. Call Group.Start for each when it is
	// ready to be read. tps may be empty if the group has more members than partitions.
	Assigned(tps []logrecord.TopicPartition)
	// Revoked reports partitions that the member no longer owns. If lost is true, other members may
	// own them already. That flag can be wrong in either direction, so rely on fencing instead.
	Revoked(tps []logrecord.TopicPartition, lost bool)
}

// processMark separates the configured client ID from GroupConfig.Process in the client ID that the brokers see.
const processMark = "#"

// maxPollInterval is how long a member may go without a poll. It then leaves its group at once, without waiting for
// its session to expire. A longer session timeout extends the interval.
const maxPollInterval = 5 * time.Minute

// GroupConfig configures a member of a consumer group.
type GroupConfig struct {
	Group  string
	Topics []string
	// Partitions maps a topic to the number of partitions in use. The member ignores partitions beyond
	// that count, which an operator may have added manually. If a topic has no entry or its count is 0,
	// the member uses all its partitions.
	Partitions map[string]int32
	// SessionTimeout is the time without a heartbeat after which the member's partitions are
	// reassigned, unless Config.MinSession is longer. The default is 6 s.
	SessionTimeout time.Duration
	// HeartbeatInterval is the time between heartbeats, from which the member learns of a rebalance.
	// The default is a sixth of SessionTimeout. An interval below a second is kept only while Poll is
	// called more often than that.
	HeartbeatInterval time.Duration
	// Process, if not empty, is the ID of the member's process. Descriptions of the group show it as
	// GroupMember.Process. The client ID would not do, because a restarted container has that of its predecessor.
	Process string
	// Cooperative enables incremental rebalancing (KIP-429), in which a member continues to read
	// the partitions that it keeps. Otherwise every rebalance revokes all partitions. All members
	// of a group must use the same value.
	Cooperative bool
	// If AwaitTransactions is true, Group.Committed blocks until pending transactional offset
	// commits have finished.
	AwaitTransactions bool
	// Foreign must be true if another system writes any of the topics. The member then reads only committed
	// records, and does not interpret them as aggregated records. Poll fails where the library would skip or
	// repeat records, and Group.Ends reports the offsets that hold no record.
	Foreign bool
}

// Group is one member of a consumer group. One goroutine polls and closes it; Committed and
// Commit may be called concurrently.
type Group struct {
	cfg      Config
	c        *consumer
	settings kafka.ConfigMap // the settings of c
	group    GroupConfig
	listener Listener
	owned    []kafka.TopicPartition
	// revoked lists the partitions revoked during the current Poll.
	revoked []logrecord.TopicPartition
	// assigned is set if the current Poll has received an assignment.
	assigned bool
	// stranded is set if the library may never rejoin the group; see Subscribe.
	stranded bool
	closing  bool
	polled   []logrecord.Record // the result of the last Poll; the next call reuses it
	// ends is the result of Ends.
	ends map[logrecord.TopicPartition]int64
	// resumed is set by Resume, so that the next Poll wakes the library's fetchers.
	resumed atomic.Bool
	// mismatchSince is the time when the group first rejected this member's assignment strategy, or
	// zero.
	mismatchSince time.Time
	// membership is the group metadata at the last assignment, or nil while the member has no
	// partitions.
	membership atomic.Pointer[kafka.ConsumerGroupMetadata]

	// lastID is the latest member ID that Poll has seen; see removeFormerSelf.
	lastID string
	// removals tracks the requests of removeFormerSelf, and stopRemoval cancels the latest.
	removals    sync.WaitGroup
	stopRemoval context.CancelFunc

	// mu guards the next two fields.
	mu sync.Mutex
	// closed is set once the consumer is about to be closed.
	closed bool
	// calls is the number of library calls in progress.
	calls int
}

// errLeft is returned by calls on a closed Group.
var errLeft = errors.New("this member has left its group")

// enter registers a library call that must not overlap with closing the consumer. If enter
// succeeds, call exit after the library call returns.
func (g *Group) enter() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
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

// endCalls rejects new calls and waits up to a second for calls in progress. It cannot wait
// indefinitely, because a call blocked on unreachable brokers returns only when the consumer
// closes.
func (g *Group) endCalls() {
	for end := time.Now().Add(time.Second); ; time.Sleep(time.Millisecond) {
		g.mu.Lock()
		g.closed = true
		n := g.calls
		g.mu.Unlock()
		if n == 0 || time.Now().After(end) {
			return
		}
	}
}

// NewGroup joins a consumer group. It succeeds even if no broker is reachable.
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
		"session.timeout.ms":            int(quantity.CeilMs(max(g.SessionTimeout, cfg.MinSession))),
		"heartbeat.interval.ms":         int(quantity.CeilMs(cmp.Or(g.HeartbeatInterval, max(g.SessionTimeout/6, 100*time.Millisecond)))),
		"partition.assignment.strategy": strategy,
		"max.poll.interval.ms":          int(quantity.CeilMs(max(maxPollInterval, g.SessionTimeout))),
	}
	if g.AwaitTransactions || g.Foreign {
		settings["isolation.level"] = "read_committed"
	}
	if g.Foreign {
		settings["auto.offset.reset"], settings["enable.partition.eof"] = "error", true
	}
	settings = *cfg.consumer(settings)
	if g.Process != "" { // last, because Config.Extra may set the client ID
		settings["client.id"] = fmt.Sprintf("%s%s%s", settings["client.id"], processMark, g.Process)
	}
	c, err := newConsumer(cfg, &settings)
	if err != nil {
		return nil, fmt.Errorf("kafka: group %s: %w", g.Group, err)
	}
	group := &Group{cfg: cfg, c: c, settings: settings, group: g, listener: listener, ends: map[logrecord.TopicPartition]int64{}}
	if err := group.Subscribe(g.Topics); err != nil {
		return nil, errors.Join(err, group.Close())
	}
	return group, nil
}

// Subscribe replaces the member's topics. A later Poll revokes the partitions of the removed topics.
func (g *Group) Subscribe(topics []string) error {
	// If the library has to look up a new topic itself, it takes the removed ones for deleted. It then reports their
	// partitions as lost, and rejoins only if the member is the group's leader. Other members would keep them forever.
	for _, topic := range topics {
		if !slices.Contains(g.group.Topics, topic) {
			lookUpLeaders(g.c, topic, 2*time.Second) // if this fails, Poll may return errStranded
		}
	}
	g.group.Topics = topics
	if err := g.c.SubscribeTopics(topics, g.rebalance); err != nil {
		return fmt.Errorf("kafka: group %s: %w", g.group.Group, err)
	}
	return nil
}

var errStranded = errors.New("kafka: the member has lost its partitions while its topics changed, and must join again")

func (g *Group) rebalance(_ *kafka.Consumer, event kafka.Event) error {
	switch e := event.(type) {
	case kafka.AssignedPartitions:
		if g.closing {
			return nil // the library accepts and then revokes the assignment itself
		}
		e.Partitions = g.inUse(e.Partitions)
		g.setPlaceholders(e.Partitions)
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
		g.mismatchSince, g.assigned = time.Time{}, true
		g.listener.Assigned(fromKafkaPartitions(e.Partitions))
	case kafka.RevokedPartitions:
		e.Partitions = g.inUse(e.Partitions)
		tps := fromKafkaPartitions(e.Partitions)
		if len(g.owned) > 0 && len(tps) > 0 {
			lost := g.c.AssignmentLost()
			g.stranded = g.stranded ||
				lost &&
					slices.ContainsFunc(tps, func(tp logrecord.TopicPartition) bool { return !slices.Contains(g.group.Topics, tp.Topic) })
			g.listener.Revoked(tps, lost)
		}
		g.revoked = append(g.revoked, tps...)
		return g.unassign(e.Partitions)
	}
	return nil
}

// setPlaceholders gives newly assigned partitions an offset, which Start replaces. Without one, or with a logical
// offset, the library would look the offset up, and that lookup could finish after Start and override it.
//
// The library may fetch from the placeholder before the partition is paused. An offset outside the log is fatal
// if GroupConfig.Foreign is set, so such a member uses the first offset of the log instead of 0.
func (g *Group) setPlaceholders(tps []kafka.TopicPartition) {
	var firsts []kafka.TopicPartition
	if g.group.Foreign && len(tps) > 0 {
		for i := range tps {
			tps[i].Offset = kafka.OffsetBeginning
		}
		var err error
		if firsts, err = g.c.OffsetsForTimes(tps, 5000); err != nil { // at worst, Poll fails and the member restarts
			g.cfg.Logger.Info("cannot look up the first offsets of assigned partitions", "group", g.group.Group, "error", err)
		}
	}
	offsets := positions(nil, firsts)
	for i, tp := range fromKafkaPartitions(tps) {
		tps[i].Offset = kafka.Offset(offsets[tp].Offset)
	}
}

// inUse returns tps without the partitions that GroupConfig.Partitions excludes.
func (g *Group) inUse(tps []kafka.TopicPartition) []kafka.TopicPartition {
	return slices.DeleteFunc(slices.Clone(tps), func(tp kafka.TopicPartition) bool {
		n := g.group.Partitions[*tp.Topic]
		return n > 0 && tp.Partition >= n
	})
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
			return slices.ContainsFunc(tps, func(tp kafka.TopicPartition) bool {
				return *tp.Topic == *o.Topic && tp.Partition == o.Partition
			})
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

func fromKafkaPartitions(in []kafka.TopicPartition) []logrecord.TopicPartition {
	out := make([]logrecord.TopicPartition, len(in))
	for i, tp := range in {
		out[i] = logrecord.TopicPartition{Topic: *tp.Topic, Partition: tp.Partition}
	}
	return out
}

func toKafkaPartitions(in []logrecord.TopicPartition) []kafka.TopicPartition {
	out := make([]kafka.TopicPartition, len(in))
	for i := range in {
		out[i] = kafka.TopicPartition{Topic: &in[i].Topic, Partition: in[i].Partition}
	}
	return out
}

// pollBytes is the amount of data after which Poll returns.
const pollBytes = 16 << 20

// Poll waits up to the given duration for a record, and returns it with any others that are
// immediately available. It stops at the given maximum number of records or at 16 MiB, but may
// exceed both because it never divides an aggregated record. It returns no records from a partition
// after Listener.Revoked was called for it. An assignment ends the wait.
//
// Any error except ErrUndecodable is fatal for the member. The next call overwrites the returned slice,
// but not the keys and values of its records.
func (g *Group) Poll(ctx context.Context, maximum int, wait time.Duration) ([]logrecord.Record, error) {
	clear(g.polled)
	clear(g.ends)
	records := g.polled[:0]
	defer func() { g.polled = records }()
	size := 0
	g.revoked, g.assigned = nil, false
	if g.group.HeartbeatInterval > 0 {
		// The library checks whether a heartbeat is due only when its main thread wakes up, which an
		// idle one does once a second. This request wakes it.
		if now, err := g.c.GetConsumerGroupMetadata(); err == nil {
			g.removeFormerSelf(now)
		}
	}
	deadline := time.Now().Add(wait)
	for len(records) < maximum && size < pollBytes {
		var timeout time.Duration
		if len(records) == 0 {
			if ctx.Err() != nil {
				return nil, nil // the caller checks ctx
			}
			timeout = max(time.Until(deadline), 0)
		}
		if g.resumed.Swap(false) {
			g.wake()
		}
		event := g.c.poll(ctx, timeout)
		if g.stranded {
			return nil, errStranded
		}
		// The rebalance callback runs inside the poll, so records of these partitions may have been collected already.
		if g.revoked != nil {
			records = slices.DeleteFunc(records, func(r logrecord.Record) bool {
				return slices.Contains(g.revoked, logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition})
			})
			for _, tp := range g.revoked {
				delete(g.ends, tp)
			}
			g.revoked = nil
		}
		switch e := event.(type) {
		case nil:
			if len(records) > 0 || g.assigned || time.Now().After(deadline) || timeout == 0 {
				return records, nil
			}
		case *kafka.Message:
			if g.group.Foreign {
				// Another system's key can be anything, including the one that marks an aggregated record.
				records = append(records, recordOf(e))
			} else {
				records = recordOf(e).SplitTo(records)
			}
			size += len(e.Key) + len(e.Value)
		case kafka.PartitionEOF:
			g.ends[logrecord.TopicPartition{Topic: *e.Topic, Partition: e.Partition}] = int64(e.Offset)
		case kafka.Error:
			if err := g.check(e); err != nil {
				return records, err
			}
			g.cfg.Logger.Info("group member", "group", g.group.Group, "error", e)
		}
	}
	return records, nil
}

// check returns an error if the member cannot continue after an error event.
func (g *Group) check(e kafka.Error) error {
	switch {
	case g.group.Foreign && slices.Contains([]kafka.ErrorCode{kafka.ErrBadCompression, kafka.ErrBadMsg, kafka.ErrNotImplemented}, e.Code()):
		return fmt.Errorf("%w: %w", ErrUndecodable, e)
	case e.IsFatal() || IsDenied(e), g.group.Foreign && (e.Code() == kafka.ErrAutoOffsetReset || e.Code() == kafka.ErrLogTruncation):
		return fmt.Errorf("kafka: group member: %w", denied(e))
	case e.Code() == kafka.ErrInvalidSessionTimeout:
		return txn.Errorf(errcode.InvalidArgument, "kafka: the brokers rejected a session timeout of %v; it must be "+
			"between their group.min.session.timeout.ms and group.max.session.timeout.ms (6 s and 30 min by default)",
			max(g.group.SessionTimeout, g.cfg.MinSession))
	case e.Code() == kafka.ErrInconsistentGroupProtocol:
		return g.protocolMismatch()
	}
	return nil
}

// ErrUndecodable is wrapped by the error of Poll if the library has skipped a batch of a foreign topic because it
// cannot decode it. The library does not say which partition has the batch. The records that Poll returns with the
// error precede the batch, whereas those of later calls may follow it.
var ErrUndecodable = errors.New("kafka: a batch of records cannot be decoded")

// Ends returns the end offsets of the partitions that the last Poll read to their end. Poll has returned all
// records before these offsets; any remaining offsets hold transaction markers or aborted records. Ends requires
// GroupConfig.Foreign, and its result is valid until the next Poll.
func (g *Group) Ends() map[logrecord.TopicPartition]int64 { return g.ends }

// Position is a group's committed offset in a partition, with its metadata.
type Position struct {
	Offset   int64 // offset of the next record, or -1 if none was committed
	Metadata string
}

// Committed returns the committed positions. It retries until ctx is done.
func (g *Group) Committed(ctx context.Context, tps []logrecord.TopicPartition) (map[logrecord.TopicPartition]Position, error) {
	for {
		if err := g.enter(); err != nil {
			return nil, fmt.Errorf("kafka: committed offsets: %w", err)
		}
		got, err := g.c.Committed(toKafkaPartitions(tps), int(quantity.CeilMs(min(timeout(ctx), time.Second))))
		g.exit()
		for _, tp := range got {
			err = cmp.Or(err, tp.Error)
		}
		if err == nil {
			return positions(tps, got), nil
		}
		g.cfg.Logger.Debug("fetching committed offsets failed; retrying", "error", err)
		if supervise.Sleep(ctx, 20*time.Millisecond) != nil {
			return nil, fmt.Errorf("kafka: committed offsets at %s: %w", g.cfg.Bootstrap, errors.Join(ctx.Err(), err))
		}
	}
}

// Start seeks an assigned partition to offset and resumes it.
func (g *Group) Start(tp logrecord.TopicPartition, offset int64) error {
	at := toKafkaPartitions([]logrecord.TopicPartition{tp})
	at[0].Offset = kafka.Offset(offset)
	for deadline := time.Now().Add(5 * time.Second); ; {
		results, err := g.c.SeekPartitions(at)
		if err == nil && len(results) > 0 {
			err = results[0].Error
		}
		if err == nil {
			return g.Resume(tp)
		}
		// Seeking fails briefly after a partition is assigned.
		e, ok := errors.AsType[kafka.Error](err)
		transient := ok && (e.Code() == kafka.ErrState || e.Code() == kafka.ErrPrevInProgress)
		if !transient || time.Now().After(deadline) {
			return fmt.Errorf("kafka: seek %s[%d]: %w", tp.Topic, tp.Partition, err)
		}
		time.Sleep(time.Millisecond)
	}
}

// Pause stops reading the given partitions and discards their prefetched records.
func (g *Group) Pause(tps ...logrecord.TopicPartition) error {
	if len(tps) == 0 {
		return nil
	}
	if err := g.c.Pause(toKafkaPartitions(tps)); err != nil {
		return fmt.Errorf("kafka: pause: %w", err)
	}
	return nil
}

// Resume continues reading the given partitions.
func (g *Group) Resume(tps ...logrecord.TopicPartition) error {
	if len(tps) == 0 {
		return nil
	}
	if err := g.c.Resume(toKafkaPartitions(tps)); err != nil {
		return fmt.Errorf("kafka: resume: %w", err)
	}
	g.resumed.Store(true)
	return nil
}

// wake makes the library fetch from resumed partitions immediately, instead of after up to a
// second. There is no API for this, but setting the SASL credentials wakes the broker threads, even
// if the credentials are unchanged or empty.
func (g *Group) wake() {
	user, _ := g.settings["sasl.username"].(string)
	password, _ := g.settings["sasl.password"].(string)
	_ = g.c.SetSaslCredentials(user, password) // a failure only delays the fetch
}

func positions(requested []logrecord.TopicPartition, got []kafka.TopicPartition) map[logrecord.TopicPartition]Position {
	out := map[logrecord.TopicPartition]Position{}
	for _, tp := range requested {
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
		out[logrecord.TopicPartition{Topic: *tp.Topic, Partition: tp.Partition}] = at
	}
	return out
}

// Commit commits positions. It fails if the member has been removed from the group. It also fails
// if the coordinator does not respond within the session timeout, in which case the commit may
// still take effect.
func (g *Group) Commit(at map[logrecord.TopicPartition]Position) error {
	if len(at) == 0 {
		return nil
	}
	tps := offsetsOf(at)
	err := g.enter()
	if err != nil {
		return fmt.Errorf("kafka: commit offsets: %w", err)
	}
	done := make(chan error, 1)
	go func() { // the library call blocks while the brokers are unreachable
		defer g.exit()
		done <- g.commit(tps)
	}()
	timer := time.NewTimer(g.group.SessionTimeout)
	defer timer.Stop()
	select {
	case err = <-done:
	case <-timer.C:
		err = errors.New("the group coordinator did not respond")
	}
	if err != nil {
		return fmt.Errorf("kafka: commit offsets: %w", err)
	}
	return nil
}

func offsetsOf(at map[logrecord.TopicPartition]Position) []kafka.TopicPartition {
	tps := make([]kafka.TopicPartition, 0, len(at))
	for tp, p := range at {
		tps = append(tps, kafka.TopicPartition{
			Topic: &tp.Topic, Partition: tp.Partition, Offset: kafka.Offset(p.Offset), Metadata: &p.Metadata,
		})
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
	if err != nil {
		return err
	}
	return g.isMember() // the library may have cleared the member id between the first check and the request
}

// CommitOffsets is like Commit, with empty metadata.
func (g *Group) CommitOffsets(offsets map[logrecord.TopicPartition]int64) error {
	at := map[logrecord.TopicPartition]Position{}
	for tp, offset := range offsets {
		at[tp] = Position{Offset: offset}
	}
	return g.Commit(at)
}

// Close calls Listener.Revoked for the member's partitions and leaves the group. Further calls do
// nothing.
func (g *Group) Close() error {
	if g.closing {
		return nil
	}
	g.closing = true
	defer g.endRemoval()
	if len(g.owned) > 0 {
		g.listener.Revoked(fromKafkaPartitions(g.owned), false)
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

// leave closes the consumer. The library can hang if an assignment arrives while it is closing. In
// that case closeClient abandons the consumer, and the coordinator removes it when its session expires.
func (g *Group) leave() error {
	return g.cfg.closeClient(func() error {
		g.c.Poll(0) // handle a pending assignment first
		if g.group.Cooperative {
			// Closing does not make a cooperative member without partitions leave. The next rebalance would
			// then wait until its session has expired.
			if held, err := g.c.Assignment(); err == nil && len(held) == 0 {
				_ = g.c.Unsubscribe() // on failure, the session expires
			}
		}
		return g.c.Close()
	})
}

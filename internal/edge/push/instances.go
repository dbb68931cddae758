package push

import (
	"context"
	"fmt"
	"hash/crc32"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ReasonPositionExpired means that the events after the requested position are no longer available.
const ReasonPositionExpired = "POSITION_EXPIRED"

// maxPublishDelay is the longest that a change is delayed to limit the message rate of an instance
// with many subscribers.
const maxPublishDelay = time.Second

// instances delivers instance changes to subscribers. It reads only the partitions that hold a
// subscribed instance.
type instances struct {
	*feed
	cfg Config
	// topics holds the state of each subscribed instance. The feed's mutex guards it and the used
	// field.
	topics map[address]*topic
	used   map[record.TopicPartition]int // number of subscribed instances in each partition
	// catchUps is a semaphore that limits concurrent catch-up reads of the log.
	catchUps chan struct{}
}

// address locates an instance's changes in the log.
type address struct {
	record.TopicPartition
	key string
}

// topic is the state shared by all subscribers of one instance. It is not a Kafka topic.
type topic struct {
	at      address
	concern string
	subs    map[*subscriber]bool
	// number is the sequence number of the newest change read.
	number uint64
	// latest is the newest change not yet published, or nil.
	latest *change
	// missed counts the changes that were superseded by a newer one before they could be published.
	missed uint64
	// lastPublished is the time of the last publication.
	lastPublished time.Time
	timer         *time.Timer // publishes latest; nil if no publication is scheduled
}

// change is an instance change, shared by all subscribers of the instance.
type change struct {
	offset   int64
	version  uint64
	position string
	missed   uint64
	// deleted is set if this change, or a change it superseded, deleted the instance. Subscribers
	// get a deletion and the change after it, whatever version they have.
	deleted bool
	// full is the event including the instance's value.
	full *gateway.Prepared
	// brief is the event without the value.
	brief *gateway.Prepared
	// views holds the forms of the change that end users need.
	views views
}

// subscriber holds the undelivered change for one client. The feed's mutex guards it.
type subscriber struct {
	wake    chan struct{}
	pending *change
	missed  uint64
	deleted bool // see change.deleted
	moved   bool
}

func newInstances(log Log, cfg Config, logger *slog.Logger) *instances {
	h := &instances{feed: newFeed(log, logger), cfg: cfg, topics: map[address]*topic{}, used: map[record.TopicPartition]int{}, catchUps: make(chan struct{}, scanSlots)}
	h.take, h.moved = h.handle, h.refresh
	return h
}

// end stops all timers and the feed.
func (h *instances) end() {
	h.mu.Lock()
	for _, t := range h.topics {
		if t.timer != nil {
			t.timer.Stop()
		}
	}
	h.mu.Unlock()
	h.close()
}

// position returns the token with which a client resumes after offset. It includes a checksum of
// the topic and partition, so it becomes invalid when the instance moves to another generation of
// the Concern's topics.
func position(p record.TopicPartition, offset int64) string {
	return fmt.Sprintf("%08x-%d", crc32.ChecksumIEEE([]byte(fmt.Sprint(p.Topic, "/", p.Partition))), offset)
}

// parsePosition returns the offset in a position. ok is false if the position belongs to another
// partition.
func parsePosition(p record.TopicPartition, text string) (offset int64, ok bool, err error) {
	sum, number, found := strings.Cut(text, "-")
	offset, bad := strconv.ParseInt(number, 10, 64)
	if !found || bad != nil || offset < -1 || len(sum) != 8 {
		return 0, false, txn.Errorf(errcode.InvalidArgument, "field \"after\": %q is not a valid position; pass the position of an earlier event", text)
	}
	return offset, text == position(p, offset), nil
}

// handle publishes the change in a storage record, or schedules its publication. mu must be held.
func (h *instances) handle(r *record.Record) {
	t := h.topics[address{txnlog.LocationOf(r).TopicPartition, string(r.Key)}]
	if t == nil || r.Sequence != 0 && r.Sequence <= t.number {
		return
	}
	t.number = r.Sequence
	c := h.change(t.concern, r)
	if c == nil {
		return
	}
	if t.latest != nil {
		t.missed++
		c.deleted = c.deleted || t.latest.deleted
	}
	t.latest = c
	if t.timer != nil {
		return
	}
	if wait := h.linger(t) - time.Since(t.lastPublished); wait > 0 {
		t.timer = time.AfterFunc(wait, func() {
			h.mu.Lock()
			defer h.mu.Unlock()
			t.timer = nil
			h.publish(t)
		})
		return
	}
	h.publish(t)
}

// linger returns the minimum interval between two publications of t.
func (h *instances) linger(t *topic) time.Duration {
	return min(time.Duration(len(t.subs))*time.Second/time.Duration(h.cfg.MessagesPerSecond), maxPublishDelay)
}

// publish publishes the latest change to all subscribers of t without blocking. mu must be held.
func (h *instances) publish(t *topic) {
	c := t.latest
	if c == nil {
		return
	}
	c.missed = t.missed
	c.prepare()
	t.latest, t.missed, t.lastPublished = nil, 0, time.Now()
	for s := range t.subs {
		s.put(c)
	}
}

func (s *subscriber) put(c *change) {
	if s.pending != nil { // the client has not received the previous change yet
		s.missed += s.pending.missed + 1
	}
	s.pending, s.deleted = c, s.deleted || c.deleted
	s.look()
}

func (s *subscriber) look() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// change decodes a storage-topic record. It returns nil for a malformed record, which the storage
// workers report.
func (h *instances) change(concern string, r *record.Record) *change {
	m := &rkcyv1.Change{}
	if proto.Unmarshal(r.Value, m) != nil {
		return nil
	}
	e := &edgev1.InstanceEvent{
		Kind: edgev1.InstanceEvent_CHANGED, Position: position(txnlog.LocationOf(r).TopicPartition, r.Offset), Version: m.GetAfter().GetVersion(), Time: timestamppb.New(r.Time),
	}
	if id, err := protocol.IDFromBytes(m.GetTxnId()); err == nil {
		e.TxnId = id.String()
	}
	c := &change{offset: r.Offset, version: e.GetVersion(), deleted: e.GetVersion() == 0, position: e.GetPosition(), brief: gateway.Prepare(e)}
	if e.GetVersion() > 0 {
		with := proto.CloneOf(e)
		with.Instance = message(h.cfg.InstanceType(concern), m.GetAfter().GetValue())
		c.full = gateway.Prepare(with)
	} else {
		c.full = c.brief
	}
	return c
}

// prepare copies c.missed, the number of earlier changes that c superseded before they were published, into
// both of c's events (with and without the value). It must be called before the events are shared with
// subscribers.
func (c *change) prepare() {
	for _, p := range []*gateway.Prepared{c.full, c.brief} {
		if e, ok := p.Message().(*edgev1.InstanceEvent); ok {
			e.Missed = c.missed
		}
	}
}

// refresh ends the subscriptions to instances that have moved to another partition. mu must be
// held.
func (h *instances) refresh() {
	for at, t := range h.topics {
		if p, err := h.log.Changes(t.concern, at.key); err == nil && p == at.TopicPartition {
			continue
		}
		for s := range t.subs {
			s.moved = true
			s.look()
		}
	}
}

func errMoved() error {
	return reasonError(codes.Unavailable, errreason.Reconnect, "the instance has moved to another partition; subscribe again")
}

// join adds a subscriber to an instance. It returns the offset from which the subscriber will
// receive changes.
func (h *instances) join(ctx context.Context, concern string, at address) (*topic, *subscriber, int64, error) {
	end := int64(-1)
	h.mu.Lock()
	if _, reading := h.next[at.TopicPartition]; !reading {
		h.mu.Unlock()
		look, cancel := context.WithTimeout(ctx, lookupTimeout)
		defer cancel()
		ends, err := h.log.End(look, []record.TopicPartition{at.TopicPartition})
		if err != nil {
			return nil, nil, 0, unavailable(err)
		}
		end = ends[at.TopicPartition]
		h.mu.Lock()
	}
	defer h.mu.Unlock()
	// The instance may have moved, and refresh may have run, since the caller looked up its
	// partition.
	if p, err := h.log.Changes(concern, at.key); err != nil || p != at.TopicPartition {
		return nil, nil, 0, errMoved()
	}
	t := h.topics[at]
	if t == nil {
		t = &topic{at: at, concern: concern, subs: map[*subscriber]bool{}}
		h.topics[at] = t
		h.used[at.TopicPartition]++
	}
	if _, reading := h.next[at.TopicPartition]; !reading {
		if end < 0 { // the feed dropped the partition after the check above
			h.drop(t)
			return nil, nil, 0, txn.Errorf(errcode.Unavailable, "the log reader for this partition has just stopped; try again")
		}
		h.next[at.TopicPartition] = end
		h.kick()
	}
	s := &subscriber{wake: make(chan struct{}, 1)}
	t.subs[s] = true
	return t, s, h.next[at.TopicPartition], nil
}

func (h *instances) leave(t *topic, s *subscriber) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(t.subs, s); len(t.subs) == 0 {
		h.drop(t)
	}
}

// drop removes a topic, and stops reading its partition if no other topic needs it. mu must be
// held.
func (h *instances) drop(t *topic) {
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
	delete(h.topics, t.at)
	if h.used[t.at.TopicPartition]--; h.used[t.at.TopicPartition] == 0 {
		delete(h.used, t.at.TopicPartition)
		delete(h.next, t.at.TopicPartition)
		h.kick()
	}
}

// wait blocks until s has a change that its client has not seen, and returns it with the number of
// changes skipped. The has parameter is the version that the client last received, or 0 for none.
func (h *instances) wait(ctx context.Context, s *subscriber, has uint64, beat live.Heartbeat) (c *change, missed uint64, err error) {
	for {
		h.mu.Lock()
		c, missed, deleted, moved := s.pending, s.missed, s.deleted, s.moved
		s.pending, s.missed, s.deleted = nil, 0, false
		h.mu.Unlock()
		switch {
		case c != nil && has > 0 && !deleted && c.version <= has:
			continue
		case c != nil && has > 0 && !deleted:
			return c, min(missed, c.version-has-1), nil
		case c != nil:
			return c, missed, nil
		case moved:
			return nil, 0, errMoved()
		}
		select {
		case <-s.wake:
		case <-beat.Due:
			if err := beat.Send(); err != nil {
				return nil, 0, err
			}
		case <-ctx.Done():
			return nil, 0, context.Cause(ctx)
		}
	}
}

// since returns the last change of an instance in the offset range [from, until), and the number of
// its changes in that range. If the range takes longer than catchUpTimeout to read, the position is
// reported as expired.
func (h *instances) since(ctx context.Context, concern string, at address, from, until int64) (last *change, n uint64, err error) {
	look, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	tps := []record.TopicPartition{at.TopicPartition}
	first, err := h.log.Start(look, tps)
	if err != nil {
		return nil, 0, unavailable(err)
	}
	end, err := h.log.End(look, tps)
	if err != nil {
		return nil, 0, unavailable(err)
	}
	if from < first[at.TopicPartition] || from > end[at.TopicPartition] {
		return nil, 0, positionExpired()
	}
	if from >= until {
		return nil, 0, nil
	}
	ctx, cancel = context.WithTimeoutCause(ctx, catchUpTimeout, positionExpired())
	defer cancel()
	select {
	case h.catchUps <- struct{}{}:
		defer func() { <-h.catchUps }()
	case <-ctx.Done():
		return nil, 0, context.Cause(ctx)
	}
	number := uint64(0)
	err = h.log.Read(ctx, txnlog.Offsets{at.TopicPartition: from}, txnlog.Offsets{at.TopicPartition: until}, func(batch []record.Record) error {
		for _, r := range batch {
			if string(r.Key) != at.key || r.Offset >= until || r.Sequence != 0 && r.Sequence <= number {
				continue
			}
			number = r.Sequence
			if c := h.change(concern, &r); c != nil {
				last = c
				n++
			}
		}
		return nil
	})
	switch {
	case ctx.Err() != nil:
		return nil, 0, context.Cause(ctx)
	case err != nil:
		return nil, 0, unavailable(err)
	}
	return last, n, nil
}

func positionExpired() error {
	return reasonError(codes.OutOfRange, ReasonPositionExpired, "the position has expired; subscribe without a position to start from the instance's current state")
}

package push

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/core/logreader"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/live"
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

// instances delivers instance changes to subscribers.
type instances struct {
	cfg   Config
	log   Log
	feeds *changefeed.Set
	// catchUps is a semaphore that limits concurrent catch-up reads of the log.
	catchUps chan struct{}

	// mu guards topics, with each topic and subscriber.
	mu     sync.Mutex
	topics map[topicID]*topic
}

// topicID identifies a subscribed instance. Subscribers of a feed that has ended get nothing from its successor,
// because they could not tell what they have missed in between.
type topicID struct {
	feed *changefeed.Feed
	key  string
}

// address locates an instance's changes in the log.
type address struct {
	logrecord.TopicPartition
	key string
}

// topic is the state shared by all subscribers of one instance. It is not a Kafka topic.
type topic struct {
	topicID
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

// subscriber holds the undelivered change for one client.
type subscriber struct {
	topic   *topic
	wake    chan struct{}
	pending *change
	missed  uint64
	deleted bool // see change.deleted
}

func newInstances(log Log, cfg Config) *instances {
	h := &instances{cfg: cfg, log: log, topics: map[topicID]*topic{}, catchUps: make(chan struct{}, scanPermits)}
	h.feeds = changefeed.NewSet(log, cfg.Logger, h.take)
	return h
}

// position returns the token with which a client resumes after offset. It includes a checksum of
// the topic and partition, so it becomes invalid when the instance moves to another generation of
// the Concern's topics.
func position(p logrecord.TopicPartition, offset int64) string {
	return fmt.Sprintf("%08x-%d", crc32.ChecksumIEEE([]byte(fmt.Sprint(p.Topic, "/", p.Partition))), offset)
}

// parsePosition returns the offset in a position. ok is false if the position belongs to another
// partition.
func parsePosition(p logrecord.TopicPartition, text string) (offset int64, ok bool, err error) {
	sum, number, found := strings.Cut(text, "-")
	offset, bad := strconv.ParseInt(number, 10, 64)
	if !found || bad != nil || offset < -1 || len(sum) != 8 {
		return 0, false, txn.Errorf(errcode.InvalidArgument,
			"field \"after\": %q is not a valid position; pass the position of an earlier event", text)
	}
	return offset, text == position(p, offset), nil
}

// take passes the records that a feed has read to the topics of their instances. It publishes only an instance's last
// change at each offset. An aggregated record can hold several, and a client that resumed after the offset of the first
// would miss the others.
func (h *instances) take(feed *changefeed.Feed, batch []logrecord.Record) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var changed []*topic
	for i := range batch {
		if t := h.topics[topicID{feed, string(batch[i].Key)}]; t != nil {
			// If t has an unpublished change, it is already in changed, or has a timer.
			scheduled := t.latest != nil
			h.handle(t, &batch[i])
			if !scheduled && t.latest != nil {
				changed = append(changed, t)
			}
		}
		if i+1 < len(batch) && batch[i+1].Offset == batch[i].Offset {
			continue
		}
		for _, t := range changed {
			h.schedule(t)
		}
		changed = changed[:0]
	}
}

// handle makes the change in a storage record the latest of t. mu must be held.
func (h *instances) handle(t *topic, r *logrecord.Record) {
	// A new owner sends changes again after a takeover.
	if r.Sequence != 0 && r.Sequence <= t.number {
		return
	}
	c := h.change(t.concern, r)
	if c == nil {
		return
	}
	t.number = r.Sequence
	if t.latest != nil {
		t.missed++
		c.deleted = c.deleted || t.latest.deleted
	}
	t.latest = c
}

// schedule publishes the latest change of t, at once or when its linger has passed. mu must be held.
func (h *instances) schedule(t *topic) {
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
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// change decodes a storage-topic record. It returns nil for an internal record, which has no key, and for a
// malformed one, which the storage workers report.
func (h *instances) change(concern string, r *logrecord.Record) *change {
	m := &rkcyv1.Change{}
	if proto.Unmarshal(r.Value, m) != nil || m.GetKey() == "" {
		return nil
	}
	e := &edgev1.InstanceEvent{
		Kind: edgev1.InstanceEvent_CHANGED, Position: position(logreader.LocationOf(r).TopicPartition, r.Offset),
		Version: m.GetAfter().GetVersion(), Time: timestamppb.New(r.Time),
	}
	if id, err := txnstate.IDFromBytes(m.GetTxnId()); err == nil {
		e.TxnId = id.String()
	}
	c := &change{
		offset: r.Offset, version: e.GetVersion(), deleted: e.GetVersion() == 0, position: e.GetPosition(),
		brief: gateway.Prepare(e),
	}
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

// errFeed returns the error of a subscription whose feed has ended, or cannot start.
func errFeed(err error) error {
	if errors.Is(err, changefeed.ErrMoved) {
		return reasonError(codes.Unavailable, errreason.Reconnect, "the instance has moved to another partition; subscribe again")
	}
	return txn.Errorf(errcode.Unavailable, "cannot follow the changes, and the edge's log has the cause; subscribe again")
}

// join adds a subscriber to an instance. It returns the offset from which the subscriber will
// receive changes. If it succeeds, the caller must call leave.
func (h *instances) join(ctx context.Context, concern string, at address) (*subscriber, int64, error) {
	feed, err := h.feeds.Acquire(ctx, at.Topic)
	if err != nil {
		return nil, 0, cmp.Or(context.Cause(ctx), errFeed(err))
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	id := topicID{feed, at.key}
	if h.topics[id] == nil {
		h.topics[id] = &topic{topicID: id, concern: concern, subs: map[*subscriber]bool{}}
	}
	s := &subscriber{topic: h.topics[id], wake: make(chan struct{}, 1)}
	s.topic.subs[s] = true
	return s, feed.Next(at.TopicPartition), nil
}

func (h *instances) leave(s *subscriber) {
	t := s.topic
	defer t.feed.Release()
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(t.subs, s)
	if len(t.subs) > 0 {
		return
	}
	if t.timer != nil {
		t.timer.Stop()
	}
	delete(h.topics, t.topicID)
}

// wait blocks until s has a change that its client has not seen, and returns it with the number of
// changes skipped. The has parameter is the version that the client last received, or 0 for none.
func (h *instances) wait(ctx context.Context, s *subscriber, has uint64, beat live.Heartbeat) (c *change, missed uint64, err error) {
	for feed := s.topic.feed; ; {
		// Read this first, so that a change that arrives just before the feed ends is still delivered.
		ended := feed.Err()
		h.mu.Lock()
		c, missed, deleted := s.pending, s.missed, s.deleted
		s.pending, s.missed, s.deleted = nil, 0, false
		h.mu.Unlock()
		switch {
		// A subscription joins the feed before it reads the instance, so the feed can repeat what that read has shown.
		case c != nil && has > 0 && !deleted && c.version <= has:
			continue
		case c != nil && has > 0 && !deleted:
			// Of the skipped changes, count only those that the client's version does not include.
			return c, min(missed, c.version-has-1), nil
		case c != nil:
			return c, missed, nil
		case ended != nil:
			return nil, 0, errFeed(ended)
		}
		select {
		case <-s.wake:
		case <-feed.Done():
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
	tps := []logrecord.TopicPartition{at.TopicPartition}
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
	err = h.log.Read(ctx, logreader.Offsets{at.TopicPartition: from}, logreader.Offsets{at.TopicPartition: until},
		func(batch []logrecord.Record) error {
			for _, r := range batch {
				if string(r.Key) != at.key || r.Offset >= until || r.Sequence != 0 && r.Sequence <= number {
					continue
				}
				if c := h.change(concern, &r); c != nil {
					last, number = c, r.Sequence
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
	return reasonError(codes.OutOfRange, ReasonPositionExpired,
		"the position has expired; subscribe without a position to start from the instance's current state")
}

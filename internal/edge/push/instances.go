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

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ReasonPositionExpired: what came after the position cannot be told any more.
const ReasonPositionExpired = "POSITION_EXPIRED"

// longestLinger is how late a change may be told for the sake of many subscribers.
const longestLinger = time.Second

// instances tells subscribers of the changes of their instances. Only partitions
// that somebody has subscribed to are read.
type instances struct {
	*feed
	cfg Config
	// What follows is guarded by the feed's mutex.
	topics map[address]*topic
	used   map[Partition]int // topics
	// catchUps are places for subscriptions that read the log for themselves.
	catchUps chan struct{}
}

// address is where changes of an instance are.
type address struct {
	Partition
	key string
}

// topic is what the subscribers of one instance share.
type topic struct {
	at      address
	concern string
	subs    map[*subscriber]bool
	// number is that of the newest change that was read.
	number uint64
	// latest is the last change, while it waits to be told; missed counts those
	// before it that are not.
	latest *change
	missed uint64
	told   time.Time
	timer  *time.Timer // nil: nothing waits
}

// change is what all subscribers of an instance get.
type change struct {
	offset   int64
	version  uint64
	position string
	missed   uint64
	// deleted: the instance, by this change or one that was left out for it. So its
	// versions have begun again.
	deleted bool
	// With the instance, and without it.
	full, brief *edge.Prepared
}

// subscriber is what waits for one client to take it. The feed's mutex guards it.
type subscriber struct {
	wake    chan struct{}
	pending *change
	missed  uint64
	deleted bool // see change
	moved   bool
}

func newInstances(log Log, cfg Config, logger *slog.Logger) *instances {
	h := &instances{feed: newFeed(log, logger), cfg: cfg, topics: map[address]*topic{}, used: map[Partition]int{}, catchUps: make(chan struct{}, recalls)}
	h.take, h.moved = h.record, h.refresh
	return h
}

// end stops everything.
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

// position says where to go on: behind an offset of a partition, whose topic another
// generation of the Concern does not have.
func position(p Partition, offset int64) string {
	return fmt.Sprintf("%08x-%d", crc32.ChecksumIEEE([]byte(fmt.Sprint(p.Topic, "/", p.Index))), offset)
}

// parsePosition returns the offset; ok is false for another partition's.
func parsePosition(p Partition, text string) (offset int64, ok bool, err error) {
	sum, number, found := strings.Cut(text, "-")
	offset, bad := strconv.ParseInt(number, 10, 64)
	if !found || bad != nil || offset < -1 || len(sum) != 8 {
		return 0, false, txn.Errorf(errcode.InvalidArgument, "after: %q is not a position", text)
	}
	return offset, text == position(p, offset), nil
}

// record takes note of a change. mu is held.
func (h *instances) record(r Record) {
	t := h.topics[address{r.Partition, string(r.Key)}]
	if t == nil || r.Number != 0 && r.Number <= t.number {
		return
	}
	t.number = r.Number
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
	if wait := h.linger(t) - time.Since(t.told); wait > 0 {
		t.timer = time.AfterFunc(wait, func() {
			h.mu.Lock()
			defer h.mu.Unlock()
			t.timer = nil
			h.tell(t)
		})
		return
	}
	h.tell(t)
}

// linger is the time between two messages to each subscriber.
func (h *instances) linger(t *topic) time.Duration {
	return min(time.Duration(len(t.subs))*time.Second/time.Duration(h.cfg.MessagesPerSecond), longestLinger)
}

// tell gives the latest change to all subscribers. It never waits. mu is held.
func (h *instances) tell(t *topic) {
	c := t.latest
	if c == nil {
		return
	}
	c.missed = t.missed
	c.prepare()
	t.latest, t.missed, t.told = nil, 0, time.Now()
	for s := range t.subs {
		s.put(c)
	}
}

func (s *subscriber) put(c *change) {
	if s.pending != nil { // it is not as fast as the others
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

// change decodes a record; nil if it cannot be, which is the storage workers' to
// report.
func (h *instances) change(concern string, r Record) *change {
	m := &rkcyv1.Change{}
	if proto.Unmarshal(r.Value, m) != nil {
		return nil
	}
	e := &edgev1.InstanceEvent{
		Kind: edgev1.InstanceEvent_CHANGED, Position: position(r.Partition, r.Offset), Version: m.GetAfter().GetVersion(), Time: timestamppb.New(r.Time),
	}
	if id, err := protocol.IDFromBytes(m.GetTxnId()); err == nil {
		e.TxnId = id.String()
	}
	c := &change{offset: r.Offset, version: e.GetVersion(), deleted: e.GetVersion() == 0, position: e.GetPosition(), brief: edge.Prepare(e)}
	if e.GetVersion() > 0 {
		with := proto.CloneOf(e)
		with.Instance = message(h.cfg.InstanceType(concern), m.GetAfter().GetValue())
		c.full = edge.Prepare(with)
	} else {
		c.full = c.brief
	}
	return c
}

// prepare puts what is left out into the messages, which nobody has seen yet.
func (c *change) prepare() {
	for _, p := range []*edge.Prepared{c.full, c.brief} {
		if e, ok := p.Message().(*edgev1.InstanceEvent); ok {
			e.Missed = c.missed
		}
	}
}

// refresh ends the subscriptions whose instances are elsewhere now. mu is held.
func (h *instances) refresh() {
	for at, t := range h.topics {
		if p, err := h.log.Changes(t.concern, at.key); err == nil && p == at.Partition {
			continue
		}
		for s := range t.subs {
			s.moved = true
			s.look()
		}
	}
}

func movedAway() error {
	return refusal(codes.Unavailable, errreason.Reconnect, "the instance has moved to other partitions; subscribe again")
}

// join makes a subscriber of an instance. What is written from the offset on, which
// it returns, will be told.
func (h *instances) join(ctx context.Context, concern string, at address) (*topic, *subscriber, int64, error) {
	end := int64(-1)
	h.mu.Lock()
	if _, reading := h.next[at.Partition]; !reading {
		h.mu.Unlock()
		look, cancel := context.WithTimeout(ctx, lookTimeout)
		defer cancel()
		_, ends, err := h.log.Bounds(look, []Partition{at.Partition})
		if err != nil {
			return nil, nil, 0, away(err)
		}
		end = ends[at.Partition]
		h.mu.Lock()
	}
	defer h.mu.Unlock()
	// It may have moved since the caller asked where it is, and refresh has been.
	if p, err := h.log.Changes(concern, at.key); err != nil || p != at.Partition {
		return nil, nil, 0, movedAway()
	}
	t := h.topics[at]
	if t == nil {
		t = &topic{at: at, concern: concern, subs: map[*subscriber]bool{}}
		h.topics[at] = t
		h.used[at.Partition]++
	}
	if _, reading := h.next[at.Partition]; !reading {
		if end < 0 { // it was read a moment ago
			h.drop(t)
			return nil, nil, 0, txn.Errorf(errcode.Unavailable, "the log was just let go of; try again")
		}
		h.next[at.Partition] = end
		h.kick()
	}
	s := &subscriber{wake: make(chan struct{}, 1)}
	t.subs[s] = true
	return t, s, h.next[at.Partition], nil
}

func (h *instances) leave(t *topic, s *subscriber) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if delete(t.subs, s); len(t.subs) == 0 {
		h.drop(t)
	}
}

// drop lets go of a topic. mu is held.
func (h *instances) drop(t *topic) {
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
	delete(h.topics, t.at)
	if h.used[t.at.Partition]--; h.used[t.at.Partition] == 0 {
		delete(h.used, t.at.Partition)
		delete(h.next, t.at.Partition)
		h.kick()
	}
}

// wait returns what there is to tell to a client that has the versions up to one; 0: it has
// none.
func (h *instances) wait(ctx context.Context, s *subscriber, has uint64) (c *change, missed uint64, err error) {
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
			return nil, 0, movedAway()
		}
		select {
		case <-s.wake:
		case <-ctx.Done():
			return nil, 0, context.Cause(ctx)
		}
	}
}

// since returns the last change of an instance from an offset on, up to another. With
// too much between them the position counts as expired.
func (h *instances) since(ctx context.Context, concern string, at address, from, until int64) (last *change, n uint64, err error) {
	look, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	first, end, err := h.log.Bounds(look, []Partition{at.Partition})
	if err != nil {
		return nil, 0, away(err)
	}
	if from < first[at.Partition] || from > end[at.Partition] {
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
	err = h.log.Read(ctx, map[Partition]int64{at.Partition: from}, map[Partition]int64{at.Partition: until}, func(batch []Record) error {
		for _, r := range batch {
			if string(r.Key) != at.key || r.Offset >= until || r.Number != 0 && r.Number <= number {
				continue
			}
			number = r.Number
			if c := h.change(concern, r); c != nil {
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
		return nil, 0, away(err)
	}
	return last, n, nil
}

func positionExpired() error {
	return refusal(codes.OutOfRange, ReasonPositionExpired, "what came after the position cannot be told any more; subscribe without one, which begins with what the instance is now")
}

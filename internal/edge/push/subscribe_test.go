package push_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

type subscription struct {
	t      *testing.T
	events chan *edgev1.InstanceEvent
	done   chan error
	stop   context.CancelFunc
	last   *edgev1.InstanceEvent
}

func subscribe(t *testing.T, s *push.Service, in *edgev1.SubscribeRequest) *subscription {
	t.Helper()
	return subscribeAs(t, s, txn.Caller{}, in)
}

func subscribeAs(t *testing.T, s *push.Service, caller txn.Caller, in *edgev1.SubscribeRequest) *subscription {
	t.Helper()
	ctx, cancel := context.WithCancel(txn.WithCaller(t.Context(), caller))
	w := &subscription{t: t, events: make(chan *edgev1.InstanceEvent), done: make(chan error, 1), stop: cancel}
	go func() {
		w.done <- s.Subscribe(in, eventStream[edgev1.InstanceEvent]{ctx: ctx, events: w.events})
		close(w.events)
	}()
	t.Cleanup(cancel)
	return w
}

func (w *subscription) next() *edgev1.InstanceEvent {
	w.t.Helper()
	select {
	case e := <-w.events:
		w.last = e
		if e == nil {
			w.t.Fatalf("the subscription has ended: %v", <-w.done)
		}
		return e
	case <-time.After(20 * time.Second):
		w.t.Fatal("timed out waiting for an event")
		return nil
	}
}

func (w *subscription) want(list ...string) {
	w.t.Helper()
	for _, want := range list {
		e := w.next()
		got := fmt.Sprintf("%v %d", e.GetKind(), e.GetVersion())
		if e.GetMissed() > 0 {
			got += fmt.Sprintf(" missed %d", e.GetMissed())
		}
		if got != want {
			w.t.Fatalf("got %q (%v), want %q", got, e, want)
		}
	}
}

func (w *subscription) ends(code codes.Code, reason string) {
	w.t.Helper()
	select {
	case err := <-w.done:
		st, got := gateway.StatusOf(err), ""
		for _, d := range st.Details() {
			if info, ok := d.(*errdetails.ErrorInfo); ok {
				got = info.GetReason()
			}
		}
		if st.Code() != code || got != reason {
			w.t.Errorf("ended with %v, reason %q", err, got)
		}
	case e := <-w.events:
		if e != nil {
			w.t.Fatalf("unexpected event %v", e)
		}
		w.ends(code, reason)
	case <-time.After(20 * time.Second):
		w.t.Fatal("the subscription did not end")
	}
}

// state is the instance that Config.Current returns.
type state struct {
	mu      sync.Mutex
	version uint64
	// before, if set, is called before each read.
	before func()
}

func (s *state) read(context.Context, string, string) (uint64, []byte, error) {
	if s.before != nil {
		s.before()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.version, []byte{byte(s.version)}, nil
}

func TestSubscribe(t *testing.T) {
	log, now := newLog(), &state{version: 2}
	log.change(t, "k", 1)
	log.change(t, "k", 2)
	// A change between subscribing and the initial read is delivered only once.
	now.before = func() {
		log.change(t, "k", 3)
		now.mu.Lock()
		now.version = 3
		now.mu.Unlock()
		now.before = nil
	}
	s := newService(t, log, func(c *push.Config) { c.Current = now.read })
	w := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
	w.want("CURRENT 3")
	if string(w.last.GetInstance().GetValue()) != "\x03" ||
		w.last.GetInstance().GetTypeUrl() != "type.googleapis.com/google.protobuf.StringValue" {
		t.Errorf("%v", w.last)
	}
	log.change(t, "other", 7)
	log.change(t, "k", 4)
	w.want("CHANGED 4")
	if string(w.last.GetInstance().GetValue()) != "\x04" || w.last.GetTxnId() == "" || w.last.GetTime() == nil {
		t.Errorf("%v", w.last)
	}
	log.change(t, "k", 0) // deleted
	w.want("CHANGED 0")
	if w.last.GetInstance() != nil {
		t.Errorf("%v", w.last)
	}
	log.change(t, "k", 1) // recreated
	w.want("CHANGED 1")
	position := w.last.GetPosition()
	brief := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k", Content: edgev1.SubscribeRequest_VERSION, After: position})
	brief.want("HEARTBEAT 0")
	log.change(t, "k", 2)
	brief.want("CHANGED 2")
	w.want("CHANGED 2")
	if brief.last.GetInstance() != nil || w.last.GetInstance() == nil {
		t.Errorf("%v\n%v", brief.last, w.last)
	}
	brief.stop()
	brief.ends(codes.Canceled, "CANCELLED")
	w.stop()
	w.ends(codes.Canceled, "CANCELLED")

	// A client that resumes gets the last change and the number of changes skipped.
	log.change(t, "k", 3)
	log.change(t, "k", 4)
	log.change(t, "k", 5)
	w = subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k", After: position})
	w.want("GAP 0 missed 3", "CHANGED 5")
	log.change(t, "k", 6)
	w.want("CHANGED 6")
	end := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k", After: w.last.GetPosition()})
	end.want("HEARTBEAT 0")
	log.change(t, "k", 7)
	end.want("CHANGED 7")
}

// Changes included in the initial read are neither delivered nor counted as missed, even if they
// were coalesced with later changes.
func TestSubscribeSkipsChangesInInitialRead(t *testing.T) {
	for name, test := range map[string]struct {
		changes []uint64 // versions written during the read; 0 is a deletion
		read    uint64
		want    []string
	}{
		"all are in what was read":  {changes: []uint64{3, 4}, read: 4, want: []string{"CHANGED 5"}},
		"one is":                    {changes: []uint64{3, 4}, read: 3, want: []string{"CHANGED 4"}},
		"none is":                   {changes: []uint64{3, 4}, read: 2, want: []string{"GAP 0 missed 1", "CHANGED 4"}},
		"it was deleted and remade": {changes: []uint64{3, 0, 1}, read: 3, want: []string{"GAP 0 missed 2", "CHANGED 1"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log, now := newLog(), &state{version: test.read}
				now.before = func() {
					for _, version := range test.changes {
						log.change(t, "k", version)
						time.Sleep(2 * time.Second) // publish each change separately
					}
				}
				s := newService(t, log, func(c *push.Config) { c.Current = now.read })
				w := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
				w.want(fmt.Sprint("CURRENT ", test.read))
				synctest.Wait()
				if test.read == 4 {
					log.change(t, "k", 5)
				}
				w.want(test.want...)
				w.stop()
				w.ends(codes.Canceled, "CANCELLED")
			})
		})
	}
}

// A duplicate or late change does not replace a newer one.
func TestSubscribeIgnoresDuplicateChanges(t *testing.T) {
	log, now := newLog(), &state{version: 1}
	s := newService(t, log, func(c *push.Config) { c.Current = now.read })
	w := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
	w.want("CURRENT 1")
	position := w.last.GetPosition()
	for version := uint64(2); version <= 4; version++ {
		log.numbered(t, "k", version, 10+version)
		w.want(fmt.Sprint("CHANGED ", version))
		log.numbered(t, "k", 2, 12)
	}
	w = subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k", After: position})
	w.want("GAP 0 missed 2", "CHANGED 4")
}

// Changes may share an offset, and then only the last has a position from which a client can resume.
func TestSubscribePublishesLastChangeOfOffset(t *testing.T) {
	log, other, now := newLog(), newLog(), &state{version: 1}
	s := newService(t, log, func(c *push.Config) { c.Current, c.MessagesPerSecond = now.read, 1 })
	w := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
	w.want("CURRENT 1")
	other.change(t, "k", 2)
	other.change(t, "k", 3)
	log.mu.Lock()
	log.records[changes] = logrecord.AggregateChanges(other.records[changes])
	log.mu.Unlock()
	log.change(t, "another", 1) // wakes the feed
	if got := w.next(); got.GetVersion() != 3 && got.GetKind() != edgev1.InstanceEvent_GAP || got.GetMissed() != 1 {
		t.Errorf("the first event is %v, want version 3 after one missed change", got)
	}
}

// A slow client gets the latest change and a count of the skipped ones, without holding up other
// clients.
func TestSubscribeSlowReader(t *testing.T) {
	log, now := newLog(), &state{}
	s := newService(t, log, func(c *push.Config) {
		c.Current = now.read
		c.MessagesPerSecond = 1_000_000
	})
	in := func() *edgev1.SubscribeRequest { return &edgev1.SubscribeRequest{Concern: "a", Key: "k"} }
	slow, quick := subscribe(t, s, in()), subscribe(t, s, in())
	slow.want("CURRENT 0")
	quick.want("CURRENT 0")
	missed := 0
	for i := 1; i <= 20; i++ {
		log.change(t, "k", uint64(i))               //nolint:gosec // the value is too small to overflow
		for quick.next().GetVersion() < uint64(i) { //nolint:gosec // the value is too small to overflow
		}
	}
	seen := 0
	for slow.next().GetVersion() < 20 {
		if slow.last.GetKind() == edgev1.InstanceEvent_GAP {
			missed += int(slow.last.GetMissed()) //nolint:gosec // the value is too small to overflow
		} else {
			seen++
			missed += int(slow.last.GetMissed()) //nolint:gosec // the value is too small to overflow
		}
	}
	missed += int(slow.last.GetMissed()) //nolint:gosec // the value is too small to overflow
	seen++
	if missed == 0 || seen+missed != 20 {
		t.Errorf("%d changes delivered and %d reported as missed, want a total of 20", seen, missed)
	}
}

// With many subscribers, changes are coalesced and events report the number skipped.
func TestSubscribeCoalescesAboveRateLimit(t *testing.T) {
	log, now := newLog(), &state{}
	s := newService(t, log, func(c *push.Config) {
		c.Current = now.read
		c.MessagesPerSecond = 20
	})
	var all []*subscription
	for range 10 { // two messages per second each
		w := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
		w.want("CURRENT 0")
		all = append(all, w)
	}
	log.change(t, "k", 1) // delivered immediately
	for _, w := range all {
		w.want("CHANGED 1")
	}
	// If the machine stalls, the changes are far enough apart to be delivered one by one, so repeat
	// until some are coalesced.
	last, left := uint64(1), uint64(0)
	for round := 0; left == 0; round++ {
		if round == 20 {
			t.Fatal("changes were never coalesced")
		}
		for range 5 {
			last++
			log.change(t, "k", last)
		}
		for _, w := range all {
			delivered, missed := uint64(0), uint64(0)
			for w.last.GetVersion() < last {
				e := w.next()
				missed += e.GetMissed()
				if e.GetKind() == edgev1.InstanceEvent_CHANGED {
					delivered++
					// Count only the changes that were coalesced into a CHANGED event. Changes
					// reported by a GAP event don't count, because a gap only shows that this
					// reader was slow.
					left += e.GetMissed()
				}
			}
			if delivered+missed != 5 {
				t.Errorf("%d changes delivered and %d reported as missed, want a total of 5", delivered, missed)
			}
		}
	}
}

func TestSubscribeRejectsInvalidRequests(t *testing.T) {
	log, now := newLog(), &state{}
	s := newService(t, log, func(c *push.Config) {
		c.Current = now.read
		kind := c.InstanceType
		c.InstanceType = func(of string) (name protoreflect.FullName) {
			if of == "a" {
				name = kind(of)
			}
			return name
		}
	})
	ask := func(in *edgev1.SubscribeRequest) *subscription { return subscribe(t, s, in) }
	ask(&edgev1.SubscribeRequest{Concern: "b", Key: "k"}).ends(codes.Unimplemented, "UNIMPLEMENTED")
	ask(&edgev1.SubscribeRequest{Concern: "a"}).ends(codes.InvalidArgument, "INVALID_ARGUMENT")
	ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k", Content: 9}).ends(codes.InvalidArgument, "INVALID_ARGUMENT")
	for _, after := range []string{"x", "1", "00000000-x", "00000000--2", "0-1"} {
		ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k", After: after}).ends(codes.InvalidArgument, "INVALID_ARGUMENT")
	}
	log.change(t, "k", 1)
	w := ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k"})
	w.want("CURRENT 0")
	log.change(t, "k", 2)
	w.want("CHANGED 2")
	position := w.last.GetPosition()
	ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k", After: "00000000-1"}).ends(codes.OutOfRange, push.ReasonPositionExpired)
	ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k", After: position[:9] + "99"}).ends(codes.OutOfRange, push.ReasonPositionExpired)
	log.mu.Lock()
	log.first[changes] = 9
	log.mu.Unlock()
	ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k", After: position}).ends(codes.OutOfRange, push.ReasonPositionExpired)

	// Repartition the Concern.
	log.mu.Lock()
	log.storage = logrecord.TopicPartition{Topic: "a.storage.2"}
	close(log.moved)
	log.moved = make(chan struct{})
	log.mu.Unlock()
	w.ends(codes.Unavailable, errreason.Reconnect)
	ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k", After: position}).ends(codes.OutOfRange, push.ReasonPositionExpired)
	w = ask(&edgev1.SubscribeRequest{Concern: "a", Key: "k"})
	w.want("CURRENT 0")
	log.change(t, "k", 3)
	w.want("CHANGED 3")
}

// A subscription ends when its instance moves, even if other subscriptions start before the feed
// notices, or if the move happens while it is starting.
func TestSubscribeEndsWhenInstanceMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newLog()
		s := newService(t, log, nil)
		defer s.Close()
		ask := func(key string) *subscription {
			return subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: key})
		}
		first := ask("k")
		first.want("CURRENT 0")
		notice := log.move()
		other := ask("l") // its partition is not being read yet
		other.want("CURRENT 0")
		notice()
		first.ends(codes.Unavailable, errreason.Reconnect)

		// This client is not receiving, so its subscription keeps the feed running.
		log.change(t, "l", 1)
		synctest.Wait()
		log.asked = func() {
			log.move()()
			synctest.Wait()
		}
		late := ask("m")
		late.ends(codes.Unavailable, errreason.Reconnect)
		other.want("CHANGED 1")
		other.ends(codes.Unavailable, errreason.Reconnect)
	})
}

// Catch-up reads are limited in duration and concurrency. A client that is too far behind must
// start over; the others get the changes they missed.
func TestSubscribeLimitsCatchUpReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, now := newLog(), &state{}
		s := newService(t, log, func(c *push.Config) { c.Current = now.read })
		defer s.Close()
		for v := range 3 {
			log.change(t, "k", uint64(v+1)) //nolint:gosec // the value is too small to overflow
		}
		first := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
		first.want("CURRENT 0")
		last := first.last.GetPosition()
		beginning := last[:len(last)-1] + "0" // positions are easy to forge
		const clients = 20
		log.endless = clients
		var all []*subscription
		for range clients {
			all = append(all, subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k", After: beginning}))
		}
		synctest.Wait()
		// A client that is up to date does not wait for the other clients' catch-up reads.
		back := subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k", After: last})
		back.want("HEARTBEAT 0")
		log.change(t, "k", 4)
		back.want("CHANGED 4")
		for _, w := range all {
			w.ends(codes.OutOfRange, push.ReasonPositionExpired)
		}
		if log.most > 4 {
			t.Errorf("%d clients read the log at once", log.most)
		}
		log.endless = 0
		all = nil
		for range clients {
			all = append(all, subscribe(t, s, &edgev1.SubscribeRequest{Concern: "a", Key: "k", After: last}))
		}
		for _, w := range all {
			w.want("CHANGED 4")
			w.stop()
		}
		first.stop()
		back.stop()
	})
}

package push_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// emptyDatabase has applied no change. If err is set, it is down.
type emptyDatabase struct{ err error }

func (d emptyDatabase) Position(context.Context) (storageapi.Position, error) {
	return storageapi.Position{}, d.err
}

func (emptyDatabase) Selection(concern, _, _ string, _ *access.Rules, _ txn.Caller) (s pgtype.Selection, err error) {
	s = pgtype.Selection{Concern: concern, New: func() proto.Message { return &rkcyv1.Empty{} }}
	md := s.New().ProtoReflect().Descriptor()
	s.Filter, err = pgtype.NewFilter(md, "")
	if err == nil {
		s.Sorter, err = pgtype.NewSorter(md, []pgtype.Order{{Path: pgtype.Path{Name: "key", In: "key"}}})
	}
	return s, err
}

func (d emptyDatabase) Scan(
	context.Context, pgtype.Selection, int, *access.Rules, txn.Caller, func(string, *rkcyv1.Instance, bool) bool,
) (storageapi.Position, error) {
	return storageapi.Position{}, d.err
}

// shared is a service with subscriptions and live lists of the Concern "a".
type shared struct {
	t       *testing.T
	log     *fakeLog
	service *push.Service
}

func newShared(t *testing.T, db emptyDatabase) shared {
	t.Helper()
	log := newLog()
	return shared{t, log, newService(t, log, func(c *push.Config) {
		c.Lists.Database = db
		c.Lists.Storage = func(concern string) (*rkcyv1.ConcernConfig, string, error) {
			return &rkcyv1.ConcernConfig{Name: concern, Partitions: 1}, changes.Topic, nil
		}
	})}
}

// write appends a change of the key "k" and a report for it, and waits until it is published. Versions must be
// consecutive, because they also serve as sequence numbers.
func (s shared) write(version uint64) {
	encode := func(m proto.Message) []byte {
		raw, err := proto.Marshal(m)
		if err != nil {
			s.t.Fatal(err)
		}
		return raw
	}
	s.log.processor.store("k", &rkcyv1.Instance{Version: version})
	s.log.number(changes, []byte("k"), encode(&rkcyv1.Change{Key: "k", After: &rkcyv1.Instance{Version: version}}), version)
	s.log.append(reports, nil, encode(&rkcyv1.CutReport{
		CutNumber: version - 1, Partitions: []*rkcyv1.PartitionReport{{Concern: "a", Changes: version}},
	}))
	time.Sleep(time.Second)
}

func (s shared) subscribe() *subscription {
	w := subscribe(s.t, s.service, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
	w.want("CURRENT 0")
	return w
}

// list starts a live list. The returned function checks its next events. A failure counts as the event "UNAVAILABLE".
func (s shared) list() (want func(...string)) {
	events, done := make(chan *edgev1.ListEvent), make(chan error, 1)
	go func() {
		done <- s.service.SubscribeList(&edgev1.SubscribeListRequest{Concern: "a"},
			eventStream[edgev1.ListEvent]{ctx: s.t.Context(), events: events})
	}()
	synctest.Wait()
	return func(list ...string) {
		s.t.Helper()
		for _, want := range list {
			var got string
			select {
			case e := <-events:
				for _, r := range e.GetRows() {
					got += fmt.Sprint("version ", r.GetVersion())
				}
			case err := <-done:
				got = strings.TrimPrefix(txn.CodeOf(err).String(), "CODE_")
			}
			if got != want {
				s.t.Fatalf("got %q, want %q", got, want)
			}
		}
	}
}

func TestSubscriptionsAndListsShareOneReaderOfChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShared(t, emptyDatabase{})
		w := s.subscribe()
		s.write(1)
		w.want("CHANGED 1")
		want := s.list() // it needs a change that the feed has passed
		want("version 1")
		s.write(2)
		w.want("CHANGED 2")
		want("version 2")
		if n := s.log.count(&s.log.follows); n != 2 { // the other reads the cut topic
			t.Errorf("the edge has started %d readers", n)
		}
	})
}

func TestSubscriptionStartsWhileDatabaseIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShared(t, emptyDatabase{errors.New("connection refused")})
		s.list()("UNAVAILABLE")
		w := s.subscribe()
		s.list()("UNAVAILABLE")
		s.write(1)
		w.want("CHANGED 1")
	})
}

func TestBacklogOfListDoesNotDelaySubscription(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShared(t, emptyDatabase{})
		s.write(1)
		s.log.endless = 2 // for the changes and the reports
		want := s.list()
		began := time.Now()
		w := subscribe(t, s.service, &edgev1.SubscribeRequest{Concern: "a", Key: "k"})
		w.want("CURRENT 1")
		s.write(2)
		w.want("CHANGED 2")
		if time.Since(began) > time.Second {
			t.Errorf("the change took %v", time.Since(began))
		}
		want("UNAVAILABLE")
		w.want("HEARTBEAT 0")
		s.write(3)
		w.want("CHANGED 3")
	})
}

func TestListGetsChangesWrittenWhileItCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShared(t, emptyDatabase{})
		s.write(1)
		s.log.afterRead = func() {
			time.Sleep(time.Second)
			s.write(2)
		}
		s.list()("version 1", "version 2")
	})
}

package admin

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// MaxFeed limits how far back the storage topic is read, and the response says when the limit was
// reached. Within the limit, an instance's last change is found at any offset.
func TestInstanceHistoryRespectsMaxFeed(t *testing.T) {
	l := newFixture(t)
	changes := func(n int, key string) {
		l.write(l.names.StorageTopic("thing"), n, func(i int) (string, proto.Message) {
			own := txn.NewID()
			return key, &rkcyv1.Change{
				Key: key, TxnId: own[:], After: &rkcyv1.Instance{Version: uint64(i + 1), Value: entry(t, fmt.Sprint(i))},
			}
		})
	}
	changes(3, "old")
	changes(2500, "busy")
	changes(2, "new")
	for name, c := range map[string]struct {
		key        string
		within     int64
		changes    int
		incomplete bool
		offset     int64
	}{
		"old, all of it":    {"old", 0, 3, false, 2},
		"old, far enough":   {"old", 1_000_000, 3, false, 2},
		"old, not in reach": {"old", 100, 0, true, -1},
		"new":               {"new", 100, 2, true, 2504},
	} {
		l.MaxFeed = c.within
		h, err := l.InstanceHistory(t.Context(), &adminv1.InstanceHistoryRequest{Concern: "thing", Key: c.key, PageSize: 10})
		if err != nil || len(h.GetChanges()) != c.changes || h.GetIncomplete() != c.incomplete {
			t.Errorf("%s: %v, %v", name, h, err)
		}
		last, err := l.feed.lastChange(t.Context(), "thing", c.key, kafka.OffsetBeginning)
		if err != nil || last.offset != c.offset {
			t.Errorf("%s: the last change is %+v, %v", name, last, err)
		}
	}
	// MaxFeed does not limit a read from a database's applied offset.
	l.MaxFeed = 100
	for from, want := range map[int64]int64{3: -1, 2: 2} {
		if last, err := l.feed.lastChange(t.Context(), "thing", "old", from); err != nil || last.offset != want {
			t.Errorf("from %d on: %+v, %v", from, last, err)
		}
	}
}

// Under heavy load, MaxFeed offsets hold far more changes than a request should read.
func TestInstanceHistoryReadsFewerOffsetsIfTheyAreFull(t *testing.T) {
	l := newFixture(t)
	var records []logrecord.Record
	for n := range uint64(8 * logrecord.MaxAggregateRecords) {
		records = append(records, logrecord.Record{
			Topic: l.names.StorageTopic("thing"), Key: []byte("k"), Value: []byte{}, Sequence: n + 1,
		})
	}
	if _, err := l.producer.Deliver(t.Context(), logrecord.AggregateChanges(records)).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	for offsets, incomplete := range map[int]bool{8: false, 4: true} {
		l.MaxFeed = int64(offsets * logrecord.MaxAggregateRecords / changesPerOffset)
		h, err := l.InstanceHistory(t.Context(), &adminv1.InstanceHistoryRequest{Concern: "thing", Key: "k", PageSize: 1})
		if err != nil || h.GetIncomplete() != incomplete || len(h.GetChanges()) != 1 {
			t.Errorf("with room for %d of 8 offsets: %v, %v", offsets, h, err)
		}
	}
}

// A storage target's lag counts changes, not offsets.
func TestLagCountsAggregatedChanges(t *testing.T) {
	l := newFixture(t)
	written := 0
	for _, changes := range []int{30, 6030} {
		var records []logrecord.Record
		for ; written < changes; written++ {
			records = append(records, logrecord.Record{
				Topic: l.names.StorageTopic("thing"), Key: []byte{byte('a' + written%3)}, Value: []byte{},
				Sequence: uint64(written + 1),
			})
		}
		if _, err := l.producer.Deliver(t.Context(), logrecord.AggregateChanges(records)).Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
		status, err := l.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		lag := int64(0)
		for _, s := range status.GetStorage() {
			lag += s.GetLag()
		}
		if err != nil || lag != int64(changes) {
			t.Errorf("%d changes: a lag of %d, %v", changes, lag, err)
		}
	}
}

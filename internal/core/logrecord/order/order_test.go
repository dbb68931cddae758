package order_test

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestOnce(t *testing.T) {
	for name, c := range map[string]struct{ numbers, want []uint64 }{
		"without numbers": {[]uint64{0, 0, 0}, []uint64{0, 0, 0}},
		"duplicates":      {[]uint64{1, 2, 3, 2, 3, 4}, []uint64{1, 2, 3, 4}},
		// The first record is a late duplicate. A reader that required order would wait for number
		// 4 forever.
		"starts at a duplicate": {[]uint64{3, 90, 91, 3, 92}, []uint64{3, 90, 91, 92}},
		"too early":             {[]uint64{7, 9, 10, 8, 9, 10, 11, 7}, []uint64{7, 9, 10, 8, 11}},
	} {
		t.Run(name, func(t *testing.T) {
			var o order.Once
			var got []uint64
			for i, n := range c.numbers {
				if o.Take(&logrecord.Record{Offset: int64(i), Sequence: n}) {
					got = append(got, n)
				}
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("took %d, want %d", got, c.want)
			}
		})
	}
}

// Each sequence number is accepted once per writer and partition, in any order.
func TestOnceSeparatesWritersAndPartitions(t *testing.T) {
	var o order.Once
	type id struct {
		partition int32
		writer    uint64
		number    uint64
	}
	had := map[id]bool{}
	for i := range int64(20_000) {
		r := logrecord.Record{Offset: i, Partition: rand.Int32N(2), Writer: rand.Uint64N(3), Sequence: 1 + rand.Uint64N(500)}
		at := id{r.Partition, r.Writer, r.Sequence}
		if got := o.Take(&r); got == had[at] {
			t.Fatalf("%+v: %v, though it was taken before: %v", at, got, had[at])
		}
		had[at] = true
	}
}

func TestNewest(t *testing.T) {
	var n order.Newest
	for i, c := range []struct {
		key    string
		number uint64
		want   bool
	}{
		{"a", 3, true}, {"b", 5, true}, {"a", 4, true}, {"a", 3, false}, {"b", 5, true}, {"c", 2, true}, {"a", 0, true},
		{"s", 9, true}, {"c", 3, true},
	} {
		if got := n.Take(&logrecord.Record{Key: []byte(c.key), Sequence: c.number}); got != c.want {
			t.Errorf("record %d, %v: %v", i, c, got)
		}
	}
}

func TestState(t *testing.T) {
	type rec struct {
		key     string
		version uint64
		value   string // "" for a tombstone; for a snapshot, its record count
	}
	for name, c := range map[string]struct {
		records []rec
		want    map[string]string
	}{
		"without versions": {
			[]rec{{"a", 0, "1"}, {"b", 0, "1"}, {"s", 0, ""}, {"b", 0, "2"}, {"c", 0, "1"}, {"c", 0, ""}},
			map[string]string{"b": "2"},
		},
		"stale record is ignored": {
			[]rec{{"a", 1, "1"}, {"a", 3, ""}, {"a", 2, "2"}, {"b", 4, "4"}, {"b", 2, ""}},
			map[string]string{"b": "4"},
		},
		"snapshot drops older keys": {
			[]rec{
				{"a", 1, "1"}, {"b", 4, "4"}, {"c", 7, "7"}, {"s", 5, "2"}, {"b", 5, "5"}, {"b", 5, "5"}, {"d", 5, "5"},
				{"a", 2, "2"}, {"s", 3, "0"},
			},
			map[string]string{"b": "5", "c": "7", "d": "5"},
		},
		"incomplete snapshot drops nothing": {
			[]rec{{"a", 1, "1"}, {"b", 4, "4"}, {"s", 5, "2"}, {"b", 5, "5"}, {"c", 6, "6"}},
			map[string]string{"a": "1", "b": "5", "c": "6"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var s order.State
			live := map[string]string{}
			for _, r := range c.records {
				value := []byte(r.value)
				if r.key == order.SnapshotKey {
					n, _ := strconv.Atoi(r.value)
					var err error
					if value, err = proto.Marshal(&rkcyv1.StateRecord{
						Kind: &rkcyv1.StateRecord_Snapshot{Snapshot: &rkcyv1.Snapshot{Records: uint32(n)}},
					}); err != nil {
						t.Fatal(err)
					}
				}
				if order.Replace(&s, live, &logrecord.Record{Key: []byte(r.key), Sequence: r.version, Value: value}) &&
					r.value != "" && r.key != order.SnapshotKey {
					live[r.key] = r.value
				}
			}
			if !maps.Equal(live, c.want) {
				t.Errorf("live = %v, want %v", live, c.want)
			}
		})
	}
}

func TestOnceForgetsOldGaps(t *testing.T) {
	var o order.Once
	take := func(n uint64) bool { return o.Take(&logrecord.Record{Offset: int64(n), Sequence: n}) }
	for n := uint64(2); n <= 10_000; n += 2 {
		take(n)
	}
	if repeat, old, recent := take(2), take(3), take(9_001); repeat || old || !recent {
		t.Errorf("taken: a repeat %v, an old gap %v, a recent gap %v", repeat, old, recent)
	}
}

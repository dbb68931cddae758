package logrecord_test

import (
	"maps"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
)

func TestSequence(t *testing.T) {
	e := logrecord.SequenceNumber
	for name, c := range map[string]struct{ numbers, want []uint64 }{
		"again":           {[]uint64{5, 6, 7, 6, 7, 8}, []uint64{5, 6, 7, 8}},
		"late":            {[]uint64{5, 1, 6, 2, 7}, []uint64{5, 6, 7}},
		"too early":       {[]uint64{5, 7, 8, 6, 7, 8, 9}, []uint64{5, 6, 7, 8, 9}},
		"before the next": {[]uint64{3, 4, 6, 5, 6}, []uint64{5, 6}},
		"next epoch":      {[]uint64{5, e(2, 1), 6, e(1, 1), e(2, 1), e(2, 2)}, []uint64{5, e(2, 1), e(2, 2)}},
		"gap in an epoch": {[]uint64{e(1, 2), 5, e(1, 1), e(1, 2)}, []uint64{5, e(1, 1), e(1, 2)}},
		"without numbers": {[]uint64{0, 5, 0, 9, 0}, []uint64{0, 5, 0, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			var s logrecord.Sequence
			s.Begin(4)
			var got []uint64
			for i, n := range c.numbers {
				if s.Take(&logrecord.Record{Offset: int64(i), Sequence: n}) {
					got = append(got, n)
				}
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("took %d, want %d", got, c.want)
			}
		})
	}
}

// taken returns the keys of the inner records that each kind of reader takes from a log.
func taken(log []logrecord.Record) map[string]string {
	keys := map[string]string{}
	readers := map[string]func(*logrecord.Record) bool{"Sequence": new(logrecord.Sequence).Take, "Once": new(order.Once).Take}
	for name, take := range readers {
		for offset, aggregate := range log {
			aggregate.Offset = int64(offset)
			for _, r := range aggregate.Split() {
				if take(&r) {
					keys[name] += string(r.Key)
				}
			}
		}
	}
	return keys
}

func TestMessagesThatShareANumberAreEachTakenOnce(t *testing.T) {
	var messages []logrecord.Record
	for _, key := range []string{"a", "b", "c"} {
		messages = append(messages, logrecord.Record{Key: []byte(key), Value: []byte("v"), Aggregatable: true})
	}
	aggregate := logrecord.Aggregate(messages)[0]
	aggregate.Writer, aggregate.Sequence = 1, 3
	want := map[string]string{"Sequence": "abc", "Once": "abc"}
	if got := taken([]logrecord.Record{aggregate, aggregate}); !maps.Equal(got, want) {
		t.Errorf("took %v, want %v", got, want)
	}
}

// Version 0.1.0 writes such records in a takeover, if the Kafka client has appended a commit twice.
func TestChangeRepeatedWithinARecordIsTakenOnce(t *testing.T) {
	for _, numbers := range []string{"1233", "1123", "12123", "123123"} {
		var changes []logrecord.Record
		for _, n := range []byte(numbers) {
			changes = append(changes, logrecord.Record{Key: []byte{n}, Value: []byte("v"), Sequence: uint64(n - '0')})
		}
		log := logrecord.AggregateChanges(changes)
		want := map[string]string{"Sequence": "123", "Once": "123"}
		if got := taken(log); len(log) != 1 || !maps.Equal(got, want) {
			t.Errorf("of the changes %s in %d records, readers took %v, want %v", numbers, len(log), got, want)
		}
	}
}

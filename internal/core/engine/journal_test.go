package engine

import (
	"strconv"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Replaying a journal tail advances the checkpoint's StorageEnd only if the replay wrote to the
// storage partition. Otherwise a new owner would wait forever for a record that does not exist.
func TestCheckpointAfterATail(t *testing.T) {
	storage := logrecord.TopicPartition{Topic: "storage"}
	for name, c := range map[string]struct {
		last       map[logrecord.TopicPartition]int64
		from, want int64
	}{
		"nothing":          {nil, 0, 0},
		"nothing new":      {nil, 5, 5},
		"the first record": {map[logrecord.TopicPartition]int64{storage: 0}, 0, 1},
		"an earlier one":   {map[logrecord.TopicPartition]int64{storage: 2}, 5, 5},
	} {
		if got := (Checkpoint{StorageEnd: c.from}).Follow(logrecord.TopicPartition{}, storage, NewTail(0),
			c.last); got.StorageEnd != c.want {
			t.Errorf("%s: the storage partition ends at %d, want %d", name, got.StorageEnd, c.want)
		}
	}
}

// A record from another program may have any bytes as a header key. The next owner must still be
// able to read the commit.
func TestCommitWithOddHeaderIsReadable(t *testing.T) {
	b := &Batch{Effects: Effects{Messages: []logrecord.Record{{
		Topic: "t", Value: []byte("v"), Headers: []logrecord.Header{{Key: "\xff"}},
	}}}}
	left := NewTail(0)
	if err := left.Add(b.Marshal(nil)); err != nil || len(left.Messages) != 1 || string(left.Messages[0].Value) != "v" {
		t.Errorf("%v, %v", left.Messages, err)
	}
}

// When the Kafka client resends a commit, the duplicate can land in the journal after later commits.
// The tail must skip a duplicate whose original precedes the checkpoint, because replaying it would
// restore locks that have since been released.
func TestTailSkipsCommitBeforeItsCheckpoint(t *testing.T) {
	left := NewTail(8)
	for _, offset := range []int64{7, 8} {
		b := &Batch{Offset: offset, state: []logrecord.Record{{Topic: "state", Key: []byte(strconv.FormatInt(offset, 10))}}}
		if err := left.Add(b.Marshal(nil)); err != nil {
			t.Fatal(err)
		}
	}
	if len(left.State) != 1 || string(left.State[0].Key) != "8" {
		t.Errorf("got the state records %v, want only the record of commit 8", left.State)
	}
}

// A copy may directly follow its original, or later commits, whose state it must not undo.
func TestTailSkipsRepeatedCommit(t *testing.T) {
	tp := logrecord.TopicPartition{Topic: "process"}
	left := NewTail(8)
	for _, offset := range []int64{8, 8, 10, 8} {
		n := uint64(offset)
		b := &Batch{
			Offset: offset,
			parts:  []position{{tp: tp, next: offset, changes: n}},
			state:  []logrecord.Record{{Topic: "state", Key: []byte("lock"), Sequence: n}},
			Effects: Effects{
				Changes:  []logrecord.Record{{Topic: "storage", Sequence: n}},
				Messages: []logrecord.Record{{Topic: "error"}}, // without a number, its receiver could not drop a copy
			},
		}
		if err := left.Add(b.Marshal(nil)); err != nil {
			t.Fatal(err)
		}
	}
	if len(left.Changes) != 2 || len(left.Messages) != 2 {
		t.Errorf("got %d changes and %d messages, want 2 of each", len(left.Changes), len(left.Messages))
	}
	if len(left.State) != 1 || left.State[0].Sequence != 10 {
		t.Errorf("got the state records %v, want only that of commit 10", left.State)
	}
	if got, want := left.parts[tp], (position{tp: tp, next: 10, changes: 10}); got != want {
		t.Errorf("the partition is at %+v, want %+v", got, want)
	}
}

package engine

import (
	"reflect"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestEpochClaimWinsOnlyIfFirstOfItsEpoch(t *testing.T) {
	state := logrecord.TopicPartition{Topic: "state"}
	at := func(offset int64, epoch, sequence uint64) logrecord.Record {
		r := Checkpoint{Epoch: epoch, Sequence: sequence}.Record(state)
		r.Offset = offset
		return r
	}
	for name, c := range map[string]struct {
		offset int64
		gap    []logrecord.Record
		wins   bool
	}{
		"directly after the read":              {10, nil, true},
		"after a late checkpoint":              {11, []logrecord.Record{at(10, 4, 9)}, true},
		"after a rival":                        {11, []logrecord.Record{at(10, 5, 0)}, false},
		"after a later epoch":                  {11, []logrecord.Record{at(10, 6, 3)}, false},
		"after a record that was deleted":      {12, []logrecord.Record{at(11, 4, 9)}, false},
		"after only records that were deleted": {12, nil, false},
		"before the end of the read":           {0, nil, false},
	} {
		b := &EpochClaim{State: state, First: Checkpoint{Epoch: 5}, ReadOffset: 10, Offset: c.offset}
		err := b.Decide(func(_, _ int64, fn func(logrecord.Record) error) error {
			for _, r := range c.gap {
				if err := fn(r); err != nil {
					return err
				}
			}
			return nil
		})
		if (err == nil) != c.wins {
			t.Errorf("%s: got %v, want a win: %v", name, err, c.wins)
		}
	}
}

func TestLosingCheckpointIsNotCurrent(t *testing.T) {
	winner := Checkpoint{
		Epoch: 5, Next: 7, Changes: 3, StorageEnd: 2, Writer: 1,
		Journal: logrecord.TopicPartition{Topic: "journal", Partition: 1}, From: 9,
		Announcement: 4, Crashes: 2, candidates: []poisonCandidate{{candidateID: candidateID{txn.NewID(), 1}, attempts: 2, lastMs: 3}},
	}
	var got Checkpoint
	for _, c := range []Checkpoint{{Epoch: 4}, winner, {Epoch: 5, Writer: 2}, {Epoch: 4, Sequence: 9}} {
		if err := got.Read(c.Record(logrecord.TopicPartition{})); err != nil {
			t.Fatal(err)
		}
	}
	if !reflect.DeepEqual(got, winner) {
		t.Errorf("got %+v, want %+v", got, winner)
	}
}

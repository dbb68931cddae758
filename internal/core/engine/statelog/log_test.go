package statelog

import (
	"math"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func value() *rkcyv1.StateRecord {
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Cancel{Cancel: &rkcyv1.Cancel{ExpiresMs: 1}}}
}

// emitted returns the keys that write emits, with "-" before tombstones.
func emitted(write func(Emit)) string {
	var keys []string
	write(func(key string, r *rkcyv1.StateRecord) {
		if r == nil {
			key = "-" + key
		}
		keys = append(keys, key)
	})
	return strings.Join(keys, " ")
}

func TestShortLivedRecordsAreNotWritten(t *testing.T) {
	l := New(logrecord.TopicPartition{})
	save := func(emit Emit) { l.Save(math.MaxInt, emit) }
	want := func(write func(Emit), want string) {
		t.Helper()
		if got := emitted(write); got != want {
			t.Errorf("emitted %q, want %q", got, want)
		}
	}
	for _, key := range []string{"batch", "checkpoint", "long"} {
		l.Set(key, value())
	}
	l.Set("batch", nil)
	want(l.Flush, "checkpoint long")
	l.Set("checkpoint", nil)
	want(l.Flush, "-checkpoint")
	want(save, "long")
	l.Set("long", nil)
	if invariant.Catch(func() { emitted(save) }) == nil {
		t.Error("Save before Flush violates no invariant")
	}
	want(l.Flush, "-long")
	want(save, "-long")
}

func TestSnapshotReplacesObsoleteRecords(t *testing.T) {
	l := New(logrecord.TopicPartition{})
	l.Set("a", value())
	emitted(l.Flush)
	for range 5 {
		l.CountCheckpoint()
	}
	if got := emitted(func(emit Emit) { l.Save(4, emit) }); got != KeySnapshot+" a" || l.NeedsSnapshot(4) {
		t.Errorf("emitted %q, want one snapshot", got)
	}
}

func TestReaderOrdersByVersionAndSurvivesTruncation(t *testing.T) {
	l := New(logrecord.TopicPartition{})
	r := NewReader(l)
	read := func(offset int64, key string, version uint64, record *rkcyv1.StateRecord, keys string, complete bool) {
		t.Helper()
		r.Advance(offset)
		r.Apply(key, version, record)
		if got := strings.Join(l.Keys(), " "); got != keys || r.Complete(offset+1) != complete {
			t.Errorf("after offset %d: keys %q and complete = %v, want %q and %v", offset, got, !complete, keys, complete)
		}
	}
	read(0, "a", 2, nil, "", true)
	read(1, "a", 1, value(), "", true) // from a former owner
	read(2, "b", 2, value(), "b", true)
	// The tombstone of b is deleted before the reader gets there.
	read(9, KeySnapshot, 4, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Snapshot{Snapshot: &rkcyv1.Snapshot{Records: 1}}}, "b", false)
	read(10, "c", 4, value(), "c", true)
	read(11, "d", 3, value(), "c", true)
	r.Finish()
	l.Set("c", nil)
	if emitted(l.Flush) != "-c" {
		t.Error("a restored record gets no tombstone")
	}
}

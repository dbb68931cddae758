package idempotency

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestRunningRecordIsSavedOnlyIfItOutlivesItsBatch(t *testing.T) {
	log := statelog.New(logrecord.TopicPartition{})
	r := NewRunning(logrecord.TopicPartition{}, log)
	for _, key := range []string{"short", "long"} {
		r.Begin(&rkcyv1.IdempotencyRecord{Key: key}, DigestOf(key))
	}
	if r.End("short") != DigestOf("short") || log.Dirty() {
		t.Error("End returns a wrong digest, or has written to the state log")
	}
	r.SaveFresh()
	if !slices.Equal(log.Keys(), []string{stateKey("long")}) || len(r.fresh) > 0 {
		t.Errorf("state records %q, and %d records are still fresh", log.Keys(), len(r.fresh))
	}
	r.Replace(&rkcyv1.IdempotencyRecord{Key: "long", Accepted: true})

	next := NewRunning(logrecord.TopicPartition{}, log)
	next.Restore(log.Get(stateKey("long")).GetIdempotencyRecord())
	if !next.Find("long").GetAccepted() {
		t.Errorf("restored %v, want the replaced record", next.Find("long"))
	}
	next.End("long")
	if log.Len() != 0 || next.Bytes() != 0 {
		t.Errorf("%d state records and %d bytes are left", log.Len(), next.Bytes())
	}
}

func TestKeyRunsAtMostOnce(t *testing.T) {
	r := NewRunning(logrecord.TopicPartition{}, statelog.New(logrecord.TopicPartition{}))
	begin := func() { r.Begin(&rkcyv1.IdempotencyRecord{Key: "k"}, DigestOf("k")) }
	if invariant.Catch(func() { r.End("k") }) == nil {
		t.Error("End without Begin violates no invariant")
	}
	begin()
	if invariant.Catch(begin) == nil {
		t.Error("a second Begin violates no invariant")
	}
}

func TestNewestRecordIsListedLikeTheOthers(t *testing.T) {
	r := NewRunning(logrecord.TopicPartition{}, statelog.New(logrecord.TopicPartition{}))
	begin := func(key string) { r.Begin(&rkcyv1.IdempotencyRecord{Key: key}, DigestOf(key)) }
	begin("a")
	begin("b")
	if n := len(slices.Collect(r.AllAwaited())); n != 2 {
		t.Errorf("%d records are awaited, want 2", n)
	}
	begin("c")
	r.End("b")
	if keys := r.Keys(); !slices.Equal(keys, []string{"a", "c"}) {
		t.Errorf("the keys are %q, want a and c", keys)
	}
}

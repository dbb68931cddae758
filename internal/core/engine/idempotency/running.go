package idempotency

import (
	"bytes"
	"iter"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// runningOverhead is the memory that a running record needs besides its key, in bytes.
const runningOverhead = 400

// maxFreeRecords limits Running.free.
const maxFreeRecords = 256

// Running holds the idempotency records of the unfinished transactions that a partition
// coordinates, and writes them to the state log. Records must not be modified once they are added.
type Running struct {
	partition logrecord.TopicPartition
	log       *statelog.Log
	byKey     map[string]*runningRecord
	// newest is the record of the last Begin, or nil. Most transactions end before the next one begins, so it enters
	// byKey only then.
	newest *runningRecord
	bytes  int64
	// awaited counts the records for which IsAwaited is true.
	awaited int
	// fresh lists the records that the batch being built has added. Most transactions end in
	// the same batch, so their records are never written.
	fresh []*runningRecord
	// free lists the records that ended in the batch that added them. The state log has never seen them.
	free []*runningRecord
}

type runningRecord struct {
	// record is nil after End.
	record *rkcyv1.IdempotencyRecord
	digest Digest
	// saved is set once the record is in the state log.
	saved bool
	// first is the memory that Blank returns.
	first rkcyv1.IdempotencyRecord
}

// NewRunning returns an empty set.
func NewRunning(partition logrecord.TopicPartition, log *statelog.Log) *Running {
	return &Running{partition: partition, log: log, byKey: map[string]*runningRecord{}}
}

func stateKey(key string) string { return string(rune(statelog.KindIdempotency)) + key }

// Keys returns the keys of all records, sorted.
func (r *Running) Keys() []string {
	r.indexNewest()
	return slices.Sorted(maps.Keys(r.byKey))
}

func (r *Running) indexNewest() {
	if one := r.newest; one != nil {
		r.byKey[one.record.GetKey()], r.newest = one, nil
	}
}

func (r *Running) find(key string) *runningRecord {
	if r.newest != nil && r.newest.record.GetKey() == key {
		return r.newest
	}
	return r.byKey[key]
}

// Bytes returns the estimated memory of all records.
func (r *Running) Bytes() int64 { return r.bytes }

// IsAwaited reports whether a cut must wait for the outcome of rec's transaction, just as it waits for
// the marker that releases a lock. Accepted work and sagas are not awaited: they can take days, and
// pausing the coordinator partition during that time would stall every database. Their outcomes reach
// the cut as Pending records instead.
func IsAwaited(rec *rkcyv1.IdempotencyRecord) bool {
	return rec != nil && !rec.GetAccepted() && !rec.GetSaga() && rec.GetOutcome() == nil
}

// Awaited returns the number of records for which IsAwaited is true.
func (r *Running) Awaited() int { return r.awaited }

// AllAwaited yields the records for which IsAwaited is true, in any order.
func (r *Running) AllAwaited() iter.Seq[*rkcyv1.IdempotencyRecord] {
	return func(yield func(*rkcyv1.IdempotencyRecord) bool) {
		if r.awaited == 0 {
			return
		}
		r.indexNewest()
		for _, one := range r.byKey {
			if IsAwaited(one.record) && !yield(one.record) {
				return
			}
		}
	}
}

func (r *Running) countAwaited(rec *rkcyv1.IdempotencyRecord, delta int) {
	if IsAwaited(rec) {
		r.awaited += delta
	}
}

// Find returns the record of a key, or nil.
func (r *Running) Find(key string) *rkcyv1.IdempotencyRecord {
	if one := r.find(key); one != nil {
		return one.record
	}
	return nil
}

// Of returns the record of a key if it belongs to the given transaction, and otherwise nil.
func (r *Running) Of(key string, txnID []byte) *rkcyv1.IdempotencyRecord {
	if rec := r.Find(key); bytes.Equal(rec.GetTxnId(), txnID) {
		return rec
	}
	return nil
}

// Blank returns memory for the record of the next call of Begin.
func (r *Running) Blank() *rkcyv1.IdempotencyRecord { return &r.next().first }

func (r *Running) next() *runningRecord {
	if len(r.free) == 0 {
		r.free = append(r.free, &runningRecord{})
	}
	return r.free[len(r.free)-1]
}

// Begin adds the record of a new key, whose digest is d.
func (r *Running) Begin(rec *rkcyv1.IdempotencyRecord, d Digest) {
	one := r.next()
	r.free, one.record, one.digest = r.free[:len(r.free)-1], rec, d
	r.add(one)
	r.fresh = append(r.fresh, one)
}

// Restore adds a record from the state log.
func (r *Running) Restore(rec *rkcyv1.IdempotencyRecord) {
	r.add(&runningRecord{record: rec, digest: DigestOf(rec.GetKey()), saved: true})
}

func (r *Running) add(one *runningRecord) {
	key := one.record.GetKey()
	r.indexNewest()
	if r.byKey[key] != nil {
		invariant.Fail(r.partition, "two running transactions have the idempotency key %q", key)
	}
	r.newest = one
	r.bytes += int64(len(key) + runningOverhead)
	r.countAwaited(one.record, 1)
}

// Replace replaces the record with the same key.
func (r *Running) Replace(rec *rkcyv1.IdempotencyRecord) {
	one := r.mustFind(rec.GetKey())
	r.countAwaited(one.record, -1)
	r.countAwaited(rec, 1)
	one.record = rec
	r.save(one)
}

// End removes the record of a key, and returns the digest of the key.
func (r *Running) End(key string) Digest {
	one := r.mustFind(key)
	if one == r.newest {
		r.newest = nil
	} else {
		delete(r.byKey, key)
	}
	r.bytes -= int64(len(key) + runningOverhead)
	r.countAwaited(one.record, -1)
	one.record = nil
	if one.saved { // a record that the state log has never seen needs no tombstone
		r.log.Set(stateKey(key), nil)
	}
	return one.digest
}

// SaveFresh is called at the end of a batch. It writes the records that the batch added to the
// state log, unless their transactions have already ended.
func (r *Running) SaveFresh() {
	for _, one := range r.fresh {
		switch {
		case one.saved: // Replace has written it, and the state log may still refer to its memory
		case one.record != nil: // its transaction continues beyond this batch
			r.save(one)
		case len(r.free) < maxFreeRecords: // it has ended unseen, so its memory can be reused
			*one = runningRecord{}
			r.free = append(r.free, one)
		}
	}
	clear(r.fresh)
	r.fresh = r.fresh[:0]
}

func (r *Running) mustFind(key string) *runningRecord {
	one := r.find(key)
	if one == nil {
		invariant.Fail(r.partition, "no running transaction has the idempotency key %q", key)
	}
	return one
}

func (r *Running) save(one *runningRecord) {
	one.saved = true
	r.log.Set(stateKey(one.record.GetKey()),
		&rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_IdempotencyRecord{IdempotencyRecord: one.record}})
}

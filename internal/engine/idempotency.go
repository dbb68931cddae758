package engine

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Keys of the state records for idempotency.
const (
	stateEntry  = 'i'
	stateBounds = "b"
)

func entryKey(key string) string { return string(rune(stateEntry)) + key }

const (
	// entryOverheadBytes is the memory that a running record needs besides its key.
	entryOverheadBytes = 400
	// maxOutcomeBytes is the size of the largest response that is stored for retries.
	maxOutcomeBytes = 256 << 10
	// maxWaiters is the number of retries that may wait for one transaction.
	maxWaiters = 100

	// Records that the database already has stay in memory for recentTime, as long as they
	// fill less than 1/recentShare of the partition's limit. That saves lookups for quick
	// retries, and for new keys that were delayed or come from a slow clock.
	recentTime  = 30 * time.Second
	recentShare = 8
)

// claims holds the idempotency records of the keys that a partition coordinates.
//
// The record of a running transaction is a state record. When the transaction
// ends, the record moves to completed, and from there to the database.
type claims struct {
	running map[string]*runningEntry
	// bytes is the memory used by running.
	bytes int64
	// fresh lists the records created in the current batch. Most of them complete
	// in it too, and never become state records.
	fresh     []*runningEntry
	completed *idempotency.Store
	// scannedMs is when the filter of completed was last rebuilt, Unix time in ms.
	scannedMs int64
}

type runningEntry struct {
	*rkcyv1.IdempotencyRecord
	digest idempotency.Digest
	// saved is set once the record is in the state log, which shares Entry: do not modify it.
	saved bool
	ended bool
}

func newClaims() claims {
	return claims{running: map[string]*runningEntry{}, completed: idempotency.NewStore()}
}

func (c *claims) add(en *runningEntry) {
	c.running[en.GetKey()] = en
	c.bytes += int64(len(en.GetKey()) + entryOverheadBytes)
}

// restore adds a state record of a previous owner.
func (c *claims) restore(en *rkcyv1.IdempotencyRecord) {
	c.add(&runningEntry{IdempotencyRecord: en, digest: idempotency.DigestOf(en.GetKey()), saved: true})
}

// saveEntry writes a running record to the state log.
func (e *Engine) saveEntry(p *partition, en *runningEntry) {
	en.saved, p.touched = true, true
	p.state.set(entryKey(en.GetKey()), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_IdempotencyRecord{IdempotencyRecord: en.IdempotencyRecord}})
}

// removeEntry removes a running record.
func (e *Engine) removeEntry(p *partition, en *runningEntry) {
	delete(p.claims.running, en.GetKey())
	p.claims.bytes -= int64(len(en.GetKey()) + entryOverheadBytes)
	en.ended, p.touched = true, true
	if en.saved {
		p.state.set(entryKey(en.GetKey()), nil)
	}
}

// lookUpKeys evicts completed records, and then calls load once for the idempotency keys
// among inputs that may be in the database. Call it between begin and process. Records are
// evicted nowhere else, so the result holds until the next call.
func (e *Engine) lookUpKeys(inputs []*message, load func(keys []string) KeyLookup) {
	for _, p := range e.order {
		applied := p.instances.Applied()
		if e.cfg.evictUnflushedKeys {
			applied = p.changes
		}
		p.claims.completed.Evict(applied, e.nowMs-recentTime.Milliseconds(), e.cfg.IdempotencyBytes/recentShare)
	}
	var keys []string
	var result *KeyLookup
	for _, in := range inputs {
		in.lookup = nil
		if in.fault != nil || !in.visit.GetCheckIdempotency() || in.part.concern.Retired != nil {
			continue
		}
		if key := in.visit.GetTxn().GetIdempotency().GetKey(); in.part.claims.completed.NeedsLookup(key) {
			if result == nil {
				result = &KeyLookup{}
			}
			keys, in.lookup = append(keys, key), result
		}
	}
	if result != nil {
		e.stats.KeyLookups += uint64(len(keys))
		*result = load(keys)
	}
}

// findEntry returns the record of a key, or nil if the key is new.
func (e *Engine) findEntry(p *partition, key string, digest idempotency.Digest) (*rkcyv1.IdempotencyRecord, *txn.Error) {
	if en := p.claims.running[key]; en != nil {
		return en.IdempotencyRecord, nil
	}
	en, err := p.claims.completed.Find(digest)
	if err != nil {
		return nil, txn.Errorf(errcode.DataLoss, "idempotency key %q: %w", key, err)
	}
	if en != nil || !p.claims.completed.NeedsLookup(key) || e.cfg.keyLookupsOff {
		return en, nil
	}
	lookup := e.current.lookup
	switch {
	case lookup == nil:
		return nil, txn.Errorf(errcode.Unavailable, "idempotency key %q has not been looked up; retry with the same key", key)
	case lookup.Err != nil:
		// An earlier request with this key may have taken effect.
		return nil, txn.AsError(lookup.Err).With(errdetail.Outcome, errdetail.OutcomeUnknown)
	case lookup.Found[key] != nil:
		return lookup.Found[key], nil
	}
	if ms, ok := idempotency.Timestamp(key); ok && ms < lookup.Since.UnixMilli() {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"idempotency key %q is a UUIDv7 from %s, and records from before %s have expired; check whether the request took effect, then use a new key",
			key, time.UnixMilli(ms).UTC().Format(time.RFC3339), lookup.Since.UTC().Format(time.RFC3339)).
			With(errdetail.Outcome, errdetail.OutcomeUnknown)
	}
	return nil, nil
}

// claim starts a transaction if it is the first with its idempotency key.
// Otherwise the transaction gets the response of the first one.
func (e *Engine) claim(p *partition, v *rkcyv1.Visit) {
	t := v.GetTxn()
	want := t.GetIdempotency()
	digest := idempotency.DigestOf(want.GetKey())
	en, err := e.findEntry(p, want.GetKey(), digest)
	known := bytes.Equal(en.GetTxnId(), t.GetId()) || slices.ContainsFunc(en.GetWaiters(), func(w *rkcyv1.WaitingRetry) bool {
		return bytes.Equal(w.GetTxnId(), t.GetId())
	})
	if known {
		e.stats.Duplicates++
		return
	}
	p.touched = true
	switch {
	case err != nil:
		e.rejectClaim(p, v, err)
	case want.GetProbe() && (en == nil || bytes.Equal(en.GetFingerprint(), want.GetFingerprint())):
		e.reply(t.GetReplyTo(), probed(en, t.GetId()), nil)
	case en == nil && isAccepted(v) && e.mayHaveExpired(t):
		e.rejectClaim(p, v, txn.Errorf(errcode.FailedPrecondition,
			"the request was submitted at %s, so the record of an earlier one with idempotency key %q may have expired; check whether that took effect, then redrive or discard the dead letter",
			time.UnixMilli(t.GetSubmitTimeMs()).UTC().Format(time.RFC3339), want.GetKey()).With(errdetail.Outcome, errdetail.OutcomeUnknown))
	case en == nil && !isAccepted(v) && t.GetDeadlineMs() < e.nowMs:
		e.answer(v, protocol.Reject(v, errDeadline(v)).Response)
	case en == nil && p.claims.bytes+p.claims.completed.Bytes() > e.cfg.IdempotencyBytes:
		e.stats.Shed++
		e.rejectClaim(p, v, txn.Errorf(errcode.ResourceExhausted,
			"more than %d MiB of idempotency records wait for their transactions or for the database, the limit of a partition; try again later", e.cfg.IdempotencyBytes>>20))
	case en == nil:
		started := &runningEntry{digest: digest, IdempotencyRecord: &rkcyv1.IdempotencyRecord{
			Key: want.GetKey(), Fingerprint: want.GetFingerprint(), Signature: want.GetSignature(), TxnId: t.GetId(), Accepted: isAccepted(v),
		}}
		p.claims.add(started)
		p.claims.fresh = append(p.claims.fresh, started)
		// Reserve room for the state record, which saveClaims writes even if the batch is full.
		e.outBytes += 2*len(want.GetKey()) + len(want.GetFingerprint()) + len(want.GetSignature()) + len(t.GetId()) + around + recordOverhead
		if isDirect(&e.current.record) {
			e.from = nil // it did not come through the log, so it must not overtake updates of a parent
		}
		e.forward(&rkcyv1.Visit{Txn: t, Attempt: v.GetAttempt()})
	case !bytes.Equal(en.GetFingerprint(), want.GetFingerprint()):
		e.answer(v, protocol.Reject(v, txn.Errorf(errcode.InvalidArgument,
			"idempotency key %q was used with another request; use a new key for a new request", want.GetKey()).
			With(errdetail.Field, "idempotency_key")).Response)
	case en.GetOutcome() != nil:
		e.stats.Repeats++
		e.answer(v, repeated(en, t.GetId()))
	case isAccepted(v) && !en.GetAccepted(): // a waiter would share a failure that an outage causes
		e.retryClaim(p, v)
	case len(en.GetWaiters()) >= maxWaiters:
		e.stats.Shed++
		e.answer(v, protocol.Reject(v, txn.Errorf(errcode.ResourceExhausted,
			"%d repeats of the request wait for its outcome; try again later", maxWaiters)).Response)
	default:
		e.stats.Repeats++
		first := p.claims.running[want.GetKey()]
		first.IdempotencyRecord = proto.CloneOf(en)
		first.Waiters = append(first.Waiters, &rkcyv1.WaitingRetry{TxnId: t.GetId(), ReplyTo: t.GetReplyTo()})
		e.saveEntry(p, first)
	}
}

// repeated returns the response to a retry.
func repeated(en *rkcyv1.IdempotencyRecord, retryID []byte) *rkcyv1.Response {
	r := proto.CloneOf(en.GetOutcome())
	r.OriginalTxnId, r.TxnId, r.Signature = en.GetTxnId(), retryID, en.GetSignature()
	return r
}

// probed returns the response to a probe for an idempotency record, which may be nil.
func probed(en *rkcyv1.IdempotencyRecord, asker []byte) *rkcyv1.Response {
	if en == nil {
		return &rkcyv1.Response{TxnId: asker, Error: txn.Errorf(errcode.NotFound, "the probe found no idempotency record").ToProto()}
	}
	return &rkcyv1.Response{TxnId: asker, OriginalTxnId: en.GetTxnId(), Signature: en.GetSignature()}
}

// outcome records how a transaction ended, and responds to the retries that wait for it.
// It returns false if the batch has filled up first; the remaining waiters stay in the record.
func (e *Engine) outcome(p *partition, o *rkcyv1.Outcome) bool {
	en, response := p.claims.running[o.GetKey()], o.GetResponse()
	if en == nil || !bytes.Equal(en.GetTxnId(), response.GetTxnId()) {
		return true // a read can run twice; its first outcome counts
	}
	done := &rkcyv1.IdempotencyRecord{Key: en.GetKey(), Fingerprint: en.GetFingerprint(), Signature: en.GetSignature(), TxnId: en.GetTxnId(), Outcome: response}
	for i, w := range en.GetWaiters() {
		if e.mustPause() {
			en.IdempotencyRecord = proto.CloneOf(en.IdempotencyRecord)
			en.Waiters = en.GetWaiters()[i:]
			e.saveEntry(p, en)
			return false
		}
		e.reply(w.GetReplyTo(), repeated(done, w.GetTxnId()), nil)
	}
	if protocol.MayRunAgain(response.GetError()) {
		e.removeEntry(p, en)
		return true
	}
	if mayBeLarge(response) && proto.Size(response) > maxOutcomeBytes {
		done.Outcome = &rkcyv1.Response{TxnId: en.GetTxnId(), Error: txn.Errorf(errcode.FailedPrecondition,
			"the request took effect, but its answer was larger than %d bytes and was not kept for a repeat", maxOutcomeBytes).ToProto()}
	}
	if response.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaStuck {
		en.IdempotencyRecord = done // the saga ends a second time, and completed records are immutable
		e.saveEntry(p, en)
		return true
	}
	e.removeEntry(p, en)
	size, err := p.claims.completed.Add(en.digest, done)
	serialized(nil, err)
	e.outBytes += size
	if p.claims.completed.Full() {
		e.finishBlock(p)
	}
	return true
}

// mayBeLarge reports whether r could exceed maxOutcomeBytes. It is cheaper than proto.Size.
func mayBeLarge(r *rkcyv1.Response) bool {
	const resultOverhead = 32
	size := 0
	for _, result := range r.GetResults() {
		size += len(result.GetValue()) + resultOverhead
	}
	return r.GetError() != nil || size > maxOutcomeBytes/2
}

// saveClaims adds the idempotency records of p to the batch that is being finished.
func (e *Engine) saveClaims(p *partition) {
	for _, en := range p.claims.fresh {
		if !en.ended && !en.saved {
			e.saveEntry(p, en)
		}
	}
	clear(p.claims.fresh)
	p.claims.fresh = p.claims.fresh[:0]
	e.finishBlock(p)
}

// finishBlock emits the open block of completed records as the partition's next change.
func (e *Engine) finishBlock(p *partition) {
	block := p.claims.completed.Finish(p.changes+1, e.nowMs, e.cfg.IdempotencyWindow().Milliseconds())
	if block == nil {
		return
	}
	p.changes++
	e.out.Changes = append(e.out.Changes, blockRecord(p.concern.Topics.Storage, p.tp.Partition, p.changes, block))
	if !e.cfg.keyBoundsOff {
		p.state.set(stateBounds, boundsRecord(p.claims.completed.Bounds()))
	}
}

// blockRecord returns the storage record for a block. No instance key contains NUL.
// The number is part of the key because the keys in an aggregated record must differ.
func blockRecord(topic string, partition int32, number uint64, block *rkcyv1.IdempotencyBlock) record.Record {
	return record.Record{
		Topic: topic, Partition: partition, Sequence: number, Key: binary.AppendUvarint([]byte("\x00keys"), number),
		Value: serialized(wire.AppendChange(nil, &rkcyv1.Change{Idempotency: block})),
	}
}

func boundsRecord(b *rkcyv1.IdempotencyBounds) *rkcyv1.StateRecord {
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_IdempotencyBounds{IdempotencyBounds: b}}
}

// moveBlock distributes the records of an unflushed block over the new partitions.
func (m *Mover) moveBlock(block *rkcyv1.IdempotencyBlock) error {
	entries, err := idempotency.Entries(block)
	if err != nil {
		return fmt.Errorf("storage topic %s: %w", m.move.From.Storage, err)
	}
	builders := make([]idempotency.Builder, m.move.Partitions)
	for _, en := range entries {
		if err := builders[m.partition(protocol.CoordinatorKey(en.GetKey()))].Add(idempotency.DigestOf(en.GetKey()), en); err != nil {
			return err
		}
	}
	for i := range m.move.Partitions {
		if builders[i].Len() == 0 {
			continue
		}
		m.numbers[i]++
		// The same time yields the same classification, so the old bounds still cover the keys.
		r := blockRecord(m.move.To.Storage, i, m.numbers[i], builders[i].Finish(block.GetTimeMs(), block.GetWindowMs()))
		r.Headers = []record.Header{{Key: record.Again}}
		m.blocks = append(m.blocks, r)
		if err := m.grow(int64(len(r.Value))); err != nil {
			return err
		}
	}
	return nil
}

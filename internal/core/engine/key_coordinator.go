package engine

import (
	"bytes"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// maxOutcomeBytes is the size of the largest response that is stored for retries.
	maxOutcomeBytes = 256 << 10
	// maxWaitingRetries is the number of retries that may wait for one transaction.
	maxWaitingRetries = 100

	// Idempotency records that are already in the database stay in memory for recentTime, as long
	// as they use less than 1/recentShare of the partition's limit. This avoids database lookups
	// for quick retries, and for new keys whose timestamps are slightly old because of a delay or a
	// slow clock.
	recentTime  = 30 * time.Second
	recentShare = 8
)

// partitionKeys holds the idempotency records of the keys that a partition coordinates. When a transaction
// ends, its record moves from the "running" field to the "completed" field, and from there to the database. The
// latter field also holds the outcome records that have no key.
type partitionKeys struct {
	running   *idempotency.Running
	completed *idempotency.Store
	// cutNumber is the cut number of the records in the block that the completed store is currently filling.
	cutNumber uint64
	// lastKeyless is the sequence number of the last block without keys, and awaited is what awaitedChanges returned before it.
	lastKeyless, awaited uint64
	// scanMs is when the Bloom filter of the completed store was last rebuilt, in Unix ms.
	scanMs int64
}

func (k *partitionKeys) bytes() int64 { return k.running.Bytes() + k.completed.Bytes() }

// keyCoordinator makes sure that only one transaction runs for each idempotency key, and gives its
// response to the retries.
type keyCoordinator struct {
	env    *environment
	out    *output
	loader *loader
	direct directKey
}

// evict evicts completed records. It discards the results of earlier lookups, because they lack any record that has been
// added since.
func (k *keyCoordinator) evict() {
	clear(k.loader.lookups)
	cfg := &k.env.cfg
	for _, p := range k.env.sorted {
		applied := p.instances.Applied()
		if cfg.disabled.Has(failpoint.KeyPinning) { // a negative control of the simulation
			applied = p.changes
		}
		p.keys.completed.Evict(applied, k.env.nowMs-quantity.CeilMs(recentTime), k.env.outcomeLimit(p)/recentShare)
	}
}

// find returns the record of a key, or nil if the key is new.
func (k *keyCoordinator) find(p *partition, want *rkcyv1.Idempotency, digest idempotency.Digest) (*rkcyv1.IdempotencyRecord, *txn.Error) {
	key := want.GetKey()
	if rec := p.keys.running.Find(key); rec != nil {
		return rec, nil
	}
	rec, err := p.keys.completed.Find(key, digest)
	if err != nil {
		return nil, txn.Errorf(errcode.DataLoss, "idempotency key %q: %w", key, err)
	}
	// A key that is not in memory is new if the horizon or the filter proves that the database lacks it too.
	if rec != nil || !p.keys.completed.NeedsLookup(key) || k.env.cfg.disabled.Has(failpoint.KeyLookups) {
		return rec, nil
	}
	lookup := k.loader.lookups[instanceRef{p, key}]
	switch {
	case lookup == nil:
		invariant.Fail(p.tp, "idempotency key %q is checked before it has been looked up", key)
	case lookup.Err != nil:
		// Report the outcome as unknown: an earlier request with this key may have taken effect.
		return nil, txn.AsError(lookup.Err).With(errdetail.Outcome, errdetail.OutcomeUnknown)
	case lookup.Found[key] != nil:
		return lookup.Found[key], nil
	}
	// The database has no record, but may have had one. Treating the key as new could run the request twice. A redrive
	// is checked by mayHaveExpired instead.
	ms, dated := idempotency.Timestamp(key)
	if dated && ms < quantity.CeilUnixMs(lookup.Since) && want.GetRedrive() == nil {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"the idempotency key is a UUIDv7 from %s, and records from before %s have expired; "+
				"check whether the request took effect, then use a new key",
			time.UnixMilli(ms).UTC().Format(time.RFC3339), lookup.Since.UTC().Format(time.RFC3339)).
			With(errdetail.Outcome, errdetail.OutcomeUnknown)
	}
	return nil, nil
}

// check handles a visit that checks an idempotency key. If the transaction may run, check returns its
// first visit. Otherwise it responds, now or later, and returns nil. If overBudget is not nil, a retry gets that error in
// place of the stored response.
func (k *keyCoordinator) check(p *partition, v *rkcyv1.Visit, overBudget *txn.Error) (first *rkcyv1.Visit) {
	t := v.GetTxn()
	want := t.GetIdempotency()
	digest := idempotency.DigestOf(want.GetKey())
	rec, err := k.find(p, want, digest)
	known := bytes.Equal(rec.GetTxnId(), t.GetId()) || slices.ContainsFunc(rec.GetWaiters(), func(w *rkcyv1.WaitingRetry) bool {
		return bytes.Equal(w.GetTxnId(), t.GetId())
	})
	// A second copy of the same transaction is not a retry. The first copy gets the response, and would otherwise get two.
	if known {
		k.env.stats.Duplicates++
		return nil
	}
	p.touched = true
	lookup := k.loader.lookups[instanceRef{p, want.GetKey()}]
	if err == nil {
		p.loads.forgetFailure(want.GetKey())
	}
	isFree := rec == nil || supersedes(want, rec)
	switch {
	case err != nil && lookup != nil && lookup.Err != nil && txnstate.IsAccepted(v): // whatever is wrong with the database
		p.loads.failure = loadFailure{key: want.GetKey(), err: err, timeMs: k.env.nowMs}
		k.checkLater(p, v)
	case err != nil:
		k.reject(p, v, err)
	case isFree && want.GetRepeatOnly() && want.GetCloses():
		k.close(p, v, digest)
	case isFree && want.GetRepeatOnly():
		k.respondError(p, v, txnstate.ErrNothingToRepeat())
	case isFree:
		return k.begin(p, v, digest)
	case overBudget != nil:
		k.reject(p, v, overBudget)
	default:
		k.repeat(p, v, rec)
	}
	return nil
}

// supersedes reports whether a request is a redrive that runs although its key has the record rec. That record must be
// the failure of an earlier run, which had no effect. Lookups return the newest record of a key, so once the redrive
// has ended, all repeats of the request get its outcome.
func supersedes(want *rkcyv1.Idempotency, rec *rkcyv1.IdempotencyRecord) bool {
	failure := rec.GetOutcome().GetError()
	return want.GetRedrive().GetNumber() > rec.GetRedrive() && failure != nil && !txnstate.MayHaveEffects(failure)
}

// begin records a new key, and turns v into the first visit of its transaction. It returns v, or nil if it is rejected.
func (k *keyCoordinator) begin(p *partition, v *rkcyv1.Visit, digest idempotency.Digest) *rkcyv1.Visit {
	t, accepted := v.GetTxn(), txnstate.IsAccepted(v)
	want := t.GetIdempotency()
	switch limit := k.env.outcomeLimit(p); {
	case accepted && k.mayHaveExpired(t):
		// Only accepted work can arrive this late. Any other request has missed its deadline by then.
		k.reject(p, v, txn.Errorf(errcode.FailedPrecondition,
			"the request was submitted at %s, so the record of an earlier one with its idempotency key may have expired; "+
				"check whether that took effect%s", time.UnixMilli(t.GetSubmitTimeMs()).UTC().Format(time.RFC3339),
			staffnote.New("the key is stored as %q; redrive or discard the dead letter", want.GetKey())).
			With(errdetail.Outcome, errdetail.OutcomeUnknown))
		return nil
	case !accepted && t.GetDeadlineMs() < k.env.nowMs:
		// The key gets no record, so a retry can still use it.
		k.respondError(p, v, txnstate.ErrDeadline(v))
		return nil
	case p.keys.bytes() > limit:
		k.env.stats.Shed++
		k.reject(p, v, txnstate.ErrOverloaded(
			"the partition has reached its limit: more than %d MiB of idempotency records are waiting for their "+
				"transactions or for the database", limit>>20))
		return nil
	}
	p.keys.running.Begin(runningRecord(p.keys.running.Blank(), v), digest)
	// Reserve room for the state record, which flush writes even if the batch is full.
	k.out.bytes += 2*len(want.GetKey()) + len(want.GetFingerprint()) + len(want.GetSignature()) + len(t.GetId()) +
		fieldOverhead + statelog.RecordOverhead
	// From here on it is an ordinary first visit, so it must not check the key again.
	*v = rkcyv1.Visit{Txn: t, Attempt: v.GetAttempt(), Target: v.GetTarget()}
	return v
}

// close gives a free key a completed record, so that no attempt that is still in transit can run. The response is in
// the same batch, and so is sent only once the record is committed.
func (k *keyCoordinator) close(p *partition, v *rkcyv1.Visit, digest idempotency.Digest) {
	if k.env.cfg.disabled.Has(failpoint.KeyClosing) { // a negative control of the simulation
		k.respondError(p, v, txnstate.ErrKeyClosed())
		return
	}
	if k.begin(p, v, digest) == nil {
		return
	}
	r := txnstate.Failure(v, txnstate.ErrKeyClosed())
	k.out.replyTo(v, r)
	k.complete(p, v.GetTxn().GetIdempotency().GetKey(), r, nil) // without the visit, because a lookup has no place in the history
}

// runningRecord makes rec the idempotency record of the unfinished transaction of v, and returns it.
func runningRecord(rec *rkcyv1.IdempotencyRecord, v *rkcyv1.Visit) *rkcyv1.IdempotencyRecord {
	key := v.GetTxn().GetIdempotency()
	*rec = rkcyv1.IdempotencyRecord{
		Key: key.GetKey(), Fingerprint: key.GetFingerprint(), Signature: key.GetSignature(), TxnId: v.GetTxn().GetId(),
		Accepted: txnstate.IsAccepted(v), Saga: !txnstate.IsIsolated(v.GetTxn()), Redrive: key.GetRedrive().GetNumber(),
	}
	return rec
}

// isAwaited returns idempotency.IsAwaited for the runningRecord of v, without building it.
func isAwaited(v *rkcyv1.Visit) bool {
	return !txnstate.IsAccepted(v) && txnstate.IsIsolated(v.GetTxn())
}

// repeat handles a request whose idempotency key already has the record rec. A retry receives the stored
// response, or waits for the original transaction to end. A different request that reuses the key is rejected.
func (k *keyCoordinator) repeat(p *partition, v *rkcyv1.Visit, rec *rkcyv1.IdempotencyRecord) {
	t := v.GetTxn()
	want := t.GetIdempotency()
	// The outcome of a closed key is true of every request.
	matchesAny := want.GetRepeatOnly() && len(want.GetFingerprint()) == 0 || txnstate.IsKeyClosed(rec.GetOutcome())
	switch {
	case !matchesAny && !bytes.Equal(rec.GetFingerprint(), want.GetFingerprint()):
		// The stored response would answer a question that this caller has not asked.
		k.respondError(p, v, txn.Errorf(errcode.InvalidArgument,
			"the idempotency key was used with another request or by another caller; use a new key for a new request").
			With(errdetail.Field, "idempotency_key"))
	case rec.GetOutcome() != nil: // the transaction has ended, or its saga is stuck
		k.env.stats.Repeats++
		k.out.respond(p, v, retryResponse(rec, rec.GetOutcome(), t.GetId()))
	case t.GetCall().GetFunction() == txnstate.LookupFunction && !idempotency.IsAwaited(rec):
		// A saga or accepted work can run for months, and the lookup needs to know only that it exists.
		running := txnstate.Failure(v, txn.Errorf(errcode.FailedPrecondition, "the transaction of the key is still running").
			With(errdetail.Outcome, errdetail.OutcomeUnknown))
		k.out.respond(p, v, retryResponse(rec, running, t.GetId()))
	case txnstate.IsAccepted(v) && !rec.GetAccepted():
		// This retry is accepted work, but the original request is not. Check again later instead
		// of sharing the original's outcome: an outage could fail the original, and accepted work
		// must not fail for that reason.
		k.checkLater(p, v)
	case len(rec.GetWaiters()) >= maxWaitingRetries: // each one enlarges the record, which is written again in full
		// This is not counted as shed. One client can cause it at will, and must not make status report a full processor.
		k.respondError(p, v, txn.Errorf(errcode.ResourceExhausted,
			"%d retries of the request are already waiting for its outcome; try again later", maxWaitingRetries).
			With(errdetail.Outcome, errdetail.OutcomeUnknown))
	default:
		k.env.stats.Repeats++
		rec = codec.Clone(rec) // the state log may still refer to the old one
		rec.Waiters = append(rec.Waiters, &rkcyv1.WaitingRetry{TxnId: t.GetId(), ReplyTo: t.GetReplyTo()})
		p.keys.running.Replace(rec)
	}
}

func (k *keyCoordinator) respondError(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	k.out.respond(p, v, txnstate.Failure(v, err))
}

// reject fails a request whose idempotency key cannot be checked or stored. If no caller is waiting
// (accepted work), it schedules a retry instead, or writes a dead letter if the error is permanent.
func (k *keyCoordinator) reject(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	if txnstate.IsAccepted(v) {
		if txnstate.MayRunAgain(txnstate.ErrorToProto(err)) { // the cause is transient, such as a memory limit
			k.checkLater(p, v)
			return
		}
		// Nobody may be waiting for the response, so the work would otherwise vanish unnoticed.
		k.out.deadLetterVisitRecord(p, v, txnstate.CoordinatorKey(v.GetTxn().GetIdempotency().GetKey()), err.Message)
	}
	k.respondError(p, v, err)
}

// checkLater makes accepted work check its key again after a pause.
func (k *keyCoordinator) checkLater(p *partition, v *rkcyv1.Visit) {
	if p.site.Cancelled(v) { // a cancellation that arrived before this timer would not find it
		k.respondError(p, v, txnstate.ErrCancelled(v))
		return
	}
	again := &rkcyv1.Visit{Txn: v.GetTxn(), Attempt: v.GetAttempt(), Target: v.GetTarget(), CheckIdempotency: true, Tries: v.GetTries() + 1}
	k.out.suspend(p, &timers.Timer{Visit: again, DueMs: driver.RetryTime(k.env.nowMs, again.GetTries())})
}

// mayHaveExpired reports whether t took more than half of the idempotency window to reach its
// coordinator partition. If so, the record of an earlier request with the same key may have expired
// in the meantime. It returns false for keys with a timestamp, which the find method checks
// exactly. A redrive states since when records must have been kept.
func (k *keyCoordinator) mayHaveExpired(t *rkcyv1.Transaction) bool {
	if redrive := t.GetIdempotency().GetRedrive(); redrive != nil {
		return k.env.nowMs-redrive.GetSinceMs() > quantity.CeilMs(k.env.cfg.IdempotencyWindow())
	}
	_, exact := idempotency.Timestamp(t.GetIdempotency().GetKey())
	return !exact && k.env.nowMs-t.GetSubmitTimeMs() > quantity.CeilMs(k.env.cfg.IdempotencyWindow())/2
}

// retryResponse returns the outcome of rec's transaction, addressed to a retry.
func retryResponse(rec *rkcyv1.IdempotencyRecord, outcome *rkcyv1.Response, retryID []byte) *rkcyv1.Response {
	r := codec.Clone(outcome)
	r.OriginalTxnId, r.TxnId, r.Signature = rec.GetTxnId(), retryID, rec.GetSignature()
	return r
}

// end writes the outcome record of a transaction that has ended in p, and reports the outcome to the coordinator
// partition of its idempotency key, if it has a key. It returns true if that takes a message. released holds the
// markers that the last release has sent.
func (k *keyCoordinator) end(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response, released []driver.SentMarker) (sent bool) {
	if k.direct.ends {
		k.endDirect(p, v, r)
		return false
	}
	key, coordinator := v.GetTxn().GetIdempotency().GetKey(), v.GetTxn().GetIdempotency().GetCoordinator()
	done, recorded := coordinator == nil, false
	// If this engine coordinates the key, the record completes in the same commit, without a message.
	if own := k.env.partition(coordinator.GetTopic(), coordinator.GetPartition()); own != nil && !k.env.travels(v) {
		done, recorded = k.complete(own, key, r, v)
	}
	// The outcome record is the proof by which lost markers are resolved, so it must not depend on a message that could
	// be lost with them.
	if !recorded {
		k.out.record(p, v, r)
	}
	if !done { // the coordinator is elsewhere, or the batch had no room to respond to all retries
		k.out.send(coordinator.GetTopic(), coordinator.GetPartition(), r.GetTxnId(), outcomeRecord(key, r, commitMarkers(v, r, released)))
	}
	return !done
}

// commitMarkers returns all commit markers that the transaction of v, which ends with r, has sent as messages.
func commitMarkers(v *rkcyv1.Visit, r *rkcyv1.Response, released []driver.SentMarker) []*rkcyv1.SentMarker {
	// A saga has noted its markers as its steps committed. After a failure, released holds only abort markers.
	if !txnstate.IsIsolated(v.GetTxn()) || r.GetError() != nil {
		return txnstate.EarlierMarkers(v)
	}
	markers := make([]*rkcyv1.SentMarker, len(released))
	for i, m := range released {
		markers[i] = &rkcyv1.SentMarker{To: m.To, Marker: m.Marker}
	}
	return markers
}

func outcomeRecord(key string, r *rkcyv1.Response, markers []*rkcyv1.SentMarker) *rkcyv1.ProcessRecord {
	return &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Outcome{Outcome: &rkcyv1.Outcome{Key: key, Response: r, Markers: markers}}}
}

// receive is like complete for an outcome that has arrived as a message. It also ends the Pending record that
// has held the outcome meanwhile.
func (k *keyCoordinator) receive(p *partition, o *rkcyv1.Outcome) bool {
	r := o.GetResponse()
	// This has to be asked before complete removes the running record.
	pending := isPendingOutcome(idempotency.IsAwaited(p.keys.running.Of(o.GetKey(), r.GetTxnId())), r)
	done, _ := k.complete(p, o.GetKey(), r, nil)
	if done && pending { // if the batch is full, the outcome is applied again in the next one
		k.out.endPending(p, r.GetTxnId())
	}
	return done
}

// complete records how a transaction ended, and responds to the retries that wait for it. done is false if the batch
// has filled up first; the remaining retries stay in the record. v is the transaction's last visit if this batch has
// run it. recorded then reports whether the key's record also serves as the outcome record.
func (k *keyCoordinator) complete(p *partition, key string, response *rkcyv1.Response, v *rkcyv1.Visit) (done, recorded bool) {
	running := p.keys.running
	rec := running.Of(key, response.GetTxnId())
	if rec == nil {
		return true, false // a read-only transaction can run twice; only its first outcome is stored with the key
	}
	p.touched = true
	for i, w := range rec.GetWaiters() {
		if k.out.mustSplit() { // the responses can be large; the outcome is applied again for the remaining retries
			rest := codec.Clone(rec)
			rest.Waiters = rest.GetWaiters()[i:]
			running.Replace(rest)
			return false, false
		}
		r := retryResponse(rec, response, w.GetTxnId())
		k.out.reply(w.GetReplyTo(), r, nil)
		k.out.record(p, nil, r)
	}
	if txnstate.MayRunAgain(response.GetError()) {
		// Nothing took effect and the cause may pass, so the key becomes free for a retry.
		running.End(key)
		return true, false
	}
	if txnstate.IsStuck(response) { // keep the record mutable, because a retried saga reports a second outcome
		running.Replace(&rkcyv1.IdempotencyRecord{
			Key: key, Fingerprint: rec.GetFingerprint(), Signature: rec.GetSignature(), TxnId: rec.GetTxnId(),
			Redrive: rec.GetRedrive(), Outcome: storedOutcome(response),
		})
		return true, false
	}
	// If cuts wait for this record (see idempotency.IsAwaited), write it in the cut number of its transaction,
	// so that a database applies the record and the transaction's changes atomically. Write any other record
	// in the current cut number, because a database may already have applied the transaction's cut number.
	cutNumber := k.out.cutNumber
	if idempotency.IsAwaited(rec) && !k.env.cfg.disabled.Has(failpoint.AwaitedOutcomes) {
		cutNumber = response.GetCutNumber()
	}
	return true, k.store(p, cutNumber, running.End(key), rec, response, v)
}

// store writes the completed record of a key, and reports whether that also serves as the outcome record. v is as for
// complete.
func (k *keyCoordinator) store(
	p *partition, cutNumber uint64, digest idempotency.Digest, rec *rkcyv1.IdempotencyRecord, r *rkcyv1.Response, v *rkcyv1.Visit,
) (recorded bool) {
	stored := storedOutcome(r)
	// If the whole response can be kept, one entry serves both the retries and the history.
	if v != nil && stored == r {
		k.out.store(p, cutNumber, digest, rec, k.out.outcome(v, r))
		return true
	}
	k.out.store(p, cutNumber, digest, rec, serialized(codec.Append(k.out.spare(), stored)))
	return false
}

// flush adds the idempotency records of p to the batch that is being finished.
func (k *keyCoordinator) flush(p *partition) {
	p.keys.running.SaveFresh()
	k.out.finishBlock(p)
}

// storedOutcome returns the response that later retries get instead of r. It is r itself unless that is too large.
func storedOutcome(r *rkcyv1.Response) *rkcyv1.Response {
	if !mayBeLarge(r) || codec.Size(r) <= maxOutcomeBytes {
		return r
	}
	return &rkcyv1.Response{
		TxnId: r.GetTxnId(), Submitter: r.GetSubmitter(), Error: txnstate.ErrorToProto(txn.Errorf(errcode.FailedPrecondition,
			"the request took effect, but its response was larger than %d bytes and was not stored for retries", maxOutcomeBytes).
			With(errdetail.Outcome, errdetail.OutcomeKept)),
	}
}

// mayBeLarge reports whether r could exceed maxOutcomeBytes. It is cheaper than proto.Size.
func mayBeLarge(r *rkcyv1.Response) bool {
	return r.GetError() != nil || len(r.GetCommits()) > 0 || len(r.GetValue()) > maxOutcomeBytes/2
}

func boundsRecord(b *rkcyv1.IdempotencyBounds) *rkcyv1.StateRecord {
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_IdempotencyBounds{IdempotencyBounds: b}}
}

package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The commit that ends a transaction contains its outcome record, in a block for a storage topic. If the worker also
// coordinates the transaction's idempotency key, that record completes the key too. Otherwise the coordinator partition
// stores a copy of the reply for retries. See docs/design/outcomes.md.

// respond sends the response of a visit to p to its submitter, and writes its outcome record.
func (o *output) respond(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) {
	o.replyTo(v, r)
	o.record(p, v, r)
}

// replyTo sends the response of a visit to its submitter.
func (o *output) replyTo(v *rkcyv1.Visit, r *rkcyv1.Response) {
	var calls []*rkcyv1.Step
	if v.GetTxn().GetExplain() {
		calls = listedCalls(v)
	}
	o.reply(v.GetTxn().GetReplyTo(), r, calls)
	o.handOverSuccess(v.GetTxn(), r)
	if txnstate.IsUnrecorded(v) {
		o.keepOutOfJournal()
	}
}

// keepOutOfJournal marks the last reply as unrecorded. It still waits for the append of its batch, which proves that
// this worker owned its partitions when the read ran.
func (o *output) keepOutOfJournal() {
	o.effects.Replies[len(o.effects.Replies)-1].Unrecorded = true
	o.unrecordedBytes += sizeInBatch(&o.effects.Responses[len(o.effects.Responses)-1])
}

// listedCalls returns the value of Response.calls for the transaction of v.
func listedCalls(v *rkcyv1.Visit) []*rkcyv1.Step {
	// The only call of a single command would just repeat the request.
	if calls := txnstate.Calls(v); len(calls) > 1 || v.GetTxn().GetCall().GetFunction() != "" {
		return calls
	}
	return nil
}

// record writes an outcome record that no retry needs. v is nil if the transaction is a retry that has waited for
// the original.
//
// While the database is far behind, record skips the outcomes that have no effect and a waiting caller. Reads,
// rejections and retries continue during an outage, so nothing else would bound their records. If such a transaction
// leaves a lock behind, an operator can abort it without proof.
func (o *output) record(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) {
	isLookup := v.GetTxn().GetCall().GetFunction() == txnstate.LookupFunction // no client knows its id
	if isLookup || txnstate.IsUnrecorded(v) {
		return
	}
	noEffect := r.GetError() != nil || len(r.GetOriginalTxnId()) > 0 || v.GetTxn().GetCall().GetAccess() == rkcyv1.Access_ACCESS_READ
	farBehind := p.keys.completed.Bytes() > o.env.outcomeLimit(p)/2
	// A saga that has failed may have had effects all the same, and accepted work has nobody else to tell.
	if farBehind && v != nil && noEffect && !txnstate.HasEffects(v) && !txnstate.IsAccepted(v) {
		return
	}
	o.store(p, o.cutNumber, idempotency.Digest{}, nil, o.outcome(v, r))
}

// outcome serializes the outcome record for the response r to a visit, which may be nil. The result is valid until
// the next record is serialized.
func (o *output) outcome(v *rkcyv1.Visit, r *rkcyv1.Response) []byte {
	cfg := &o.env.cfg
	raw := o.spare()
	if r == o.replied.response { // the usual case: the reply has just been encoded, and starts with the same bytes
		raw = append(raw, o.replied.raw...)
	} else {
		raw = appendResponse(raw, r)
	}
	raw, c := codec.Reserve(raw, 1, 0)
	raw = c.FarNumber(responseEnded, uint64(max(o.env.nowMs, 1))).UpTo(raw)
	if !cfg.History || v.GetTxn().GetCall() == nil { // v is nil for a retry that has waited
		return raw
	}
	// A request that ends at its key, such as a retry, has made no calls through which an erasure could find its payload.
	request := recorded
	if v.GetCheckIdempotency() {
		request = outline
	}
	if all := o.details.appendTxn(raw, v.GetTxn(), request); len(all) <= cfg.limits.message() {
		raw = all
	}
	if cfg.TraceCalls || r.GetError() != nil {
		return o.appendCalls(raw, listedCalls(v), recorded)
	}
	return o.appendCalls(raw, listedCalls(v), outline)
}

// store adds an entry to the open block of p; see idempotency.Builder.Add.
func (o *output) store(p *partition, cutNumber uint64, d idempotency.Digest, rec *rkcyv1.IdempotencyRecord, outcome []byte) {
	// A block is one storage record, so all its entries must belong to the same cut number.
	if cutNumber != p.keys.cutNumber || len(outcome) > maxOutcomeBytes { // a large record gets its own block, which bounds the block's size
		o.finishBlock(p)
		p.keys.cutNumber = cutNumber
	}
	p.touched = true
	o.bytes += p.keys.completed.Add(d, rec, outcome)
	if p.keys.completed.Full() {
		o.finishBlock(p)
	}
}

// finishBlock closes the block in which p collects outcome records, and emits it as p's next storage record. It does
// nothing if the block is empty.
func (o *output) finishBlock(p *partition) {
	block := p.keys.completed.Finish(p.changes+1, o.env.nowMs)
	if block == nil {
		return
	}
	block.History = o.env.cfg.History
	if idempotency.Count(block) == 0 { // no list or retry depends on this block; see awaitedChanges
		p.keys.awaited, p.keys.lastKeyless = p.awaitedChanges(), p.changes+1
	}
	p.changes++
	r := blockRecord(o.effects.spare(), p.concern.Topics.Storage, p.tp.Partition, p.changes, p.keys.cutNumber, block)
	r.Value = o.effects.keep(r.Value)
	o.effects.Changes = append(o.effects.Changes, r)
	o.reports.wanted = o.cutNumber + 1 // as for any change, no database can apply it until this cut number is closed
	// The bounds are committed with the block. A next owner that lacked them would take these keys for new ones.
	if idempotency.Count(block) > 0 && !o.env.cfg.disabled.Has(failpoint.KeyBounds) {
		p.state.Set(statelog.KeyIdempotencyBounds, boundsRecord(p.keys.completed.Bounds()))
	}
}

// awaitedChanges returns the sequence number up to which a database must have applied the storage records of p to show
// all acknowledged writes. It leaves out trailing blocks without keys, so that a read does not make lists wait.
func (p *partition) awaitedChanges() uint64 {
	if p.keys.lastKeyless == p.changes {
		return p.keys.awaited
	}
	return p.changes
}

// blockRecord returns the storage record for a block of outcome records. buffer is empty, and may be nil.
func blockRecord(buffer []byte, topic string, partition int32, number, cutNumber uint64, block *rkcyv1.OutcomeBlock) logrecord.Record {
	return logrecord.Record{
		Topic: topic, Partition: partition, Sequence: number, Key: internalKey(),
		Value: serialized(codec.Append(buffer, &rkcyv1.Change{Outcomes: block, CutNumber: cutNumber})),
	}
}

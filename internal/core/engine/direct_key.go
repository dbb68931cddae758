package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// directKey is the idempotency key of a direct run. Nothing else happens between its check and the end of its
// transaction, so it needs no running record.
type directKey struct {
	// part is the coordinator partition, or nil if the request has no key.
	part   *partition
	digest idempotency.Digest
	record rkcyv1.IdempotencyRecord
	// ends is set from the moment at which the run can no longer give up, until its transaction has ended.
	ends bool
}

// checkDirect reports whether a request that has arrived in p has no key, or one that check would simply begin. It then
// remembers the key for endDirect.
func (k *keyCoordinator) checkDirect(p *partition, t *rkcyv1.Transaction) (isNew bool) {
	want, d := t.Idempotency, &k.direct
	if want == nil {
		d.part = nil
		return true
	}
	isCoordinator := want.Coordinator.GetPartition() == p.tp.Partition && want.Coordinator.GetTopic() == p.tp.Topic
	unusual := want.RepeatOnly || want.Redrive != nil || t.Accepted && k.mayHaveExpired(t)
	if !isCoordinator || unusual || len(p.loads.lookups) > 0 && p.loads.lookups[want.Key] != nil {
		return false
	}
	d.part, d.digest = p, idempotency.DigestOf(want.Key)
	return p.keys.running.Find(want.Key) == nil && p.keys.completed.IsNew(want.Key, d.digest)
}

// endDirect is end for a direct run in p.
func (k *keyCoordinator) endDirect(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) {
	d, recorded := &k.direct, false
	d.ends = false
	if d.part != nil {
		want := v.Txn.Idempotency
		d.part.loads.forgetFailure(want.Key)
		if r.Error == nil || !txnstate.MayRunAgain(r.Error) { // otherwise the key stays free for a retry
			d.record.Key, d.record.Fingerprint, d.record.Signature = want.Key, want.Fingerprint, want.Signature
			recorded = k.store(d.part, k.out.cutNumber, d.digest, &d.record, r, v)
		}
	}
	if !recorded {
		k.out.record(p, v, r)
	}
}

package engine

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// quarantine keeps a record that cannot be worked on, with what becomes of its
// transaction, which the caller rejects.
func (e *Engine) quarantine(in *message, reason string) {
	fate := rkcyv1.Disposition_DISPOSITION_UNREADABLE
	switch v := in.visit; {
	case in.other.GetRelated() != nil:
		fate = rkcyv1.Disposition_DISPOSITION_PARENT_NOT_UPDATED
	case v != nil && hasEffects(v) && protocol.CheckVisit(v) != nil:
		fate = rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE
	case v != nil && protocol.Undoing(v):
		fate = rkcyv1.Disposition_DISPOSITION_COMPENSATING
	case v != nil && hasEffects(v):
		fate = rkcyv1.Disposition_DISPOSITION_UNDOING
	case v != nil:
		fate = rkcyv1.Disposition_DISPOSITION_ABORTED
	}
	e.deadLetter(in, fate, reason)
}

// deadLetter copies an input record to the error topic.
func (e *Engine) deadLetter(in *message, fate rkcyv1.Disposition, reason string) {
	e.stats.DeadLetters++
	e.cfg.Logger.Warn("record quarantined", "topic", in.record.Topic, "partition", in.record.Partition,
		"offset", in.record.Offset, "reason", reason)
	e.report(in.part.concern.Topics.DeadLetter, in.record.Key, &rkcyv1.DeadLetter{
		Topic: in.record.Topic, Partition: in.record.Partition, Offset: in.record.Offset, Reason: reason,
		Key: in.record.Key, Value: in.record.Value, TimeMs: e.nowMs, Disposition: fate, RecordTimeMs: max(in.record.Time.UnixMilli(), 0),
	})
}

// quarantineStep keeps a step whose handler panicked, and its transaction if
// that ends without effect.
func (e *Engine) quarantineStep(ctx concern.Context, v *rkcyv1.Visit, s *rkcyv1.Step, reason string) {
	topic, partition, err := e.cfg.Router.Route(ctx.Concern(), ctx.Key())
	if err != nil {
		return
	}
	p := e.parts[tpOf(&rkcyv1.Participant{Topic: topic, Partition: partition})]
	if p == nil {
		return
	}
	id := ctx.TxnID()
	q := &rkcyv1.DeadLetter{
		Topic: topic, Partition: partition, Offset: p.at, Reason: reason, TxnId: id[:],
		Key: []byte(ctx.Key()), TimeMs: e.nowMs,
	}
	// The caller refuses the visit, and asks the same.
	switch t := protocol.Reject(v, txn.Errorf(errcode.Internal, "panic")); {
	case protocol.Undoing(v):
		q.Disposition = rkcyv1.Disposition_DISPOSITION_COMPENSATING
	case t.Next != nil:
		q.Disposition = rkcyv1.Disposition_DISPOSITION_UNDOING
	case hasEffects(v): // which need no compensation
		q.Disposition = rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE
	default:
		q.Disposition, q.Txn = rkcyv1.Disposition_DISPOSITION_ABORTED, v.GetTxn()
	}
	if proto.Size(q.GetTxn())+proto.Size(s) > e.cfg.limits.record {
		// The transaction has its payload.
		s = &rkcyv1.Step{Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCommand(), Access: s.GetAccess()}
	}
	q.Value = e.marshal(s)
	e.stats.DeadLetters++
	e.report(p.concern.Topics.DeadLetter, []byte(ctx.Key()), q)
}

// hasEffects reports whether an earlier visit of the transaction has committed.
func hasEffects(v *rkcyv1.Visit) bool {
	return txnplan.IsSaga(v.GetTxn()) && (v.GetVisit() > 0 || len(v.GetResults()) > 0)
}

// checkWire returns an error if a transaction needs a later version of the protocol
// than this program speaks.
func checkWire(t *rkcyv1.Transaction) error {
	if err := protocol.CheckWire(t); err != nil && !failpoint.Off(failpoint.WireCheck) {
		return err
	}
	return nil
}

// begins reports whether nothing of a transaction can have been done before a visit.
func begins(v *rkcyv1.Visit) bool {
	return v.GetVisit() == 0 && v.GetAttempt() <= 1 && len(v.GetParticipants()) == 0 && len(v.GetResults()) == 0
}

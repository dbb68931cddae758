package admin

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// redrivePlanner decides whether and how dead letters are redriven. It does no I/O and reads no
// clock.
type redrivePlanner struct {
	router  *topology.Router
	now     time.Time
	timeout time.Duration // timeout of a restarted transaction
	checked bool          // see RedriveRequest.checked
}

// delivery holds the records that a redrive sends.
type delivery struct {
	records []logrecord.Record
	// id is the transaction whose outcome can be awaited, or zero if there is none.
	id txn.ID
	// isNew is set if the redrive creates that transaction.
	isNew bool
}

// RedrivenID returns the ID of the transaction that a redrive creates. It is derived from the dead
// letter's location and time, so every attempt uses the same ID.
func RedrivenID(deadLetterTopic string, offset, timeMs int64) txn.ID {
	var at [8]byte
	binary.BigEndian.PutUint64(at[:], uint64(offset)) //nolint:gosec // offsets are not negative
	sum := sha256.Sum256(append([]byte("redrive\x00"+deadLetterTopic+"\x00"), at[:]...))
	id := txn.ID(sum[:16])
	binary.BigEndian.PutUint64(at[:], uint64(timeMs)<<16) //nolint:gosec // the time is not negative
	copy(id[:6], at[:6])
	id[6] = id[6]&0x0f | 0x70 // version 7
	id[8] = id[8]&0x3f | 0x80 // RFC 9562 variant
	return id
}

// withSequence sets the writer ID and sequence number of a record that the redrive of r sends.
// Every attempt uses the same values, so receivers drop duplicates.
func (p redrivePlanner) withSequence(r *deadLetter, out logrecord.Record) logrecord.Record {
	out.Writer, out.Sequence = writerid.Redrive(p.router.Names().DeadLetterTopic(r.concern), r.offset, r.message.GetTimeMs())
	return out
}

func (r *deadLetter) name() string { return fmt.Sprintf("%s %d", r.concern, r.offset) }

// errDecided returns the error for a dead letter that already has a redrive note.
func (r *deadLetter) errDecided() *txn.Error {
	what := "already redriven by %s: %s"
	switch {
	case r.decision.GetDiscarded():
		what = "already discarded by %s: %s"
	case r.unconfirmed():
		what = "a redrive by %s is not confirmed yet: %s; if it was interrupted, it is safe to redrive the dead letter again"
	}
	return txn.Errorf(errcode.FailedPrecondition, what, r.decision.GetAuthor(), r.decision.GetReason()).With(errdetail.Concern, r.concern)
}

// prepare returns the records to send for a dead letter, or the reason why it cannot be redriven.
func (p redrivePlanner) prepare(r *deadLetter) (*delivery, *txn.Error) {
	reject := func(format string, args ...any) (*delivery, *txn.Error) {
		return nil, txn.Errorf(errcode.FailedPrecondition, format, args...).With(errdetail.Concern, r.concern)
	}
	if r.decision != nil && !r.unconfirmed() {
		return nil, r.errDecided()
	}
	switch r.message.GetDisposition() {
	case rkcyv1.Disposition_DISPOSITION_ABORTED, rkcyv1.Disposition_DISPOSITION_UNREADABLE:
	case rkcyv1.Disposition_DISPOSITION_UNDOING:
		return reject("the saga's steps were undone; to run them again, send a new request with a new idempotency key")
	case rkcyv1.Disposition_DISPOSITION_UNFINISHED:
		return reject("the saga has not ended, and tries the step again by itself; if it is stuck, use \"txn retry\"")
	case rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE:
		return reject("the saga's first steps took effect and were not undone, so a redrive would repeat them")
	case rkcyv1.Disposition_DISPOSITION_UNCERTAIN:
		return reject("it is unknown whether the record took effect; if it did not, send it to its topic again")
	case rkcyv1.Disposition_DISPOSITION_LOST:
		return reject("the dead letter reports messages that the log has lost, so there is nothing to send; " +
			"resolve the locks that \"status\" lists, then discard it")
	default:
		return reject("unknown disposition %v; if a newer version of the program wrote the dead letter, redrive it with that version",
			r.message.GetDisposition())
	}
	switch {
	case r.decodeErr != nil:
		return reject("the record still cannot be read: %v; if a newer version of the program wrote it, "+
			"redrive it with that version, otherwise discard it", r.decodeErr)
	case r.message.GetSource() != "" && !slices.ContainsFunc(p.router.Config().GetSources(),
		func(s *platformv1.Source) bool { return s.GetName() == r.message.GetSource() }):
		return reject("the platform file no longer has the source %s", r.message.GetSource())
	case r.message.GetDisposition() == rkcyv1.Disposition_DISPOSITION_ABORTED && r.visit == nil && r.message.GetSource() == "":
		return reject("the dead letter contains no transaction")
	}
	send := p.resend
	if r.message.GetDisposition() == rkcyv1.Disposition_DISPOSITION_ABORTED {
		// Leave the redrive a twelfth of the window, as much as a source needs for one call.
		window, attempt := topology.IdempotencyWindow(p.router.Config()), p.nextAttempt(r)
		if since := time.UnixMilli(attempt.GetSinceMs()); attempt != nil && p.now.Sub(since) > window-window/12 {
			return reject("a retry of the request may have taken effect since %s, and its idempotency key may have expired; "+
				"check that none has, for example with \"txn list --ended\", then redrive with --checked", since.UTC().Format(time.RFC3339))
		}
		send = p.restart
		if r.message.GetSource() != "" {
			send = p.toSource
		}
	}
	d, err := send(r)
	if err != nil {
		return nil, err
	}
	messageBytes := topology.MessageBytes(p.router.Config())
	for _, out := range d.records {
		if size := out.Size(); size > kafka.PayloadBytes(messageBytes) { // the limit was lowered after the dead letter was written
			return reject("the record has %d bytes, but kafka.max_message_bytes is %d; "+
				"raise that setting or discard the dead letter", size, messageBytes)
		}
	}
	return d, nil
}

// nextAttempt returns the run that a redrive of r makes, or nil if its request has no idempotency key.
func (p redrivePlanner) nextAttempt(r *deadLetter) *rkcyv1.RedriveAttempt {
	t := r.visit.GetTxn()
	if t.GetIdempotency() == nil && r.message.GetSource() == "" {
		return nil
	}
	last := cmp.Or(r.message.GetAttempt(), t.GetIdempotency().GetRedrive())
	next := &rkcyv1.RedriveAttempt{Number: last.GetNumber() + 1, SinceMs: cmp.Or(last.GetSinceMs(), t.GetSubmitTimeMs())}
	switch {
	case p.checked:
		next.SinceMs = p.now.UnixMilli()
	case r.message.GetTxn() != nil: // the transaction has run, so it held its key until it failed
		next.SinceMs = r.message.GetTimeMs()
	case r.keyUnchecked && last == nil:
		// The request may itself be a retry. Like the coordinator, assume that a key without a timestamp was first
		// used up to half a window earlier.
		firstUse, dated := idempotency.Timestamp(t.GetIdempotency().GetKey())
		if !dated {
			firstUse = next.GetSinceMs() - quantity.CeilMs(topology.IdempotencyWindow(p.router.Config()))/2
		}
		next.SinceMs = min(next.GetSinceMs(), firstUse)
	}
	return next
}

// restart resubmits an aborted transaction under a new ID. It keeps the original submit time, and
// with it the wait-die priority. It also keeps the idempotency key, so that it does not run if a retry
// has taken effect, and later retries do not run if it has.
func (p redrivePlanner) restart(r *deadLetter) (*delivery, *txn.Error) {
	t := proto.CloneOf(r.visit.GetTxn())
	id := RedrivenID(p.router.Names().DeadLetterTopic(r.concern), r.offset, r.message.GetTimeMs())
	t.Id, t.NotBeforeMs, t.Pending = id[:], 0, false
	t.DeadlineMs, t.EffectiveTimeMs = quantity.FloorUnixMs(p.now.Add(p.timeout)), p.now.UnixMilli()
	t.Accepted = true
	t.ReplyTo = &rkcyv1.ReplyTo{} // no edge is waiting for the response, but it can be looked up by ID
	v := txnstate.FirstVisit(t, "", p.router)
	concern, key := txnstate.Destination(v, p.router)
	topic, partition, err := p.router.Route(concern, key)
	if err != nil {
		return nil, txn.AsError(err)
	}
	if v.GetCheckIdempotency() {
		t.Idempotency.Coordinator, t.Idempotency.Redrive = &rkcyv1.Participant{Topic: topic, Partition: partition}, p.nextAttempt(r)
	}
	for _, s := range txnstate.Named(t, r.message.GetCalls()) {
		if _, _, err := p.router.Route(s.GetConcern(), s.GetKey()); err != nil {
			return nil, txn.AsError(err)
		}
	}
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
	if err != nil {
		return nil, txn.Errorf(errcode.Internal, "transaction: %w", err)
	}
	return &delivery{
		records: []logrecord.Record{p.withSequence(r,
			logrecord.Record{Topic: topic, Partition: partition, Key: []byte(key), Value: value})},
		id: id, isNew: true,
	}, nil
}

// resend sends a previously unreadable record, unchanged, to the partition that now owns its key.
func (p redrivePlanner) resend(r *deadLetter) (*delivery, *txn.Error) {
	out := &delivery{}
	idempotent := false
	add := func(topic string, partition int32) {
		record := logrecord.Record{Topic: topic, Partition: partition, Key: r.message.GetKey(), Value: r.message.GetValue()}
		if !idempotent {
			record = p.withSequence(r, record)
		}
		out.records = append(out.records, record)
	}
	concern, key := r.concern, ""
	switch {
	case r.visit != nil:
		out.id = txn.ID(r.visit.GetTxn().GetId())
		concern, key = txnstate.Destination(r.visit, p.router)
	case r.other.GetOutcome() != nil:
		key = txnstate.CoordinatorKey(r.other.GetOutcome().GetKey())
	default: // a marker, cancel or retry, which is safe to apply twice
		idempotent = r.other != nil
		topic := p.router.Names().ProcessTopic(r.concern)
		if r.message.GetTopic() == topic && r.message.GetPartition() >= 0 && r.message.GetPartition() < p.router.Partitions(r.concern) {
			add(topic, r.message.GetPartition())
			return out, nil
		}
		// The Concern has been repartitioned, so the record's partition is unknown. Send it to all
		// partitions; it has no effect on partitions that do not know the transaction.
		for n := range p.router.Partitions(r.concern) {
			add(topic, n)
		}
		return out, nil
	}
	topic, partition, err := p.router.Route(concern, key)
	if err != nil {
		return nil, txn.AsError(err)
	}
	add(topic, partition)
	return out, nil
}

// toSource prepares the redrive of a source's dead letter. The record goes to the topic of redriven
// source records, from which the source processes it again.
func (p redrivePlanner) toSource(r *deadLetter) (*delivery, *txn.Error) {
	q := proto.CloneOf(r.message)
	q.Attempt = p.nextAttempt(r)
	value, err := proto.Marshal(q)
	if err != nil {
		return nil, txn.Errorf(errcode.Internal, "record: %w", err)
	}
	return &delivery{
		records: []logrecord.Record{
			p.withSequence(r, logrecord.Record{Topic: p.router.Names().SourceTopic(), Key: q.GetKey(), Value: value}),
		},
	}, nil
}

// predecessors examines the older dead letters that share an instance with r. If any of them is
// still pending, it returns a reason to postpone r. Otherwise it returns the dead letters that were
// redriven, whose transactions must end before r is sent.
func (p redrivePlanner) predecessors(all []*deadLetter, r *deadLetter) (after []*deadLetter, postponed *txn.Error) {
	for _, o := range all {
		if o == r || !o.before(r) {
			continue
		}
		at, shared := r.sharedInstance(o)
		switch {
		case !shared:
		case o.pending():
			how := "redrive or discard it first, or redrive both together"
			if o.unconfirmed() {
				how = "its redrive is not confirmed, so redrive it again first, or redrive both together"
			}
			return nil, txn.Errorf(errcode.FailedPrecondition,
				"the older dead letter %s also involves %s %q; %s", o.name(), at.concern, at.key, how).With(errdetail.Concern, r.concern)
		case o.decision != nil && !o.decision.GetDiscarded():
			after = append(after, o)
		}
	}
	return after, nil
}

// redrivenTransaction returns the ID of the transaction that the redrive of r started or continued.
// It returns false if there is no such transaction to wait for.
func (r *deadLetter) redrivenTransaction() (txn.ID, bool) {
	if id, err := txnstate.IDFromBytes(r.decision.GetTxnId()); err == nil {
		return id, true
	}
	if r.visit == nil {
		return txn.ID{}, false
	}
	return txn.ID(r.visit.GetTxn().GetId()), true
}

// noteRecord returns the record for a redrive note on r.
func (p redrivePlanner) noteRecord(r *deadLetter, n *rkcyv1.Redrive) (logrecord.Record, error) {
	value, err := proto.Marshal(&rkcyv1.DeadLetter{Key: r.message.GetKey(), TimeMs: p.now.UnixMilli(), Redrive: n})
	if err != nil {
		return logrecord.Record{}, txn.Errorf(errcode.InvalidArgument, "encoding the redrive note: %w", err)
	}
	return logrecord.Record{Topic: p.router.Names().DeadLetterTopic(r.concern), Key: r.message.GetKey(), Value: value}, nil
}

package admin

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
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
	checked bool // see RedriveRequest.checked
}

// delivery holds the records that a redrive sends.
type delivery struct {
	records []logrecord.Record
	// id is the transaction whose outcome can be awaited, or zero if there is none.
	id txn.ID
}

// RedrivenID returns the ID of the transaction that a redrive creates. It is derived from the dead
// letter's location and time, so every attempt uses the same ID.
func RedrivenID(deadLetterTopic string, offset, timeMs int64) txn.ID {
	var at [8]byte
	binary.BigEndian.PutUint64(at[:], uint64(offset))
	sum := sha256.Sum256(append([]byte("redrive\x00"+deadLetterTopic+"\x00"), at[:]...))
	id := txn.ID(sum[:16])
	binary.BigEndian.PutUint64(at[:], uint64(timeMs)<<16)
	copy(id[:6], at[:6])
	id[6] = id[6]&0x0f | 0x70 // version 7
	id[8] = id[8]&0x3f | 0x80 // RFC 9562 variant
	return id
}

// origin returns what identifies the redrive of r. Every attempt must use the same values, so once there is a decision,
// its offset counts: the copy of the dead letter at that offset may have expired since.
func (r *deadLetter) origin() (topic string, offset, timeMs int64) {
	if r.decision != nil {
		return r.record.Topic, r.decision.GetOffset(), r.message.GetTimeMs()
	}
	return r.record.Topic, r.record.Offset, r.message.GetTimeMs()
}

// numbered returns out with the writer ID and the sequence number by which receivers drop a repeated redrive of r.
func (r *deadLetter) numbered(out logrecord.Record) logrecord.Record {
	out.Writer, out.Sequence = writerid.Redrive(r.origin())
	return out
}

// prepare returns the records to send for a dead letter, or the reason why it cannot be redriven.
func (p redrivePlanner) prepare(r *deadLetter) (delivery, *txn.Error) {
	d, err := p.choose(r)
	if err != nil {
		return d, txn.Errorf(errcode.FailedPrecondition, "%v", err).With(errdetail.Concern, r.concern)
	}
	messageBytes := topology.MessageBytes(p.router.Config())
	for _, out := range d.records {
		if size := out.Size(); size > kafka.PayloadBytes(messageBytes) { // the limit was lowered after the dead letter was written
			return d, txn.Errorf(errcode.FailedPrecondition, "the record has %d bytes, but kafka.max_message_bytes is %d; "+
				"raise that setting or discard the dead letter", size, messageBytes).With(errdetail.Concern, r.concern)
		}
	}
	return d, nil
}

func (p redrivePlanner) choose(r *deadLetter) (d delivery, err error) {
	switch disposition := r.message.GetDisposition(); disposition {
	case rkcyv1.Disposition_DISPOSITION_ABORTED:
		if r.message.GetSource() != "" {
			return p.toSource(r)
		}
		return p.restart(r)
	case rkcyv1.Disposition_DISPOSITION_UNREADABLE:
		return p.resend(r)
	case rkcyv1.Disposition_DISPOSITION_RETURNED:
		return d, errors.New("the client got the error, and may have retried; only work that has no client can be redriven")
	case rkcyv1.Disposition_DISPOSITION_UNDOING:
		return d, errors.New("the saga's steps were undone; to run them again, send a new request with a new idempotency key")
	case rkcyv1.Disposition_DISPOSITION_UNFINISHED:
		return d, errors.New("the saga has not ended, and tries the step again by itself; if it is stuck, use \"txn retry\"")
	case rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE:
		return d, errors.New("the saga's first steps took effect and were not undone, so a redrive would repeat them")
	case rkcyv1.Disposition_DISPOSITION_UNCERTAIN:
		return d, errors.New("it is unknown whether the record took effect; if it did not, send it to its topic again")
	case rkcyv1.Disposition_DISPOSITION_LOST:
		return d, errors.New("the dead letter reports messages that the log has lost, so there is nothing to send; " +
			"resolve the locks that \"status\" lists, then discard it")
	default:
		return d, fmt.Errorf("unknown disposition %v; if a newer version of the program wrote the dead letter, "+
			"redrive it with that version", disposition)
	}
}

func errUnreadable(cause error) error {
	return fmt.Errorf("the record still cannot be read: %w; if a newer version of the program wrote it, "+
		"redrive it with that version, otherwise discard it", cause)
}

// checkVisit returns an error if a processor would dead-letter v again.
func checkVisit(v *rkcyv1.Visit) error {
	if err := txnstate.CheckWire(v.GetTxn()); err != nil {
		return errUnreadable(err)
	}
	if err := txnstate.CheckVisit(v); err != nil {
		return errUnreadable(err)
	}
	return nil
}

// nextAttempt returns the run that follows last, which is nil for the original request. No run has taken effect before
// sinceMs. It returns an error if the idempotency record of a run after that time may have expired.
func (p redrivePlanner) nextAttempt(last *rkcyv1.RedriveAttempt, sinceMs int64) (*rkcyv1.RedriveAttempt, error) {
	if p.checked {
		sinceMs = p.now.UnixMilli()
	}
	// Leave the redrive a twelfth of the window, as much as a source needs for one call.
	window := topology.IdempotencyWindow(p.router.Config())
	if since := time.UnixMilli(sinceMs); p.now.Sub(since) > window-window/12 {
		return nil, fmt.Errorf("a retry of the request may have taken effect since %s, and its idempotency key may have expired; "+
			"check that none has, for example with \"txn list --ended\", then redrive with --checked", since.UTC().Format(time.RFC3339))
	}
	return &rkcyv1.RedriveAttempt{Number: last.GetNumber() + 1, SinceMs: sinceMs}, nil
}

// effectlessUntil returns the time before which no run of the keyed request of r has taken effect. v is the visit in r, or
// nil if r has only the transaction.
func (p redrivePlanner) effectlessUntil(r *deadLetter, v *rkcyv1.Visit) (ms int64) {
	t := v.GetTxn()
	switch last := t.GetIdempotency().GetRedrive(); {
	case v == nil: // the transaction has run, so it held its key until it failed
		return r.message.GetTimeMs()
	case last != nil: // an earlier redrive has not run, so nothing has been learned since
		return last.GetSinceMs()
	case !v.GetCheckIdempotency():
		return t.GetSubmitTimeMs()
	}
	// The key was never checked, so the request may itself be a retry. Like the coordinator, assume that a key without
	// a timestamp was first used up to half a window earlier.
	firstUse, dated := idempotency.Timestamp(t.GetIdempotency().GetKey())
	if !dated {
		firstUse = t.GetSubmitTimeMs() - quantity.CeilMs(topology.IdempotencyWindow(p.router.Config()))/2
	}
	return min(t.GetSubmitTimeMs(), firstUse)
}

// restart resubmits an aborted transaction under a new ID. It keeps the original submit time, and
// with it the wait-die priority. It also keeps the idempotency key, so that it does not run if a retry
// has taken effect, and later retries do not run if it has.
func (p redrivePlanner) restart(r *deadLetter) (d delivery, err error) {
	t := proto.CloneOf(r.message.GetTxn())
	var rejected *rkcyv1.Visit
	if t == nil { // a visit was rejected before it ran, and the dead letter has its record
		record := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(r.message.GetValue(), record); err != nil {
			return d, errUnreadable(err)
		}
		rejected = record.GetVisit()
		if t = rejected.GetTxn(); t == nil {
			return d, errors.New("the dead letter contains no transaction")
		}
	}
	// The visit may have been rejected for its progress, which a restart drops, so check only the transaction.
	if err := checkVisit(&rkcyv1.Visit{Txn: t, Attempt: 1, Target: txnstate.Place(r.concern, "unstarted")}); err != nil {
		return d, err
	}
	if key := t.GetIdempotency(); key != nil {
		key.Redrive, err = p.nextAttempt(key.GetRedrive(), p.effectlessUntil(r, rejected))
		if err != nil {
			return d, err
		}
	}
	id := RedrivenID(r.origin())
	t.OriginalDueMs = txnstate.ScheduledForMs(t) // a call that bills for a period must still know which
	t.Id, t.NotBeforeMs, t.Pending = id[:], 0, false
	t.DeadlineMs, t.EffectiveTimeMs = quantity.FloorUnixMs(p.now.Add(txnstate.DefaultTimeout)), p.now.UnixMilli()
	t.Accepted = true
	t.ReplyTo = &rkcyv1.ReplyTo{} // no edge is waiting for the response, but it can be looked up by ID
	v := txnstate.FirstVisit(t, "", p.router)
	concern, key := txnstate.Destination(v, p.router)
	topic, partition, err := p.router.Route(concern, key)
	if err != nil {
		return d, err
	}
	if v.GetCheckIdempotency() { // a repartitioning may have moved the key
		t.Idempotency.Coordinator = &rkcyv1.Participant{Topic: topic, Partition: partition}
	}
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
	out := r.numbered(logrecord.Record{Topic: topic, Partition: partition, Key: []byte(key), Value: value})
	return delivery{records: []logrecord.Record{out}, id: id}, err
}

// resend sends a previously unreadable record, unchanged, to the partition that now owns its key.
func (p redrivePlanner) resend(r *deadLetter) (d delivery, err error) {
	record := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(r.message.GetValue(), record); err != nil {
		return d, errUnreadable(err)
	}
	concern, key := r.concern, ""
	switch k := record.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		if err := checkVisit(k.Visit); err != nil {
			return d, err
		}
		d.id = txn.ID(k.Visit.GetTxn().GetId())
		concern, key = txnstate.Destination(k.Visit, p.router)
	case *rkcyv1.ProcessRecord_Outcome:
		key = txnstate.CoordinatorKey(k.Outcome.GetKey())
	case *rkcyv1.ProcessRecord_Marker:
		return p.resendUnkeyed(r, k.Marker.GetTxnId())
	case *rkcyv1.ProcessRecord_Cancel:
		return p.resendUnkeyed(r, k.Cancel.GetTxnId())
	case *rkcyv1.ProcessRecord_Retry:
		return p.resendUnkeyed(r, k.Retry.GetTxnId())
	default:
		return d, errUnreadable(errors.New("unknown kind of record"))
	}
	topic, partition, err := p.router.Route(concern, key)
	out := logrecord.Record{Topic: topic, Partition: partition, Key: r.message.GetKey(), Value: r.message.GetValue()}
	d.records = append(d.records, r.numbered(out))
	return d, err
}

// resendUnkeyed is resend for a record that is addressed to a partition, and names only a transaction. Such a record is
// safe to apply twice, so it needs no sequence number.
func (p redrivePlanner) resendUnkeyed(r *deadLetter, txnID []byte) (d delivery, err error) {
	if _, err := txnstate.IDFromBytes(txnID); err != nil {
		return d, errUnreadable(err)
	}
	topic, was := p.router.Names().ProcessTopic(r.concern), r.message.GetPartition()
	// After a repartitioning, the record's partition is unknown. It then goes to all of them, and has no effect on those
	// that do not know the transaction.
	known := r.message.GetTopic() == topic && was >= 0 && was < p.router.Partitions(r.concern)
	for n := range p.router.Partitions(r.concern) {
		if n == was || !known {
			out := logrecord.Record{Topic: topic, Partition: n, Key: r.message.GetKey(), Value: r.message.GetValue()}
			d.records = append(d.records, out)
		}
	}
	return d, nil
}

// toSource sends the dead letter of a source to the topic of redriven source records, from which the source processes
// it again, with its original idempotency key.
func (p redrivePlanner) toSource(r *deadLetter) (d delivery, err error) {
	q := proto.CloneOf(r.message)
	if !slices.ContainsFunc(p.router.Config().GetSources(), func(s *platformv1.Source) bool { return s.GetName() == q.GetSource() }) {
		return d, fmt.Errorf("the platform file no longer has the source %s", q.GetSource())
	}
	q.Attempt, err = p.nextAttempt(q.GetAttempt(), q.GetAttempt().GetSinceMs())
	if err != nil {
		return d, err
	}
	value, err := proto.Marshal(q)
	d.records = append(d.records, r.numbered(logrecord.Record{Topic: p.router.Names().SourceTopic(), Key: q.GetKey(), Value: value}))
	return d, err
}

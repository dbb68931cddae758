package engine_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// printf adds a line to the output of the current command.
func (c *traceCluster) printf(format string, args ...any) { fmt.Fprintf(&c.out, format+"\n", args...) }

// printDecisions prints the decisions that the engine has counted between two calls of Status.
func (c *traceCluster) printDecisions(before, after engine.Stats) {
	c.out.WriteString(strings.Repeat("  drop the duplicate\n", int(after.Duplicates-before.Duplicates)))
	c.out.WriteString(strings.Repeat("  conflict: wait\n", int(after.LockWaits-before.LockWaits)))
	c.out.WriteString(strings.Repeat("  conflict: die\n", int(after.Restarts-before.Restarts)))
}

// Started implements engine.Observer.
func (c *traceCluster) Started(*rkcyv1.Visit) bool {
	if c.ticking {
		c.ticking = false
		c.printf("a timer is due")
	}
	return true
}

// Finished implements engine.Observer.
func (c *traceCluster) Finished(e *engine.Execution) {
	switch name := e.Step.GetFunction(); {
	case !c.calls:
	case e.Command != nil:
		c.printf("  call %s on %s", e.Step.GetCommand(), e.Step.GetKey())
	case e.GaveUp:
		c.printf("  %s gives up its direct run", name)
	case e.Suspended:
		c.printf("  %s is suspended", name)
	case e.Err != nil:
		c.printf("  %s fails", name)
	default:
		c.printf("  %s returns", name)
	}
}

// printRecords prints one line for each record, or for each inner record of an aggregated one.
func (c *traceCluster) printRecords(lists ...[]logrecord.Record) {
	for _, outer := range slices.Concat(lists...) {
		for _, r := range outer.Split() {
			switch r.Topic {
			case traceState:
				if text, show := c.describeState(r); show {
					c.printf("  state p%d: %s", r.Partition, text)
				}
			case traceStorage:
				c.printf("  change p%d: %s", r.Partition, c.describeChange(r))
			case traceProcess:
				c.printf("  message to p%d: %s", r.Partition, c.describeMessage(r))
			case traceResponse:
				c.printf("  response: %s", c.describeResponse(decodeTrace(c, r.Value, &rkcyv1.Response{})))
			default:
				c.printf("  dead letter: %s", decodeTrace(c, r.Value, &rkcyv1.DeadLetter{}).GetReason())
			}
		}
	}
}

// describeMessage describes a record of the process topic.
func (c *traceCluster) describeMessage(r logrecord.Record) (text string) {
	switch k := decodeTrace(c, r.Value, &rkcyv1.ProcessRecord{}).GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		text = describeVisit(k.Visit)
	case *rkcyv1.ProcessRecord_Marker:
		text = attemptName(k.Marker.GetTxnId(), k.Marker.GetAttempt()) + " abort marker"
		if k.Marker.GetCommit() {
			text = attemptName(k.Marker.GetTxnId(), k.Marker.GetAttempt()) + " commit marker"
		}
	case *rkcyv1.ProcessRecord_Outcome:
		text = fmt.Sprintf("outcome for key %s: %s", k.Outcome.GetKey(), c.describeResponse(k.Outcome.GetResponse()))
	default:
		c.t.Fatalf("process record %T has no description; add one to describeMessage", k)
	}
	if c.sequenceNumbers {
		text += " " + c.describeSequence(r.Writer, r.Sequence)
	}
	return text
}

func describeVisit(v *rkcyv1.Visit) string {
	name := visitName(v)
	if v.GetCheckIdempotency() {
		return fmt.Sprintf("%s checks key %s", name, v.GetTxn().GetIdempotency().GetKey())
	}
	if !txnstate.UsesInstance(v) && v.GetSaga() == nil {
		return name + " starts"
	}
	_, key := txnstate.Instance(v)
	text := fmt.Sprintf("%s visits %s", name, key)
	separator := ", has locks in"
	for _, p := range v.GetParticipants() {
		text, separator = fmt.Sprintf("%s%s p%d", text, separator, p.GetPartition()), " and"
	}
	return text
}

// describeState describes a record of the state topic, and reports whether the trace shows it.
func (c *traceCluster) describeState(r logrecord.Record) (text string, show bool) {
	key := fmt.Sprintf("%d/%s", r.Partition, r.Key)
	var name, details string
	switch k := decodeTrace(c, r.Value, &rkcyv1.StateRecord{}).GetKind().(type) {
	case nil:
		return "delete " + c.stateNames[key], true
	case *rkcyv1.StateRecord_Lock:
		name, details = fmt.Sprintf("lock of %s on %s", attemptName(k.Lock.GetTxnId(), k.Lock.GetAttempt()), k.Lock.GetKey()), ", shared"
		if k.Lock.GetAccess() == rkcyv1.Access_ACCESS_WRITE {
			details = ", exclusive, write intent " + c.describeInstance(k.Lock.GetIntent())
		}
	case *rkcyv1.StateRecord_SuspendedVisit:
		kind, v := "waiter", k.SuspendedVisit.GetVisit()
		if k.SuspendedVisit.GetPlaceholder() {
			kind = "restart placeholder"
		} else if k.SuspendedVisit.GetDueMs() != 0 {
			kind = "timer"
		}
		name = fmt.Sprintf("%s %s on %s", kind, visitName(v), k.SuspendedVisit.GetKey())
	case *rkcyv1.StateRecord_IdempotencyRecord:
		name, details = "idempotency record "+k.IdempotencyRecord.GetKey(), ", "+c.describeIdempotency(k.IdempotencyRecord)
	case *rkcyv1.StateRecord_IdempotencyBounds:
		name = "idempotency bounds"
	case *rkcyv1.StateRecord_Received:
		return "received " + c.describeReceived(k.Received), c.sequenceNumbers
	default:
		c.t.Fatalf("state record %T has no description; add one to describeState", k)
	}
	c.stateNames[key] = name
	return name + details, true
}

func (c *traceCluster) describeReceived(r *rkcyv1.Received) string {
	if stream := r.GetStream(); stream != nil {
		return "up to " + c.describeSequence(r.GetWriter(), stream.GetLast())
	}
	ranges := r.GetRequests().GetRanges()
	if len(ranges) != 2 || ranges[0] != 1 {
		c.t.Fatalf("request set %v has a gap, although the edge numbers its requests from 1", ranges)
	}
	return "up to " + c.describeSequence(r.GetWriter(), ranges[0]+ranges[1])
}

// describeSequence describes the sender and the sequence number of a message.
func (c *traceCluster) describeSequence(writer, sequence uint64) string {
	if writer == traceEdge {
		return fmt.Sprintf("[edge #%d]", sequence)
	}
	epoch, n := logrecord.SplitSequenceNumber(sequence)
	for _, partition := range c.routes {
		if writer == writerid.Partition(traceProcess, partition) {
			return fmt.Sprintf("[p%d epoch %d #%d]", partition, epoch, n)
		}
	}
	return fmt.Sprintf("[writer %x epoch %d #%d]", writer, epoch, n)
}

// describeChange describes a record of the storage topic.
func (c *traceCluster) describeChange(r logrecord.Record) string {
	change := decodeTrace(c, r.Value, &rkcyv1.Change{})
	var parts []string
	if block := change.GetOutcomes(); block != nil {
		records, err := idempotency.Records(block)
		c.check(err)
		for _, one := range records {
			if one.GetOutcome().GetEndedMs() != 0 {
				parts = append(parts, "outcome of", txnName(one.GetTxnId()))
			}
			if one.GetKey() == "" {
				continue
			}
			parts = append(parts, fmt.Sprintf("idempotency record %s, %s", one.GetKey(), c.describeIdempotency(one)))
		}
	} else if pending := change.GetPending(); pending.GetNext() != nil {
		parts = append(parts, "pending", visitName(pending.GetNext().GetVisit()))
	} else if pending != nil {
		parts = append(parts, txnName(pending.GetTxnId()), "is no longer pending")
	} else {
		parts = append(parts, change.GetKey(), c.describeInstance(change.GetAfter()),
			"by", attemptName(change.GetTxnId(), change.GetAttempt()))
	}
	if c.sequenceNumbers {
		parts = append(parts, fmt.Sprintf("[#%d]", r.Sequence))
	}
	return strings.Join(parts, " ")
}

func (c *traceCluster) describeIdempotency(r *rkcyv1.IdempotencyRecord) string {
	if r.GetOutcome() != nil {
		return c.describeResponse(r.GetOutcome())
	}
	text := txnName(r.GetTxnId()) + " is running"
	for _, w := range r.GetWaiters() {
		text += fmt.Sprintf(", %s waits", txnName(w.GetTxnId()))
	}
	return text
}

func (c *traceCluster) describeResponse(r *rkcyv1.Response) string {
	text := attemptName(r.GetTxnId(), r.GetAttempts())
	if original := r.GetOriginalTxnId(); original != nil {
		text += fmt.Sprintf(" (retry of %s)", txnName(original))
	}
	if r.GetError() != nil {
		return text + " failed with " + strings.TrimPrefix(r.GetError().GetCode().String(), "CODE_")
	}
	characters := []*traceCharacter{{}}
	if c.reads[txn.ID(r.GetTxnId())] {
		decodeTrace(c, r.GetValue(), characters[0])
	} else {
		characters = decodeTrace(c, r.GetValue(), &traceReceipt{}).GetEnumvalue()
	}
	var results []string
	for _, character := range characters {
		results = append(results, fmt.Sprintf("%s=%d", character.GetName(), character.GetNumber()))
	}
	return fmt.Sprintf("%s committed, %s", text, strings.Join(results, " "))
}

func (c *traceCluster) describeInstance(i *rkcyv1.Instance) string {
	return fmt.Sprintf("gold=%d version=%d", decodeTrace(c, i.GetValue(), &traceCharacter{}).GetNumber(), i.GetVersion())
}

func (c *traceCluster) describeCheckpoint(p engine.Checkpoint) string {
	return fmt.Sprintf("epoch %d, process offset %d, last change #%d, journal of %s from commit %d",
		p.Epoch, p.Next, p.Changes, c.workers[p.Writer-1].name, p.From)
}

// txnName returns the name that the trace gave to a transaction.
func txnName(id []byte) string { return string(bytes.TrimRight(id, "\x00")) }

// visitName returns the name of a visit's transaction, followed by its attempt or by the step of a saga.
func visitName(v *rkcyv1.Visit) string {
	name, step := attemptName(v.GetTxn().GetId(), v.GetAttempt()), v.GetSaga().GetPosition()+1
	switch {
	case txnstate.Undoing(v):
		return fmt.Sprintf("%s (undoing step %d)", name, step)
	case v.GetSaga() != nil:
		return fmt.Sprintf("%s (step %d)", name, step)
	}
	return name
}

// attemptName returns the name of a transaction, followed by the attempt if it has restarted. It omits the attempts of
// a saga, whose name starts with S, because each step has its own.
func attemptName(id []byte, attempt uint32) string {
	if attempt > 1 && id[0] != 'S' {
		return fmt.Sprintf("%s (attempt %d)", txnName(id), attempt)
	}
	return txnName(id)
}

func decodeTrace[M proto.Message](c *traceCluster, raw []byte, m M) M {
	c.check(proto.Unmarshal(raw, m))
	return m
}

package engine

import (
	"bytes"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// requestOf returns the request that has the record r.
func requestOf(r logrecord.Record) *txnstate.Request {
	decoded := &rkcyv1.ProcessRecord{}
	serialized(nil, codec.Unmarshal(r.Value, decoded))
	v := decoded.GetVisit()
	return &txnstate.Request{
		Topic: r.Topic, Partition: r.Partition, Key: string(r.Key), Headers: r.Headers, Writer: r.Writer, Sequence: r.Sequence,
		Txn: v.GetTxn(), Target: v.GetTarget(), CutNumber: v.GetCutNumber(), Size: len(r.Value),
	}
}

// handedOver is like decoder.decode for the request of r.
func handedOver(e *Engine, r logrecord.Record) *message {
	d, s := e.dispatcher, HandOver(txnstate.Requests{requestOf(r)})
	s.Record.Offset, s.Record.Time = r.Offset, r.Time
	n, size := len(d.queue), d.bytes
	d.enqueueRequests(&s)
	m := d.queue[n]
	d.queue, d.bytes = d.queue[:n], size
	return m
}

func wantOriginal(tb testing.TB, request *txnstate.Request, r logrecord.Record) {
	tb.Helper()
	if want := requestOf(r).Visit(); !proto.Equal(request.Visit(), want) {
		tb.Errorf("the engine has changed the request %v to %v", want, request.Visit())
	}
}

// localRequest returns the record of a transaction from edge 7, with an idempotency key.
func (s *stepper) localRequest(key, command string, instances ...string) logrecord.Record {
	r := requestOf(s.request(command, instances...))
	t := r.Txn
	t.ReplyTo.Edge = 7
	t.Idempotency = &rkcyv1.Idempotency{Key: key, Fingerprint: []byte("f"), Coordinator: &rkcyv1.Participant{Topic: s.tp.Topic}}
	r.Target = txnstate.FirstTarget(t, "", fixedRoute{})
	return r.Record()
}

func TestHandedOverRequestsCommitLikeTheirRecord(t *testing.T) {
	local, remote := newStepper(t, 0), newStepper(t, 0)
	key := txn.NewID().String()
	records := []logrecord.Record{
		local.localRequest(key, "Append", "a", "b"), local.localRequest("other", "Append", "a"), local.localRequest("bad", "Unknown", "a"),
		local.localRequest(key, "Append", "a", "b"), // diverted to the log, because the first is still running
	}
	var requests txnstate.Requests
	for _, r := range records {
		requests = append(requests, requestOf(r))
	}
	run := func(s *stepper, submission Submission) *Batch {
		s.Step(Input{Now: stepTime, Submissions: []*Submission{&submission}})
		s.step()
		return s.commit()
	}
	got, want := run(local, HandOver(requests)), run(remote, Submission{Record: logrecord.Pack(records)})
	if len(got.Messages) != 1 || !bytes.Equal(got.Marshal(nil), want.Marshal(nil)) {
		t.Errorf("got %d messages and the commit\n%q, want one and\n%q", len(got.Messages), got.Marshal(nil), want.Marshal(nil))
	}
	for i, r := range records {
		wantOriginal(t, requests[i], r)
	}

	successes := 0
	for _, reply := range got.Replies {
		if reply.Committed == nil {
			continue
		}
		successes++
		decoded := &rkcyv1.Response{}
		err := proto.Unmarshal(reply.Value, decoded)
		if err != nil || fmt.Sprint(*reply.Committed) != fmt.Sprint(txnstate.CommittedOf(decoded)) {
			t.Errorf("handed over %v for the response %v: %v", reply.Committed, decoded, err)
		}
	}
	if successes != 2 || len(got.Replies) != 3 {
		t.Errorf("%d of %d replies were handed over, want 2 of 3", successes, len(got.Replies))
	}

	local.step(requests.Record().Split()...) // the edge has fallen back to the log
	if b := local.commit(); len(b.Changes)+len(b.Replies) > 0 {
		t.Errorf("the duplicates have caused %d changes and %d replies", len(b.Changes), len(b.Replies))
	}
}

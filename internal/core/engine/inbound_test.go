package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// inboundRig tests an inbound. It rebuilds the inbound from the state records after every record,
// as a takeover would.
type inboundRig struct {
	t      *testing.T
	state  map[string]*rkcyv1.StateRecord
	offset int64
}

func newInboundRig(t *testing.T) *inboundRig {
	return &inboundRig{t: t, state: map[string]*rkcyv1.StateRecord{}}
}

func (r *inboundRig) inbound() *inbound {
	in := newInbound()
	for _, record := range r.state {
		in.restore(record.GetReceived())
	}
	return in
}

func (r *inboundRig) save(in *inbound) {
	in.flush(func(key string, record *rkcyv1.StateRecord) {
		r.state[key] = record
		if record == nil {
			delete(r.state, key)
		}
	})
}

// want passes a record to the inbound, limited to three edges and two ranges, and checks the
// verdict.
func (r *inboundRig) want(want verdict, writer, number uint64) *gap {
	r.t.Helper()
	in := r.inbound()
	r.offset++
	got, lost := in.receive(&logrecord.Record{Writer: writer, Sequence: number, Offset: r.offset}, 3, 2)
	if got != want {
		r.t.Errorf("record %d (writer %x, number %x): verdict %d, want %d", r.offset, writer, number, got, want)
	}
	r.save(in)
	return lost
}

func edgeID(second int64) uint64 { return writerid.Edge(time.Unix(second, 0)) }

func TestRequestsAreAcceptedOnceInAnyOrder(t *testing.T) {
	r, edge := newInboundRig(t), edgeID(1)
	r.want(accepted, edge, 2)
	r.want(accepted, edge, 1)
	r.want(duplicate, edge, 2)
	r.want(accepted, edge, 4)
	r.want(accepted, edge, 6) // a third range evicts the range 1-2
	r.want(uncertain, edge, 2)
	r.want(accepted, edge, 3)
	r.want(duplicate, edge, 4)
}

func TestEvictedEdgeIsUncertain(t *testing.T) {
	r, oldest := newInboundRig(t), edgeID(1)
	redrive, number := writerid.Redrive("errors", 7, 0)
	r.want(accepted, redrive, number)
	r.want(accepted, oldest, 1)
	future := edgeID(1 << 31)
	r.want(accepted, future, 1)
	for second := range int64(10) {
		r.want(accepted, edgeID(2+second), 1)
	}
	r.want(uncertain, oldest, 1)
	r.want(uncertain, oldest, 2)
	r.want(duplicate, future, 1)
	r.want(duplicate, redrive, number)
	if want := 3 + 1 + 1; len(r.state) != want { // three edges, one redrive, and the highest evicted edge id
		t.Errorf("%d state records, want %d", len(r.state), want)
	}
}

func TestInheritedRequestsKeepFloors(t *testing.T) {
	a, b, evicted, kept := newInboundRig(t), newInboundRig(t), edgeID(1), edgeID(100)
	a.want(accepted, evicted, 1)
	a.want(accepted, kept, 1)
	b.want(accepted, evicted, 2)
	b.want(accepted, kept, 2)
	b.want(accepted, edgeID(2), 1)
	b.want(accepted, edgeID(3), 1)
	for _, order := range [][]*inboundRig{{a, b}, {b, a}} {
		merged, in := newInboundRig(t), newInbound()
		for _, from := range order {
			in.inheritRequests(from.inbound())
		}
		merged.save(in)
		merged.want(uncertain, evicted, 2)
		merged.want(duplicate, kept, 1)
		merged.want(duplicate, kept, 2)
		merged.want(accepted, kept, 3)
	}
}

func TestGapClosesOrIsLostWithTheNextEpoch(t *testing.T) {
	r, source, n := newInboundRig(t), writerid.Partition("p", 0), logrecord.SequenceNumber
	r.want(accepted, source, n(1, 1))
	r.want(early, source, n(1, 3))
	r.want(accepted, source, n(1, 2))
	if gaps := r.inbound().gaps(); len(gaps) != 1 {
		t.Errorf("gaps %v, want one until message 3 is sent again", gaps)
	}
	r.want(accepted, source, n(1, 3))
	if lost := r.want(early, source, n(2, 2)); lost != nil {
		t.Errorf("lost %v in an epoch that was complete", lost)
	}
	r.want(early, source, n(2, 3))
	if lost := r.want(accepted, source, n(4, 1)); lost == nil || lost.String() != "messages 1 to 3 of epoch 2" {
		t.Errorf("lost %v", lost)
	}
	r.want(duplicate, source, n(2, 1))
	if gaps := r.inbound().gaps(); len(gaps) != 0 || len(r.state) != 1 {
		t.Errorf("gaps %v and %d state records, want none and one", gaps, len(r.state))
	}
}

// A gap is reported as a stall while it is open, and as a dead letter once it can no longer close.
func TestOpenGapIsReported(t *testing.T) {
	s := newSim(t, 1)
	s.table, s.cluster.workers = true, s.cluster.workers[:1]
	s.cluster.rebalance(true)
	w := s.cluster.workers[0]
	s.cluster.restore(w)
	send := func(epoch, n uint64) {
		s.brokers.append([]logrecord.Record{{
			Topic: processTopic("alpha"), Writer: writerid.Partition(processTopic("beta"), 7), Sequence: logrecord.SequenceNumber(epoch, n),
			Value: s.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: make([]byte, 16)}}}),
		}})
		s.rest()
	}
	send(1, 1)
	send(1, 3)
	s.cluster.restore(w)
	got := w.engine.Conditions()
	if len(got) != 1 || got[0].Kind != health.SequenceGap ||
		!strings.Contains(got[0].Cause, "messages 2 to 3 of epoch 1 from process.beta[7]") {
		t.Fatalf("conditions: %+v", got)
	}
	send(2, 1)
	if got := w.engine.Conditions(); len(got) > 0 {
		t.Errorf("conditions after the next epoch began: %+v", got)
	}
	if errs := s.checker.checkSequences(); len(errs) != 1 || !strings.Contains(errs[0].Error(), "dead letter: messages 2 to 3") {
		t.Errorf("got %v, want one dead letter", errs)
	}
}

// A commit marker waits in the log during an outage, and a direct request overtakes it afterwards.
func TestMarkerInBacklogSurvivesLongOutage(t *testing.T) {
	for _, outage := range []time.Duration{time.Hour, 49 * time.Hour, 400 * 24 * time.Hour} {
		x := newTable(t)
		x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append") // so that the marker is not the first message
		x.rest()
		transfer := x.send(time.Hour, "alpha/k0 Append", "beta/k0 Append")
		x.work("alpha")
		x.work("beta")
		if transfer.response == nil || transfer.response.GetError() != nil {
			t.Fatalf("response %v, want a commit", transfer.response)
		}
		x.now = x.now.Add(outage)
		x.takeOver("alpha")
		x.takeOver("beta")

		alpha := x.engines["alpha"].engine
		request := &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{Cancel: &rkcyv1.Cancel{TxnId: make([]byte, 16)}}}
		alpha.begin(x.now, nil)
		alpha.dispatcher.process(alpha.decoder.decode(logrecord.Record{
			Topic: processTopic("alpha"), Offset: directOffset, Time: x.now, Writer: writerid.Edge(x.now), Sequence: 1,
			Value: x.marshal(request),
		}))
		x.rest()
		x.wantPaths(transfer, 1, "alpha/k0", "beta/k0")
		x.wantFree()
	}
}

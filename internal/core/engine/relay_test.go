package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// relayRig sends the messages of one stream to an engine.
type relayRig struct {
	*table
	engine *Engine
}

func newRelayRig(t *testing.T) *relayRig {
	x := newTable(t)
	r := &relayRig{x, x.engines["alpha"].engine}
	r.fromLog(r.marker(1, 1))
	return r
}

func (r *relayRig) message(epoch, n uint64, m *rkcyv1.ProcessRecord) logrecord.Record {
	return logrecord.Record{
		Topic: processTopic("alpha"), Value: r.marshal(m), Writer: writerid.Partition("other", 0),
		Sequence: logrecord.SequenceNumber(epoch, n),
	}
}

func (r *relayRig) marker(epoch, n uint64) logrecord.Record {
	return r.message(epoch, n, &rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: make([]byte, 16), Attempt: 1}},
	})
}

func (r *relayRig) fromLog(m logrecord.Record) {
	m.Offset = r.part("alpha").next
	r.engine.Step(Input{Now: time.Now, Records: []logrecord.Record{m}})
}

// relay submits records, and checks the numbers within their epochs of the confirmed and the declined records.
func (r *relayRig) relay(confirmed, declined []uint64, records ...logrecord.Record) {
	r.t.Helper()
	in := Input{Now: time.Now}
	for _, m := range records {
		in.Submissions = append(in.Submissions, &Submission{Record: m})
	}
	numbers := func(list []*Submission) (out []uint64) {
		for _, s := range list {
			_, n := logrecord.SplitSequenceNumber(s.Record.Sequence)
			out = append(out, n)
		}
		return out
	}
	if got := numbers(r.engine.Step(in)); !slices.Equal(got, declined) {
		r.t.Errorf("declined %v, want %v", got, declined)
	}
	b, err := r.engine.Ready(false)
	if err != nil {
		r.t.Fatal(err)
	}
	if got := numbers(b.TakeRelayed()); !slices.Equal(got, confirmed) {
		r.t.Errorf("confirmed %v, want %v", got, confirmed)
	}
	r.engine.Committed()
}

func (r *relayRig) wantMarkers(want uint64) {
	r.t.Helper()
	if s := r.engine.Status().Stats; s.Markers != want || s.Early > 0 {
		r.t.Errorf("%d markers were applied and %d dropped as early, want %d and 0", s.Markers, s.Early, want)
	}
}

func TestRelayedRecordWaitsForPredecessorInLog(t *testing.T) {
	r := newRelayRig(t)
	r.relay(nil, nil, r.marker(1, 4), r.marker(1, 3))
	if r.engine.Pending() || len(r.part("alpha").inbound.gaps()) > 0 {
		t.Error("an early record counts as pending work or as a gap")
	}
	r.fromLog(r.marker(1, 2))
	if !r.engine.Pending() {
		t.Error("the held records are not pending although their predecessor has arrived")
	}
	r.relay([]uint64{3, 4}, nil)
	r.wantMarkers(4)
}

func TestRelayedRecordIsAppliedOnce(t *testing.T) {
	r := newRelayRig(t)
	r.relay([]uint64{1, 2, 2}, nil, r.marker(1, 1), r.marker(1, 2), r.marker(1, 2))
	r.relay([]uint64{2}, nil, r.marker(1, 2))
	r.fromLog(r.marker(1, 2))
	r.wantMarkers(2)
}

func TestRelayedRecordCannotStartEpoch(t *testing.T) {
	r := newRelayRig(t)
	r.relay(nil, []uint64{1}, r.marker(2, 1), r.marker(2, 2))
	r.fromLog(r.marker(1, 2))
	r.fromLog(r.marker(2, 1))
	r.relay([]uint64{2}, nil)
	r.wantMarkers(4)
}

func TestMessagesThatDependOnLogOrderAreNotRelayed(t *testing.T) {
	r := newRelayRig(t)
	r.relay(nil, []uint64{2},
		r.message(1, 2, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Barrier{Barrier: &rkcyv1.Barrier{Offset: 1}}}))
	r.relay(nil, []uint64{2}, r.message(1, 2, &rkcyv1.ProcessRecord{}))
	r.relay([]uint64{2}, nil, r.message(1, 2, &rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Outcome{
			Outcome: &rkcyv1.Outcome{Key: "k", Response: &rkcyv1.Response{TxnId: make([]byte, 16)}},
		},
	}))
	r.wantMarkers(1)
}

func TestDropDeclinesHeldRecords(t *testing.T) {
	r := newRelayRig(t)
	r.relay(nil, nil, r.marker(1, 3))
	if declined := r.engine.Drop(r.part("alpha").tp); len(declined) != 1 || r.engine.Pending() {
		t.Errorf("Drop declined %d records, want 1", len(declined))
	}
}

// A response must not overtake the marker for a Concern that only other processors serve.
func TestOutcomeRepeatsMarkersForUnservedConcern(t *testing.T) {
	e := newStepper(t, 0).Engine
	e.env.cfg.ProcessTopics = []string{"unserved"}
	marker := &rkcyv1.Marker{TxnId: make([]byte, 16), Attempt: 1, Commit: true}
	e.executor.repeatMarkers(&rkcyv1.Outcome{Markers: []*rkcyv1.SentMarker{
		{To: &rkcyv1.Participant{Topic: "unserved"}, Marker: marker},
		{To: &rkcyv1.Participant{Topic: "deleted"}, Marker: marker},
	}})
	if sent := e.out.effects.Messages; len(sent) != 1 || sent[0].Topic != "unserved" {
		t.Errorf("sent %v, want one marker, to the topic that still exists", sent)
	}
}

package engine

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestOutcomeRecordHasValuesOfCallsOnlyIfTracedOrFailed(t *testing.T) {
	for _, c := range []struct {
		history, trace bool
		last           string
		calls          int
		values         bool
	}{
		{true, false, "alpha/k1 Append", 2, false}, {true, true, "alpha/k1 Append", 2, true},
		{true, false, "alpha/missing Look", 2, true}, {false, true, "alpha/k1 Append", 0, false},
	} {
		x := newTable(t)
		cfg := &x.engines["alpha"].engine.env.cfg
		cfg.History, cfg.TraceCalls = c.history, c.trace
		s := x.send(0, "alpha/k0 Append", c.last)
		x.rest()
		r := x.outcomeOf(s)
		calls, err := txnstate.ResponseCalls(nil, r)
		if err != nil || len(calls) != c.calls || (len(r.GetTxn()) > 0) != c.history || len(s.response.GetCalls()) > 0 {
			t.Fatalf("%+v: the record is %v (%v), and the reply %v", c, r, err, s.response)
		}
		if c.history && (calls[0].GetKey() != "k0" || (len(calls[0].GetResult().GetValue()) > 0) != c.values ||
			r.GetOutline() == c.values) {
			t.Errorf("%+v: the first call is %v", c, calls[0])
		}
	}
}

func TestOutcomeRecordHasOnlySizeOfLargePayload(t *testing.T) {
	for size, omitted := range map[int]uint32{maxRecordedPayload: 0, maxRecordedPayload + 1: maxRecordedPayload + 1} {
		x := newTable(t)
		out := x.engines["alpha"].engine.out
		out.env.cfg.History = true
		payload, value := make([]byte, size), make([]byte, 2*maxRecordedPayload)
		call := &rkcyv1.Step{Concern: "alpha", Key: "k0", Command: "Append", Payload: payload, Result: &rkcyv1.StepResult{Value: value}}
		v := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Call: &rkcyv1.Step{Function: "f", Payload: payload}}, Steps: []*rkcyv1.Step{call}}
		r, request := &rkcyv1.Response{}, &rkcyv1.Transaction{}
		x.unmarshal(out.outcome(v, &rkcyv1.Response{Error: &rkcyv1.Error{}}), r)
		x.unmarshal(r.GetTxn(), request)
		calls, err := txnstate.ResponseCalls(request, r)
		if err != nil || len(calls) != 1 || calls[0].GetKey() != "k0" || len(calls[0].GetResult().GetValue()) != len(value) {
			t.Fatalf("%d bytes: the record has the calls %v (%v)", size, calls, err)
		}
		for _, s := range []*rkcyv1.Step{request.GetCall(), calls[0]} {
			if s.GetOmittedPayloadBytes() != omitted || len(s.GetPayload()) != size-int(omitted) {
				t.Errorf("of %d bytes, %d are kept and %d omitted", size, len(s.GetPayload()), s.GetOmittedPayloadBytes())
			}
		}
		if len(v.GetTxn().GetCall().GetPayload()) != size || len(v.GetSteps()[0].GetPayload()) != size {
			t.Error("the visit has lost a payload")
		}
	}
}

// While the database is down, neither writes nor rejections may fill the memory with outcome records.
func TestOutcomeRecordsAreBoundedWhileDatabaseIsBehind(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.IdempotencyBytes = 4 << 10
	var last *simTxn
	for range 200 {
		last = x.send(0, "alpha/k0 Append")
		x.work("alpha")
	}
	x.rest()
	wantCode(t, last, errcode.ResourceExhausted)
	if held := x.part("alpha").keys.bytes(); held > 6<<10 {
		t.Errorf("the partition holds %d bytes of records", held)
	}
	x.database.persist(true)
	x.work("alpha")
	last = x.send(0, "alpha/k0 Append")
	x.rest()
	wantCode(t, last, 0)
}

// Retries of a stored response continue during an outage. So do transactions that start in another partition, which has
// no records of its own.
func TestOutcomeRecordsOfRetriesAndLaterVisitsAreBounded(t *testing.T) {
	for name, c := range map[string]struct {
		request request
		lines   []string
		decider string
		code    errcode.Code
	}{
		"retries":  {keyed, []string{"alpha/k0 Append"}, "alpha", 0},
		"reads":    {request{}, []string{"alpha/k0 Look", "beta/k0 Look"}, "beta", 0},
		"writes":   {request{}, []string{"alpha/k0 Append", "beta/k0 Append"}, "beta", errcode.ResourceExhausted},
		"failures": {request{}, []string{"alpha/k0 Append", "beta/missing Look"}, "beta", errcode.NotFound},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.engines[c.decider].engine.env.cfg.IdempotencyBytes = 4 << 10
			var last *simTxn
			for range 100 {
				last = x.submitAs(c.request, c.lines...)
				x.rest()
			}
			if held := x.part(c.decider).keys.bytes(); held > 6<<10 {
				t.Errorf("the partition holds %d bytes of records", held)
			}
			wantCode(t, last, c.code)
		})
	}
}

func TestReadsDoNotAdvancePosition(t *testing.T) {
	x := newTable(t)
	var positions []uint64
	for _, step := range []string{"alpha/k0 Append", "alpha/k0 Look", "alpha/missing Look", "alpha/k0 Append"} {
		x.send(0, step)
		x.rest()
		positions = append(positions, x.part("alpha").awaitedChanges())
	}
	if want := []uint64{1, 1, 1, 5}; !slices.Equal(positions, want) {
		t.Errorf("the positions are %v, want %v", positions, want)
	}
}

package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const testTraceparent = "00-01000000000000000000000000000000-0200000000000000-01"

// sendTraced submits a transaction that appends to two instances on different engines.
func (x *table) sendTraced(headers map[string]string) {
	x.t.Helper()
	s := &simTxn{id: x.nextID()}
	x.clock++
	t := x.build(s.id, script(s.id, false, "alpha/k0 Append", "beta/k0 Append"), time.Hour)
	t.Headers = headers
	x.edge.txns[s.id] = s
	v := txnstate.FirstVisit(t, "", x)
	concern, key := txnstate.Instance(v)
	topic, partition, _ := x.Route(concern, key)
	r := logrecord.Record{
		Topic: topic, Partition: partition, Key: []byte(key),
		Value: x.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}}),
	}
	for name, value := range headers {
		r.Headers = append(r.Headers, logrecord.Header{Key: name, Value: []byte(value)})
	}
	x.brokers.append([]logrecord.Record{r})
}

// carried counts the records with and without a trace, by kind of topic.
func (x *table) carried() (with, without map[string]int) {
	with, without = map[string]int{}, map[string]int{}
	for tp, records := range x.brokers.log {
		kind, _, _ := strings.Cut(tp.Topic, ".")
		var split []logrecord.Record
		for _, r := range records {
			split = append(split, r.Split()...)
		}
		for _, r := range split {
			switch {
			case r.Topic == "control", kind == "storage" && r.Key[0] == 0: // outcome records of many transactions share a block
			case r.Header(txnctx.HeaderTraceparent) == testTraceparent:
				with[kind]++
			default:
				without[kind]++
			}
		}
	}
	return with, without
}

func TestTracesTravelInTheLog(t *testing.T) {
	x := newTable(t)
	x.sendTraced(map[string]string{txnctx.HeaderTraceparent: testTraceparent})
	x.rest()
	with, without := x.carried()
	// Expect two visits and a marker, one change per instance, and the response.
	if with["process"] != 3 || with["storage"] != 2 || with["response"] != 1 {
		t.Errorf("with the trace: %v", with)
	}
	if without["process"]+without["storage"]+without["response"] > 0 || with["state"] > 0 {
		t.Errorf("without the trace: %v; with: %v", without, with)
	}
	x.sendTraced(nil)
	x.rest()
	if again, _ := x.carried(); again["process"] != 3 || again["storage"] != 2 || again["response"] != 1 {
		t.Errorf("a transaction without a trace carries one: %v", again)
	}
	x.wantFree()
}

// A waiter resumes in its own trace, not in the trace of the transaction that released the lock.
func TestWaitersKeepTheirTrace(t *testing.T) {
	x := newTable(t)
	x.sendTraced(nil)
	x.work(simConcerns[0]) // locks the first instance
	x.sendTraced(map[string]string{txnctx.HeaderTraceparent: testTraceparent})
	x.rest()
	if with, _ := x.carried(); with["process"] != 3 || with["storage"] != 2 || with["response"] != 1 {
		t.Errorf("with the trace: %v", with)
	}
	if e := x.engines[simConcerns[0]].engine; e.env.stats.LockWaits == 0 {
		t.Error("no visit waited for a lock, so the test proves nothing")
	}
}

func TestWaiting(t *testing.T) {
	x := newTable(t)
	x.sendTraced(nil)
	x.work(simConcerns[0])
	x.sendTraced(nil)
	x.work(simConcerns[0])
	w := x.engines[simConcerns[0]].engine.Waiting()
	if w.Locks != 1 || w.Waiters != 1 || w.WaiterBytes == 0 || w.OldestMs == 0 {
		t.Errorf("%+v", w)
	}
	x.rest()
	total := Stats{}
	for _, c := range simConcerns {
		e := x.engines[c].engine
		if w := e.Waiting(); w != (Waiting{}) {
			t.Errorf("%s: %+v is left", c, w)
		}
		total = total.Add(e.Status().Stats)
	}
	if total.Ended[0] != 2 || total.Cache.Hits+total.Cache.Misses != 4 || total.Cache.Misses == 0 {
		t.Errorf("%+v", total)
	}
}

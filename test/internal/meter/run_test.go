package meter

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	exchangev1 "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func record(t *testing.T, w *Workload) *Records {
	t.Helper()
	records, err := Record(w, nil)
	if err != nil {
		t.Fatal(err)
	}
	return records
}

func requireSame[M proto.Message](t *testing.T, what string, a, b []M) {
	t.Helper()
	if len(a) == 0 || len(a) != len(b) {
		t.Fatalf("%s: the runs have %d and %d", what, len(a), len(b))
	}
	for i := range a {
		if !proto.Equal(a[i], b[i]) {
			t.Fatalf("%s differ at %d:\n%v\n%v", what, i, a[i], b[i])
		}
	}
}

func TestWorkloadsRepeatTheirRecords(t *testing.T) {
	for _, d := range Workloads() {
		t.Run(d.Name, func(t *testing.T) {
			a, b := record(t, d.New()), record(t, d.New())
			requireSame(t, "replies", a.Replies, b.Replies)
			requireSame(t, "outcome records", a.Outcomes, b.Outcomes)
			for topic := range a.Changes {
				requireSame(t, "changes in "+topic, a.Changes[topic], b.Changes[topic])
			}
		})
	}
}

func TestRunRejectsUnintendedWork(t *testing.T) {
	// afterWarmUp replaces the requests of the measured part.
	afterWarmUp := func(w *Workload, request Request) {
		next, made := w.Next, 0
		w.Next = func() Request {
			made++
			if made > warmUpBatches*w.BatchSize {
				return request
			}
			return next()
		}
	}
	for _, c := range []struct {
		name, want string
		change     func(*Workload)
	}{
		{"commit", "warm-up: a transaction has committed", func(w *Workload) { w.Refusal = errcode.NotFound }},
		{"refusal in setup", "has failed", func(w *Workload) { w.Setup = []Request{{Step: trade(1, 1)}} }},
		{"measured refusal", "ended as intended: 0", func(w *Workload) { afterWarmUp(w, Request{Step: trade(1, 1)}) }},
		{"miss", "rows loaded: 1", func(w *Workload) { afterWarmUp(w, Request{Step: trade(1, characters)}) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := hotTrades()
			w.BatchSize = 32
			c.change(w)
			if _, err := Run(w, Hooks{}); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want an error with %q", err, c.want)
			}
		})
	}
}

func TestSpanningTradesPassBetweenWorkers(t *testing.T) {
	measuring, messages := false, 0
	trades, err := Run(spanningTrades(), Hooks{
		Begin: func() { measuring = true },
		Committed: func(b *engine.Batch) {
			if measuring {
				for _, m := range b.Messages {
					messages += len(m.Split())
				}
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	if messages < 2*trades { // at least a visit, and a marker in return
		t.Errorf("%d trades have sent %d messages", trades, messages)
	}
}

func TestTunneledRequestsArriveEncoded(t *testing.T) {
	_, err := Run(tunneledTrades(), Hooks{Committed: func(b *engine.Batch) {
		if slices.ContainsFunc(b.Submissions, func(s *engine.Submission) bool { return len(s.Record.Value) == 0 }) {
			t.Fatal("a submission was handed over as values")
		}
	}})
	if err != nil {
		t.Fatal(err)
	}
}

func TestSomeExchangeOrdersMatch(t *testing.T) {
	w := exchangeOrders()
	orders := (warmUpBatches + measuredBatches) * w.BatchSize
	trades := len(record(t, w).Changes[exchangev1.TradeConcern+storageSuffix])
	t.Logf("%d orders, %d trades", orders, trades)
	if trades < orders/10 || trades > orders/2 {
		t.Errorf("%d orders have made %d trades", orders, trades)
	}
}

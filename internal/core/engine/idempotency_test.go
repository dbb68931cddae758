package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// keyed is a request with an idempotency key.
var keyed = request{key: "order-1", print: "a"}

// wantRepeat checks that s got exactly one response, with the outcome of first.
func wantRepeat(t *testing.T, s, first *simTxn) {
	t.Helper()
	if s.responses != 1 || first.response == nil {
		t.Errorf("%d responses, want 1; original response: %v", s.responses, first.response)
		return
	}
	want := proto.CloneOf(first.response)
	want.TxnId, want.OriginalTxnId, want.Calls = s.id[:], first.id[:], nil // a retry makes no calls
	want.CutNumber = max(want.GetCutNumber(), s.response.GetCutNumber())   // a later response may have a later cut number
	if !proto.Equal(s.response, want) {
		t.Errorf("response = %v, want %v", s.response, want)
	}
}

func (x *table) wantIdempotencyRecords(n int) {
	x.t.Helper()
	have := x.part("alpha").keys
	if got := len(have.running.Keys()) + have.completed.Len(); got != n ||
		(n == 0) != (have.running.Bytes()+int64(have.completed.Len()) == 0) {
		x.t.Errorf("%d records of %d bytes are in memory, want %d", got, have.bytes(), n)
	}
}

// A retry runs again if the original failed for a transient reason and had no effect.
func TestRetryRunsAfterTransientFailure(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(x *table, s *simTxn)
		want errcode.Code
	}{
		"cancelled": {func(x *table, s *simTxn) { x.cancel(s) }, errcode.Cancelled},
		"deadline":  {func(x *table, _ *simTxn) { x.now = x.now.Add(2 * time.Minute) }, errcode.DeadlineExceeded},
	} {
		for _, takeOver := range []bool{false, true} {
			t.Run(fmt.Sprint(name, takeOver), func(t *testing.T) {
				x := newTable(t)
				r := keyed
				r.timeout = time.Minute
				steps := []string{"alpha/k0 Append", "beta/k0 Append <0"}
				first := x.submitAs(r, steps...)
				x.work("alpha")
				x.work("alpha")
				repeat := x.submitAs(r, steps...)
				x.work("alpha")
				// The cancel or the deadline has to precede the visit to beta.
				tp := x.hide("beta")
				c.end(x, first)
				x.show(tp)
				x.restAll()
				wantCode(t, first, c.want)
				wantRepeat(t, repeat, first)
				x.wantIdempotencyRecords(0)
				if takeOver {
					x.takeOver("alpha")
					x.takeOver("beta")
				}
				again := x.submitAs(r, steps...)
				x.restAll()
				wantCode(t, again, 0)
				x.wantPaths(first, 0, "alpha/k0", "beta/k0")
				x.wantPaths(again, 1, "alpha/k0", "beta/k0")
				x.forget()
				x.wantFree()
			})
		}
	}
}

// The outcome of a saga that has kept or undone a step is final for its key, even if the failure was transient.
func TestRetryOfSagaWithEffectsDoesNotRun(t *testing.T) {
	for _, steps := range [][]string{
		{"alpha/k0 Append", "beta/k0 Append <0"},
		{"alpha/k0 Append noundo", "beta/k0 Append <0"},
		{"alpha/k0 Append noundo", "alpha/k1 Append <0", "beta/k0 Append <1"},
	} {
		x := newTable(t)
		r := keyed
		r.saga, r.timeout = true, time.Minute
		first := x.submitAs(r, steps...)
		x.work("alpha")
		x.work("alpha")
		tp := x.hide("beta")
		x.cancel(first)
		x.show(tp)
		x.restAll()
		kept := strings.Count(steps[0], "noundo")
		if kept > 0 {
			x.abandon(first)
		}
		wantCode(t, first, errcode.Cancelled)
		repeat := x.submitAs(r, steps...)
		x.restAll()
		wantRepeat(t, repeat, first)
		x.wantPaths(first, kept, "alpha/k0")
		x.wantPaths(repeat, 0, "alpha/k0", "alpha/k1", "beta/k0")
		x.forget()
		x.wantFree()
	}
}

// A stuck saga has had effects, so retries of its request get its response. After an operator
// resumes it, they get the final response.
func TestRepeatsOfAStuckSaga(t *testing.T) {
	x := newTable(t)
	x.rejectUndo = func(txn.ID) error { return txn.Errorf(errcode.FailedPrecondition, "not now") }
	r := keyed
	r.saga = true
	steps := []string{"alpha/k0 Append", "beta/k0 Refuse <0"}
	first := x.submitAs(r, steps...)
	x.restAll()
	wantSaga(t, first, errcode.FailedPrecondition, errdetail.SagaStuck)
	repeat := x.submitAs(r, steps...)
	x.restAll()
	wantRepeat(t, repeat, first)
	x.rejectUndo = nil
	x.takeOver("alpha")
	x.retry(first)
	x.restAll()
	later := x.submitAs(r, steps...)
	x.restAll()
	wantSaga(t, later, errcode.FailedPrecondition, errdetail.SagaCompensated)
	x.wantPaths(first, 0, "alpha/k0")
	x.forget()
	x.wantFree()
}

// A transaction with an idempotency key reports one outcome to its coordinator, even if it
// restarts.
func TestKeyedTransactionRestarts(t *testing.T) {
	x := newTable(t)
	steps := []string{"alpha/k0 Append", "beta/k0 Append <0"}
	older := x.send(time.Hour, "alpha/k1 Append", "beta/k0 Append <0")
	tp := x.hide("alpha")
	first := x.submitAs(keyed, steps...)
	x.work("alpha") // checks the key
	x.work("alpha") // locks k0
	x.show(tp)
	x.work("alpha")
	held := x.hide("beta")
	x.show(held[1:])
	x.show(held[:1])
	x.work("beta")
	_ = older
	repeat := x.submitAs(keyed, steps...)
	x.restAll()
	wantCode(t, first, 0)
	wantCode(t, older, 0)
	wantRepeat(t, repeat, first)
	x.wantPaths(first, 1, "alpha/k0", "beta/k0")
}

// While the database lags, a partition at its limit rejects new keys and forgets nothing.
func TestIdempotencyRecordsAreBounded(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.IdempotencyBytes = 1
	first := x.submitAs(keyed, "alpha/k0 Append")
	x.work("alpha")
	second := x.submitAs(request{key: "order-2"}, "alpha/k0 Append")
	repeat := x.submitAs(keyed, "alpha/k0 Append")
	x.restAll()
	wantCode(t, first, 0)
	wantCode(t, second, errcode.ResourceExhausted)
	wantRepeat(t, repeat, first)
	x.wantPaths(second, 0, "alpha/k0")
	x.forget()
	third := x.submitAs(request{key: "order-2"}, "alpha/k0 Append")
	x.restAll()
	wantCode(t, third, 0)
}

// A response that is too large to store still reaches the original request. A later retry gets an
// error that names the original transaction.
func TestOutcomeTooLargeToKeep(t *testing.T) {
	def := enginetest.ListDefinition("alpha")
	for i := range def.Commands {
		if def.Commands[i].Name == "Look" {
			def.Commands[i].Run = func(concern.Context, proto.Message, proto.Message) (proto.Message, error) {
				return &list{Paths: []string{strings.Repeat("x", maxOutcomeBytes)}}, nil
			}
		}
	}
	x := newTable(t)
	set, err := datamodel.New(def)
	if err != nil {
		t.Fatal(err)
	}
	x.served[processTopic("alpha")].Model = set
	first := x.submitAs(keyed, "alpha/k0 Append", "alpha/k0 Look")
	repeat := x.submitAs(keyed, "alpha/k0 Append", "alpha/k0 Look")
	x.restAll()
	wantCode(t, first, 0)
	late := x.submitAs(keyed, "alpha/k0 Append", "alpha/k0 Look")
	x.restAll()
	wantCode(t, late, errcode.FailedPrecondition)
	if late.response.GetOriginalTxnId() == nil {
		t.Error("the response does not name the original transaction")
	}
	if repeat.responses != 1 {
		t.Errorf("%d responses, want 1", repeat.responses)
	}
	x.wantPaths(first, 1, "alpha/k0")
	if n := x.part("alpha").keys.completed.Bytes(); n > maxOutcomeBytes {
		t.Errorf("%d bytes are remembered", n)
	}
}

// A request that reaches its coordinator after its deadline leaves no idempotency record.
func TestKeyCheckAfterDeadline(t *testing.T) {
	x := newTable(t)
	r := keyed
	r.timeout = time.Second
	s := x.submitAs(r, "alpha/k0 Append")
	x.now = x.now.Add(time.Minute)
	x.restAll()
	wantCode(t, s, errcode.DeadlineExceeded)
	x.wantIdempotencyRecords(0)
	s = x.submitAs(r, "alpha/k0 Append")
	x.restAll()
	wantCode(t, s, 0)
}

// The coordinator learns the outcome of a transaction that is unroutable or delayed.
func TestKeyedTransactionUnroutableOrDelayed(t *testing.T) {
	x := newTable(t)
	x.noRoute = "gamma"
	first := x.submitAs(keyed, "alpha/k0 Append", "gamma/k0 Append <0")
	repeat := x.submitAs(keyed, "alpha/k0 Append", "gamma/k0 Append <0")
	x.restAll()
	wantCode(t, first, errcode.Unimplemented)
	wantRepeat(t, repeat, first)

	r := request{key: "later", notBefore: x.now.Add(time.Minute)}
	first = x.submitAs(r, "alpha/k0 Append")
	x.rest()
	repeat = x.submitAs(r, "alpha/k0 Append")
	x.rest()
	if first.responses+repeat.responses > 0 {
		t.Error("ended too early")
	}
	x.takeOver("alpha")
	x.restAll()
	wantCode(t, first, 0)
	wantRepeat(t, repeat, first)
}

// A retry waits for the original if that is running, and otherwise gets the stored response. A
// different request with the same key is rejected. Nothing runs twice.
func TestRepeats(t *testing.T) {
	for _, kind := range []string{"single", "isolated", "saga", "refused", "undone"} {
		for _, takeOver := range []bool{false, true} {
			for _, again := range []bool{false, true} {
				t.Run(fmt.Sprint(kind, takeOver, again), func(t *testing.T) {
					x := newTable(t)
					disturb := func() {
						for _, c := range simConcerns {
							if takeOver {
								x.takeOver(c)
							}
						}
						if again {
							x.again("alpha")
							if takeOver {
								x.takeOver("alpha")
							}
						}
					}
					r, steps, code, effect := keyed, []string{"alpha/k0 Append", "beta/k0 Append <0"}, errcode.Code(0), 1
					switch kind {
					case "single":
						steps = steps[:1]
					case "saga":
						r.saga = true
					case "refused":
						steps[1], code, effect = "beta/k0 Refuse <0", errcode.FailedPrecondition, 0
					case "undone":
						r.saga = true
						steps[1], code, effect = "beta/k0 Refuse <0", errcode.FailedPrecondition, 0
					}
					first := x.submitAs(r, steps...)
					disturb()
					x.work("alpha") // checks the key
					disturb()
					repeat := x.submitAs(r, steps...)
					disturb()
					other := r
					other.print = "b"
					outsider := x.submitAs(other, steps...)
					disturb()
					x.work("alpha")
					disturb()
					x.restAll()
					disturb()
					late := x.submitAs(r, steps...)
					disturb()
					x.restAll()
					disturb()
					lateOutsider := x.submitAs(other, steps...)
					disturb()
					x.restAll()
					wantCode(t, first, code)
					wantRepeat(t, repeat, first)
					wantRepeat(t, late, first)
					wantCode(t, outsider, errcode.InvalidArgument)
					wantCode(t, lateOutsider, errcode.InvalidArgument)
					x.wantPaths(first, effect, "alpha/k0")
					for _, s := range []*simTxn{repeat, late, outsider, lateOutsider} {
						x.wantPaths(s, 0, "alpha/k0", "beta/k0")
					}
					x.wantIdempotencyRecords(1)
					x.forget()
					x.wantIdempotencyRecords(0)
					x.wantFree()
					fresh := x.submitAs(other, "alpha/k1 Append")
					x.restAll()
					wantCode(t, fresh, 0)
				})
			}
		}
	}
}

// A read that is delivered twice gets two responses, but retries always get the first.
func TestFirstOutcomeIsKept(t *testing.T) {
	x := newTable(t)
	first := x.submitAs(keyed, "alpha/k0 Look")
	x.restAll()
	wantCode(t, first, 0)
	x.send(time.Hour, "alpha/k0 Append")
	x.restAll()
	x.deliver(&rkcyv1.Visit{Txn: x.keyedTransaction(first), Attempt: 1})
	x.restAll()
	repeat := x.submitAs(keyed, "alpha/k0 Look")
	x.restAll()
	wantRepeat(t, repeat, first)
}

// keyedTransaction returns the transaction of s from its key check in the log of alpha.
func (x *table) keyedTransaction(s *simTxn) *rkcyv1.Transaction {
	x.t.Helper()
	for _, r := range x.brokers.read(logrecord.TopicPartition{Topic: processTopic("alpha")}, 0) {
		p := &rkcyv1.ProcessRecord{}
		x.unmarshal(r.Value, p)
		if p.GetVisit().GetCheckIdempotency() && txn.ID(p.GetVisit().GetTxn().GetId()) == s.id {
			return p.GetVisit().GetTxn()
		}
	}
	x.t.Fatal("no key check in the log")
	return nil
}

// The record of a running transaction outlives the idempotency window. Otherwise waiting retries
// would get no response, and a new retry would run alongside the original.
func TestRunningIdempotencyRecordOutlivesWindow(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		x := newTable(t)
		x.idempotency.customWindow = time.Minute
		x.takeOver("alpha")
		r := keyed
		r.notBefore, r.timeout = x.now.Add(time.Hour), 2*time.Hour
		first := x.submitAs(r, "alpha/k0 Append")
		repeat := x.submitAs(r, "alpha/k0 Append")
		x.rest()
		for range 3 {
			x.now = x.now.Add(5 * time.Minute)
			if takeOver {
				x.takeOver("alpha")
			}
			x.rest()
		}
		x.wantIdempotencyRecords(1)
		late := x.submitAs(r, "alpha/k0 Append")
		x.restAll()
		wantCode(t, first, 0)
		wantRepeat(t, repeat, first)
		wantRepeat(t, late, first)
		x.forget()
		x.wantIdempotencyRecords(0)
		x.wantFree()
	}
}

// The records of cancelled transactions are freed even if an older record is still in memory.
func TestDroppedIdempotencyRecordsTakeNoMemory(t *testing.T) {
	x := newTable(t)
	first := x.submitAs(keyed, "alpha/k0 Append")
	x.restAll()
	for n := range 500 {
		s := x.submitAs(request{key: fmt.Sprint("order ", n), timeout: time.Hour, notBefore: x.now.Add(time.Minute)}, "alpha/k0 Append")
		x.work("alpha")
		x.cancel(s)
		x.work("alpha")
		wantCode(t, s, errcode.Cancelled)
	}
	x.wantIdempotencyRecords(1)
	if n := len(x.part("alpha").keys.running.Keys()); n > 0 {
		t.Errorf("%d records of cancelled transactions are left", n)
	}
	repeat := x.submitAs(keyed, "alpha/k0 Append")
	x.rest()
	wantRepeat(t, repeat, first)
	x.forget()
	x.wantFree()
}

// The number of waiting retries is limited, because each one enlarges the idempotency record.
func TestWaitingRetriesAreBounded(t *testing.T) {
	x := newTable(t)
	r := keyed
	r.notBefore = x.now.Add(time.Minute)
	first := x.submitAs(r, "alpha/k0 Append")
	var all []*simTxn
	for range maxWaitingRetries + 1 {
		all = append(all, x.submitAs(r, "alpha/k0 Append"))
	}
	x.restAll()
	wantCode(t, first, 0)
	for _, s := range all[:maxWaitingRetries] {
		wantRepeat(t, s, first)
	}
	excess := all[maxWaitingRetries]
	wantCode(t, excess, errcode.ResourceExhausted)
	if excess.response.GetError().GetDetails()[errdetail.Outcome] != errdetail.OutcomeUnknown {
		t.Errorf("%v denies an effect of a transaction that is running", excess.response.GetError())
	}
	for _, c := range simConcerns {
		if x.stats(c).Shed > 0 {
			t.Errorf("%s counts one client's excess as an overload, which makes status fail", c)
		}
	}
}

// A read with an idempotency key must not overtake a marker when it passes in memory from the
// coordinator to its instance. It would miss a write that its client has already seen.
func TestKeyedReadDoesNotOvertakeAMarker(t *testing.T) {
	for _, saga := range []bool{false, true} {
		x := newTable(t)
		w := x.engines["beta"]
		coordinator := logrecord.TopicPartition{Topic: processTopic("beta"), Partition: 1}
		x.partitions, x.coordinator = 2, 1
		w.owns = append(w.owns, coordinator)
		x.takeOver("beta")
		x.send(time.Hour, "beta/k0 Look")
		x.work("beta") // cache the instance
		before := x.send(time.Hour, "beta/k0 Append", "alpha/k0 Append <0")
		x.work("beta")
		x.work("alpha")
		wantCode(t, before, 0)
		r := keyed // its coordinator is partition 1
		r.saga = saga
		read := x.submitAs(r, "beta/k0 Look")
		e := w.engine
		e.begin(x.now, nil)
		for _, rec := range x.brokers.read(coordinator, 0) {
			e.dispatcher.process(e.decoder.decode(rec))
		}
		w.flight = e.finish(true)
		x.cluster.land(w, true)
		x.restAll()
		wantCode(t, read, 0)
		if got := string(read.response.GetValue()); !strings.Contains(got, before.id.String()) {
			t.Errorf("read %q, which lacks an earlier commit", got)
		}
		x.wantPaths(before, 1, "beta/k0")
	}
}

// A key has one coordinator, whichever Concern a request begins in. It cannot be used for two
// different requests, and a key check at any other partition is rejected.
func TestOneKeyInTwoConcerns(t *testing.T) {
	for _, takeOver := range []bool{false, true} {
		x := newTable(t)
		first := x.submitAs(keyed, "beta/k0 Append")
		x.restAll()
		if takeOver {
			x.takeOver("alpha")
			x.takeOver("beta")
		}
		other := keyed
		other.print = "b"
		outsider := x.submitAs(other, "alpha/k0 Append")
		repeat := x.submitAs(keyed, "beta/k0 Append")
		x.restAll()
		wantCode(t, first, 0)
		wantCode(t, outsider, errcode.InvalidArgument)
		wantRepeat(t, repeat, first)
		x.wantPaths(first, 1, "beta/k0")
		x.wantPaths(outsider, 0, "alpha/k0")
		x.wantIdempotencyRecords(1)
	}

	x := newTable(t)
	s := x.submitAs(keyed, "beta/k0 Append")
	claim := x.brokers.read(logrecord.TopicPartition{Topic: processTopic("alpha")}, 0)
	claim[0].Topic = processTopic("beta")
	x.hide("alpha")
	x.show(claim)
	x.restAll()
	wantCode(t, s, errcode.Internal)
	x.wantPaths(s, 0, "beta/k0")
}

// The messages of a commit go to their partitions concurrently, so the outcome can reach the coordinator partition
// before a marker reaches its participant. A retry must not be acknowledged ahead of that marker, or the client's next
// list would miss the write.
func TestRetryDoesNotOvertakeAMarker(t *testing.T) {
	for _, colocated := range []bool{false, true} {
		x := newTable(t)
		x.partitions, x.coordinator = 2, 1
		w := x.engines["beta"]
		if !colocated {
			w = &simWorker{out: &simOutbox{}}
			x.cluster.workers = append(x.cluster.workers, w)
		}
		w.owns = append(w.owns, logrecord.TopicPartition{Topic: processTopic("beta"), Partition: 1}) // the coordinator
		x.cluster.restore(w)
		settle := func() {
			for x.cluster.batch(w, true) || x.cluster.batch(x.engines["beta"], true) {
				continue
			}
		}
		lines := []string{"beta/k0 Append", "alpha/k0 Append <0"}
		first := x.submitAs(keyed, lines...)
		settle()
		participant := logrecord.TopicPartition{Topic: processTopic("beta")}
		before := x.brokers.log[participant]
		for x.cluster.batch(x.engines["alpha"], true) {
			continue
		}
		x.brokers.log[participant] = before // the marker is still in transit
		x.wantPaths(first, 0, "beta/k0")

		retry := x.submitAs(keyed, lines...)
		settle()
		wantRepeat(t, retry, first)
		x.wantPaths(first, 1, "alpha/k0", "beta/k0")
	}
}

package push_test

import (
	"cmp"
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// eventStream is a server stream that passes sent events to a channel.
type eventStream[E any] struct {
	grpc.ServerStream
	ctx    context.Context //nolint:containedctx // the stream's Context method returns this field
	events chan *E
}

func (s eventStream[E]) Context() context.Context { return s.ctx }

func (s eventStream[E]) Send(e *E) error {
	select {
	case s.events <- e:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s eventStream[E]) SendMsg(m any) error {
	if p, ok := m.(*gateway.Prepared); ok {
		m = p.Message()
	}
	return s.Send(m.(*E))
}

func newService(t testing.TB, log *fakeLog, change func(*push.Config)) *push.Service {
	t.Helper()
	cfg := push.Config{
		ResultType: func(s *rkcyv1.Step) protoreflect.FullName {
			return protoreflect.FullName(cmp.Or(s.GetFunction(), s.GetConcern()+"."+s.GetCommand()))
		},
		InstanceType: func(string) protoreflect.FullName { return "google.protobuf.StringValue" },
		Current:      func(context.Context, string, string) (uint64, []byte, error) { return 0, nil, nil },
	}
	if change != nil {
		change(&cfg)
	}
	s := push.New(cfg)
	s.Start(log)
	t.Cleanup(s.Close)
	return s
}

// watchCall is a running Watch call.
type watchCall struct {
	t      *testing.T
	events chan *edgev1.TransactionEvent
	done   chan error
	stop   context.CancelFunc
}

func watch(t *testing.T, s *push.Service, in *edgev1.WatchRequest) *watchCall {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	w := &watchCall{t: t, events: make(chan *edgev1.TransactionEvent), done: make(chan error, 1), stop: cancel}
	go func() {
		w.done <- s.Watch(in, eventStream[edgev1.TransactionEvent]{ctx: ctx, events: w.events})
		close(w.events)
	}()
	t.Cleanup(cancel)
	return w
}

// want receives events and compares their short forms with list.
func (w *watchCall) want(list ...string) {
	w.t.Helper()
	for _, want := range list {
		select {
		case e := <-w.events:
			if got := short(e); got != want {
				w.t.Fatalf("got %q, want %q", got, want)
			}
		case <-time.After(20 * time.Second):
			w.t.Fatalf("timed out, want %q", want)
		}
	}
}

// ends checks that the watch ends with code and reason. A watch that delivered the outcome ends
// with codes.OK.
func (w *watchCall) ends(code codes.Code, reason string) {
	w.t.Helper()
	select {
	case e := <-w.events:
		if e != nil {
			w.t.Errorf("unexpected event %v", e)
		}
	case <-time.After(time.Minute):
		w.t.Fatal("the watch did not end")
	}
	err := <-w.done
	st := gateway.StatusOf(err)
	got := ""
	for _, d := range st.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			got = info.GetReason()
		}
	}
	if st.Code() != code || code != codes.OK && got != reason {
		w.t.Errorf("ended with %v, reason %q", err, got)
	}
}

func short(e *edgev1.TransactionEvent) string {
	out := fmt.Sprintf("%v %d.%d", e.GetKind(), e.GetPosition()>>16, e.GetPosition()&0xffff)
	for _, s := range e.GetSteps() {
		out += fmt.Sprintf(" %s", s.GetKey())
		if s.GetVersion() > 0 {
			out += fmt.Sprintf("@%d", s.GetVersion())
		}
	}
	return out
}

// tour is a transaction of three visits, one step each.
type tour struct {
	id txn.ID
	t  *rkcyv1.Transaction
}

func newTour(mode rkcyv1.Mode) *tour {
	x := &tour{id: txn.NewID()}
	x.t = &rkcyv1.Transaction{Id: x.id[:], Mode: mode, ReplyTo: &rkcyv1.ReplyTo{}, DeadlineMs: time.Now().Add(time.Minute).UnixMilli()}
	x.t.Call = &rkcyv1.Step{Function: "Tour"}
	return x
}

// calls returns the calls of a tour, of which the given number have run.
func calls(done int) (out []*rkcyv1.Step) {
	for i, key := range []string{"x", "y", "z"} {
		s := &rkcyv1.Step{Concern: "a", Key: key, Command: "Do", Payload: []byte("payload")}
		if i < done {
			s.Result = &rkcyv1.StepResult{Version: uint64(i + 1), Value: []byte{byte(i)}} //nolint:gosec // the value is too small to overflow
		}
		out = append(out, s)
	}
	return out
}

func (x *tour) visit(attempt, visit uint32, done int) *rkcyv1.Visit {
	v := &rkcyv1.Visit{Txn: x.t, Attempt: attempt, Visit: visit}
	if visit > 0 {
		v.Steps = calls(done)
	}
	return v
}

func (x *tour) answer(attempts uint32, err *rkcyv1.Error, made ...*rkcyv1.Step) *rkcyv1.Response {
	if err == nil && made == nil {
		made = calls(3)
	}
	raw, _ := proto.Marshal(&rkcyv1.StepList{Steps: made})
	return &rkcyv1.Response{TxnId: x.id[:], Attempts: attempts, Error: err, Function: "Tour", Calls: raw}
}

func TestWatchInOrder(t *testing.T) {
	log, x := newLog(), newTour(rkcyv1.Mode_MODE_ISOLATED)
	s := newService(t, log, nil)
	log.visit(t, 0, x.visit(1, 0, 0))
	w := watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()})
	w.want("ACCEPTED 1.1")
	log.visit(t, 1, newTour(rkcyv1.Mode_MODE_ISOLATED).visit(1, 0, 0)) // another transaction
	log.visit(t, 1, x.visit(1, 1, 1))
	w.want("STEP_DONE 1.2 x@1")
	log.visit(t, 0, x.visit(1, 2, 2))
	w.want("STEP_DONE 1.3 y@2")
	log.answer(t, x.answer(1, nil))
	w.want("STEP_DONE 1.4 z@3", "COMMITTED 1.65535 x@1 y@2 z@3")
	w.ends(codes.OK, "")
	// A second watch is served from memory.
	before := log.count(&log.reads)
	w = watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String(), After: 1<<16 + 3})
	w.want("STEP_DONE 1.4 z@3", "COMMITTED 1.65535 x@1 y@2 z@3")
	w.ends(codes.OK, "")
	if n := log.count(&log.reads); n > before {
		t.Errorf("the log was read again")
	}
}

// Partitions are read independently, so records may arrive in any order. Events are still delivered
// in order.
func TestWatchOutOfOrder(t *testing.T) {
	x := newTour(rkcyv1.Mode_MODE_ISOLATED)
	records := []func(*fakeLog){
		func(l *fakeLog) { l.visit(t, 0, x.visit(1, 0, 0)) },
		func(l *fakeLog) { l.visit(t, 1, x.visit(1, 1, 1)) },
		func(l *fakeLog) { l.visit(t, 1, x.visit(1, 2, 2)) },
		func(l *fakeLog) { l.answer(t, x.answer(1, nil)) },
	}
	for _, order := range [][]int{{0, 1, 2, 3}, {3, 2, 1, 0}, {1, 2, 0, 3}, {2, 0, 3, 1}, {0, 3, 2, 1}} {
		log := newLog()
		s := newService(t, log, nil)
		watches := []*watchCall{}
		log.visit(t, 0, newTour(rkcyv1.Mode_MODE_ISOLATED).visit(1, 0, 0))
		for _, i := range order {
			records[i](log)
		}
		for range 2 {
			watches = append(watches, watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()}))
		}
		for _, w := range watches {
			w.want("ACCEPTED 1.1", "STEP_DONE 1.2 x@1", "STEP_DONE 1.3 y@2", "STEP_DONE 1.4 z@3", "COMMITTED 1.65535 x@1 y@2 z@3")
			w.ends(codes.OK, "")
		}
	}
}

// After a conflict, the steps run again in a new attempt, whose positions follow the first
// attempt's.
func TestWatchAttempts(t *testing.T) {
	log, x := newLog(), newTour(rkcyv1.Mode_MODE_ISOLATED)
	s := newService(t, log, nil)
	log.visit(t, 0, x.visit(1, 0, 0))
	log.visit(t, 1, x.visit(1, 1, 1))
	w := watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()})
	w.want("ACCEPTED 1.1", "STEP_DONE 1.2 x@1")
	log.visit(t, 0, x.visit(2, 0, 0))
	log.visit(t, 1, x.visit(2, 1, 1))
	w.want("STEP_DONE 2.1 x@1")
	log.visit(t, 1, x.visit(1, 2, 2)) // a late record from the first attempt
	log.answer(t, x.answer(2, &rkcyv1.Error{Code: errcode.FailedPrecondition, Message: "no"}))
	w.want("ABORTED 2.65535")
	w.ends(codes.OK, "")
	w = watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String(), After: 2<<16 + 1})
	w.want("ABORTED 2.65535")
	w.ends(codes.OK, "")
}

func TestWatchSaga(t *testing.T) {
	log, x := newLog(), newTour(rkcyv1.Mode_MODE_SAGA)
	s := newService(t, log, nil)
	log.visit(t, 0, x.visit(1, 0, 0))
	steps := calls(1)
	log.visit(t, 1, &rkcyv1.Visit{Txn: x.t, Attempt: 3, Visit: 2, Saga: &rkcyv1.Saga{Steps: steps, Position: 1}})
	w := watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()})
	w.want("ACCEPTED 1.1", "STEP_DONE 1.8 x@1")
	failure := &rkcyv1.Error{Code: errcode.FailedPrecondition}
	steps = calls(2)
	steps[2].Result = &rkcyv1.StepResult{Error: failure}
	log.visit(t, 0, &rkcyv1.Visit{Txn: x.t, Attempt: 6, Visit: 5, Saga: &rkcyv1.Saga{Steps: steps, Position: 1, Undo: failure}})
	w.want("STEP_DONE 1.16 y@2", "STEP_FAILED 1.24 z")
	steps[1].Result.Undone = true
	log.visit(t, 0, &rkcyv1.Visit{Txn: x.t, Attempt: 7, Visit: 6, Saga: &rkcyv1.Saga{Steps: steps, Undo: failure}})
	w.want("STEP_UNDONE 1.32 y")
	respond := func(state string) {
		r := x.answer(1, &rkcyv1.Error{Code: errcode.FailedPrecondition, Details: map[string]string{errdetail.Saga: state}}, steps...)
		r.SagaAttempt = 17
		log.answer(t, r)
	}
	respond(errdetail.SagaStuck)
	w.want("STUCK 1.33")
	steps[0].Result.Undone = true
	respond(errdetail.SagaCompensated)
	w.want("STEP_UNDONE 1.40 x", "ABORTED 1.65535")
	w.ends(codes.OK, "")
}

// A transaction that is no longer in memory is read from the log.
func TestWatchScansLogForOldTransaction(t *testing.T) {
	for name, ended := range map[string]bool{"ended": true, "running": false} {
		t.Run(name, func(t *testing.T) {
			log, x := newLog(), newTour(rkcyv1.Mode_MODE_ISOLATED)
			old := time.Now().Add(-30 * time.Second)
			copy(x.id[:6], idAt(old))
			x.t.Id = x.id[:]
			s := newService(t, log, nil)
			log.visit(t, 0, x.visit(1, 0, 0))
			log.visit(t, 1, x.visit(1, 1, 1))
			if ended {
				log.answer(t, x.answer(1, nil))
			}
			log.age(old)
			w := watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String(), Results: true})
			w.want("ACCEPTED 1.1", "STEP_DONE 1.2 x@1")
			if !ended {
				log.visit(t, 1, x.visit(1, 2, 2))
				w.want("STEP_DONE 1.3 y@2")
				log.answer(t, x.answer(1, nil))
			} else {
				w.want("STEP_DONE 1.3 y@2")
			}
			w.want("STEP_DONE 1.4 z@3")
			if e := <-w.events; e.GetKind() != edgev1.TransactionEvent_COMMITTED || e.GetSteps()[2].GetResult().GetTypeUrl() != "type.googleapis.com/a.Do" ||
				e.GetFunction() != "Tour" || e.GetResponse().GetTypeUrl() != "type.googleapis.com/Tour" {
				t.Errorf("%v", e)
			}
			w.ends(codes.OK, "")
		})
	}
}

func idAt(at time.Time) []byte {
	ms := at.UnixMilli()
	var out []byte
	for shift := 40; shift >= 0; shift -= 8 {
		out = append(out, byte(ms>>shift))
	}
	return out
}

// A caller may learn a transaction's ID before its records reach the log.
func TestWatchWaitsForLateRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newLog()
		s := newService(t, log, nil)
		x := newTour(rkcyv1.Mode_MODE_ISOLATED)
		copy(x.id[:6], idAt(time.Now()))
		w := watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()})
		steps := make(chan int)
		go func() {
			list, _ := s.Steps(t.Context(), x.id)
			steps <- len(list)
		}()
		time.Sleep(100 * time.Millisecond)
		log.visit(t, 0, x.visit(1, 0, 0))
		w.want("ACCEPTED 1.1")
		log.answer(t, x.answer(1, nil))
		if n := <-steps; n != 3 {
			t.Errorf("%d steps", n)
		}
	})
}

func TestWatchRejectsUnknownAndExpiredTransactions(t *testing.T) {
	log := newLog()
	s := newService(t, log, nil)
	ask := func(id string) *watchCall { return watch(t, s, &edgev1.WatchRequest{TxnId: id}) }
	ask("x").ends(codes.InvalidArgument, "INVALID_ARGUMENT")
	ask(txn.NewID().String()).ends(codes.NotFound, push.ReasonUnknown)
	expired := txn.NewID()
	copy(expired[:6], idAt(time.Now().Add(-2*time.Hour)))
	ask(expired.String()).ends(codes.NotFound, push.ReasonExpired)

	// The first visit is still in the log, but the outcome has expired.
	x := newTour(rkcyv1.Mode_MODE_ISOLATED)
	x.id, x.t.Id, x.t.DeadlineMs = expired, expired[:], expired.Time().UnixMilli()
	log.visit(t, 0, x.visit(1, 0, 0))
	ask(expired.String()).ends(codes.NotFound, push.ReasonExpired)

	// The transaction has no reply address.
	y := newTour(rkcyv1.Mode_MODE_ISOLATED)
	y.t.ReplyTo = nil
	log.visit(t, 0, y.visit(1, 0, 0))
	w := ask(y.id.String())
	w.want("ACCEPTED 1.1")
	w.ends(codes.FailedPrecondition, push.ReasonNoOutcome)
}

// Watches of fabricated IDs cannot starve other watches, because each scan of the log times out.
func TestWatchOfFabricatedIDTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newLog()
		s := newService(t, log, nil)
		defer s.Close()
		log.answer(t, newTour(rkcyv1.Mode_MODE_ISOLATED).answer(1, nil)) // gives the scans something to read
		log.endless = 4
		var madeUp []*watchCall
		for range log.endless {
			id := txn.NewID()
			copy(id[:6], idAt(time.Now().Add(-50*time.Minute)))
			madeUp = append(madeUp, watch(t, s, &edgev1.WatchRequest{TxnId: id.String()}))
		}
		synctest.Wait()
		x := newTour(rkcyv1.Mode_MODE_ISOLATED)
		old := time.Now().Add(-30 * time.Second)
		copy(x.id[:6], idAt(old))
		x.t.Id = x.id[:]
		log.visit(t, 0, x.visit(1, 0, 0))
		log.answer(t, x.answer(1, nil))
		log.age(old)
		w := watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()})
		for _, w := range madeUp {
			w.ends(codes.OutOfRange, push.ReasonPositionExpired)
		}
		w.want("ACCEPTED 1.1", "STEP_DONE 1.2 x@1", "STEP_DONE 1.3 y@2", "STEP_DONE 1.4 z@3", "COMMITTED 1.65535 x@1 y@2 z@3")
		w.ends(codes.OK, "")
	})
}

// A watch fails if the brokers are unavailable at the start, but survives a later outage.
func TestWatchDuringBrokerOutage(t *testing.T) {
	log, x := newLog(), newTour(rkcyv1.Mode_MODE_ISOLATED)
	log.unavailable = errBrokersDown
	s := newService(t, log, nil)
	watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()}).ends(codes.Unavailable, "UNAVAILABLE")
	log.mu.Lock()
	log.unavailable = nil
	log.mu.Unlock()
	log.visit(t, 0, x.visit(1, 0, 0))
	w := watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()})
	w.want("ACCEPTED 1.1")
	log.mu.Lock()
	log.unavailable = errBrokersDown
	close(log.moved) // make Follow return
	log.moved = make(chan struct{})
	log.mu.Unlock()
	for log.count(&log.follows) < 2 {
		time.Sleep(time.Millisecond)
	}
	log.mu.Lock()
	log.unavailable = nil
	log.mu.Unlock()
	log.answer(t, x.answer(1, nil))
	w.want("STEP_DONE 1.2 x@1", "STEP_DONE 1.3 y@2", "STEP_DONE 1.4 z@3", "COMMITTED 1.65535 x@1 y@2 z@3")
	w.ends(codes.OK, "")
	// A service that has not been started rejects watches.
	if err := push.New(push.Config{}).Watch(&edgev1.WatchRequest{TxnId: x.id.String()}, eventStream[edgev1.TransactionEvent]{ctx: t.Context()}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("not started: %v", err)
	}
}

// Steps added by a processor are not reported, and a client can cancel its watch.
func TestWatchHidesAddedSteps(t *testing.T) {
	log, x := newLog(), newTour(rkcyv1.Mode_MODE_ISOLATED)
	s := newService(t, log, nil)
	log.visit(t, 0, x.visit(1, 0, 0))
	v := x.visit(1, 2, 3)
	v.Steps[1].Owner = "a/x"
	log.visit(t, 0, v)
	w := watch(t, s, &edgev1.WatchRequest{TxnId: x.id.String()})
	w.want("ACCEPTED 1.1", "STEP_DONE 1.2 x@1", "STEP_DONE 1.3 z@3")
	w.stop()
	w.ends(codes.Canceled, "CANCELLED")
}

package txnsubmit

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// fakeLog is a Sender that records each visit and passes it to respond.
type fakeLog struct {
	mu      sync.Mutex
	sent    []*rkcyv1.Visit
	respond func(ctx context.Context, v *rkcyv1.Visit) error
}

func (l *fakeLog) Send(ctx context.Context, topic string, partition int32, key, value []byte) error {
	r := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(value, r); err != nil {
		return err
	}
	if topic != "things" || partition != 1 || string(key) != "k" && txnstate.UsesInstance(r.GetVisit()) {
		return errors.New("sent to the wrong place")
	}
	l.mu.Lock()
	l.sent = append(l.sent, r.GetVisit())
	l.mu.Unlock()
	if l.respond != nil {
		return l.respond(ctx, r.GetVisit())
	}
	return nil
}

func newTestClient(t *testing.T, change func(*Config)) (*Client, *fakeLog) {
	t.Helper()
	log := &fakeLog{}
	cfg := Config{Router: txntest.OneTopic{}, Sender: log, EdgeID: 7}
	if change != nil {
		change(&cfg)
	}
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c, log
}

func deliver(t *testing.T, c *Client, r *rkcyv1.Response) {
	t.Helper()
	raw, err := proto.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Deliver(raw); err != nil {
		t.Fatal(err)
	}
}

func oneStep() txn.Step { return txntest.Thing("Do", "k").Step }

func isUnknown(err error) bool {
	e := txn.AsError(err)
	return e != nil && e.Details[errdetail.Outcome] == errdetail.OutcomeUnknown
}

func TestClientConfigIsChecked(t *testing.T) {
	err := Config{Capacity: -1}.WithDefaults().Validate()
	for _, want := range []string{"router", "sender", "negative"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not name %s", err, want)
		}
	}
	if _, err := New(Config{}); err == nil {
		t.Error("New accepted an empty Config")
	}
}

func TestClientRun(t *testing.T) {
	c, log := newTestClient(t, nil)
	raw, err := proto.Marshal(&rkcyv1.Visit{Attempt: 9})
	if err != nil {
		t.Fatal(err)
	}
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		id := v.GetTxn().GetId()
		deliver(t, c, &rkcyv1.Response{TxnId: id, Edge: 8, Error: &rkcyv1.Error{Code: errcode.NotFound}}) // for another edge
		other := txn.NewID()
		deliver(t, c, &rkcyv1.Response{TxnId: other[:], Edge: 7}) // no caller is waiting
		deliver(t, c, &rkcyv1.Response{TxnId: id, Edge: 7, Attempts: 2, Value: raw, Version: 4})
		deliver(t, c, &rkcyv1.Response{TxnId: id, Edge: 7, Error: &rkcyv1.Error{Code: errcode.NotFound}}) // duplicate
		return nil
	}
	step := txntest.Thing("Do", "k")
	res, err := c.Run(t.Context(), step.Step)
	if err != nil {
		t.Fatal(err)
	}
	sent := log.sent[0]
	if res.ID != txn.ID(sent.GetTxn().GetId()) || res.Attempts != 2 || res.Version != 4 || string(res.Value) != string(raw) {
		t.Errorf("%+v", res)
	}
	if got, err := step.Result(res); err != nil || got.GetAttempt() != 9 {
		t.Errorf("%v, %v", got, err)
	}
	if sent.GetAttempt() != 1 || sent.GetTxn().GetReplyTo().GetEdge() != 7 {
		t.Errorf("sent %v", sent)
	}
	if err := txnstate.CheckVisit(sent); err != nil {
		t.Error(err)
	}
	if c.InFlight() != 0 {
		t.Error("the transaction is still in flight")
	}
}

// The client needs no function, and starts one without an instance: with its partition key, if it has one.
func TestFunctionStartsWithoutInstance(t *testing.T) {
	log := &coordinatorLog{}
	c, _ := newTestClient(t, func(cfg *Config) { cfg.Sender = log })
	for i, near := range []string{"", "eu"} {
		id, err := c.Submit(t.Context(), txn.Step{Function: "test.F", PartitionKey: near})
		if err != nil {
			t.Fatal(err)
		}
		want := []string{id.String(), txnstate.CoordinatorKey("{eu}")}[i]
		if err := txnstate.CheckVisit(log.visits[i]); err != nil || txnstate.UsesInstance(log.visits[i]) || log.keys[i] != want {
			t.Errorf("sent %v to %q, want %q: %v", log.visits[i], log.keys[i], want, err)
		}
	}
}

func TestClientRejectsInvalidTransactions(t *testing.T) {
	c, log := newTestClient(t, func(cfg *Config) { cfg.RecordBytes = func() int { return 2000 } })
	run := func(step txn.Step) error {
		_, err := c.Run(t.Context(), step)
		return err
	}
	if err := run(txn.Step{
		Concern: "thing", Key: "k", Command: "Do", Payload: &rkcyv1.UpdatePayload{Value: make([]byte, 1000)},
	}); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("too large: %v", err)
	}
	if err := run(txn.Step{Concern: "nothing", Key: "k", Command: "Do"}); txn.CodeOf(err) != errcode.Unimplemented {
		t.Errorf("unknown Concern: %v", err)
	}
	if err := run(txn.Step{Concern: "thing\xff", Key: "k", Command: "Do"}); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("Concern name with invalid UTF-8: %v", err)
	}
	if len(log.sent) != 0 || c.InFlight() != 0 {
		t.Errorf("%d were sent, %d wait", len(log.sent), c.InFlight())
	}
	log.respond = func(context.Context, *rkcyv1.Visit) error { return txn.Errorf(errcode.Unavailable, "brokers away") }
	err := run(oneStep())
	if txn.CodeOf(err) != errcode.Unavailable || isUnknown(err) || txn.AsError(err).Details[errdetail.TxnID] == "" {
		t.Errorf("send failed: %v", err)
	}
	log.respond = func(context.Context, *rkcyv1.Visit) error { return txn.Errorf(errcode.PermissionDenied, "no ACL") }
	if e := txn.AsError(run(oneStep())); e.Code != errcode.PermissionDenied || e.Details[errdetail.TxnID] != "" {
		t.Errorf("a record that the brokers reject looks like the outcome of a transaction: %v, %v", e, e.Details)
	}
}

func TestClientReturnsErrorResponses(t *testing.T) {
	c, log := newTestClient(t, nil)
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		deliver(t, c, &rkcyv1.Response{
			TxnId: v.GetTxn().GetId(), Edge: 7,
			Error: txnstate.ErrorToProto(txn.Errorf(errcode.FailedPrecondition, "poor").With("a", "b")),
		})
		return nil
	}
	_, err := c.Run(t.Context(), oneStep())
	e := txn.AsError(err)
	if txn.CodeOf(err) != errcode.FailedPrecondition || e.Message != "poor" || e.Details["a"] != "b" ||
		e.Details[errdetail.TxnID] == "" || isUnknown(err) {
		t.Errorf("%v", err)
	}
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7, Value: []byte{0xff}})
		return nil
	}
	if _, err := txn.Do(t.Context(), c, txntest.Thing("Do", "k")); txn.CodeOf(err) != errcode.Internal {
		t.Errorf("response with a malformed value: %v", err)
	}
}

func TestClientDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newTestClient(t, nil)
		sentDeadline := func() time.Duration {
			v := log.sent[len(log.sent)-1].GetTxn()
			return time.Duration(v.GetDeadlineMs()-v.GetSubmitTimeMs()) * time.Millisecond
		}
		past, cancel := context.WithTimeout(t.Context(), -time.Second)
		defer cancel()
		if _, err := c.Run(past, oneStep()); txn.CodeOf(err) != errcode.DeadlineExceeded || isUnknown(err) || len(log.sent) != 0 {
			t.Errorf("deadline passed before: %v, %d sent", err, len(log.sent))
		}
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := c.Run(gone, oneStep()); txn.CodeOf(err) != errcode.Cancelled || isUnknown(err) || len(log.sent) != 0 {
			t.Errorf("cancelled before: %v, %d sent", err, len(log.sent))
		}
		// Once the transaction has been sent, its outcome is unknown.
		soon, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if _, err := c.Run(soon, oneStep()); txn.CodeOf(err) != errcode.DeadlineExceeded || !isUnknown(err) ||
			txn.AsError(err).Details[errdetail.TxnID] == "" {
			t.Errorf("no response: %v", err)
		}
		if d := sentDeadline(); d != 4500*time.Millisecond { // the rest is for the response
			t.Errorf("the deadline of the context became %v", d)
		}
		stop, cancel := context.WithCancel(t.Context())
		log.respond = func(context.Context, *rkcyv1.Visit) error { cancel(); return nil }
		if _, err := c.Run(stop, oneStep()); txn.CodeOf(err) != errcode.Cancelled || !isUnknown(err) {
			t.Errorf("cancelled while it ran: %v", err)
		}
		log.respond = func(ctx context.Context, _ *rkcyv1.Visit) error { <-ctx.Done(); return ctx.Err() }
		soon, cancel = context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Run(soon, oneStep()); txn.CodeOf(err) != errcode.DeadlineExceeded || !isUnknown(err) {
			t.Errorf("deadline during send: %v", err)
		}
		// Without a deadline, the default timeout applies, and the client waits slightly longer
		// than the processors.
		log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
			go func() {
				time.Sleep(31 * time.Second) // synctest's fake clock
				deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7, Error: &rkcyv1.Error{Code: errcode.DeadlineExceeded}})
			}()
			return nil
		}
		if _, err := c.Run(t.Context(), oneStep()); txn.CodeOf(err) != errcode.DeadlineExceeded || isUnknown(err) {
			t.Errorf("response from a processor: %v", err)
		}
		if d := sentDeadline(); d != 30*time.Second {
			t.Errorf("the default deadline is %v", d)
		}
		log.respond = nil
		far, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, err := c.Run(far, oneStep()); !isUnknown(err) {
			t.Error(err)
		}
		if d := sentDeadline(); d != time.Hour-time.Second {
			t.Errorf("a deadline in an hour became %v", d)
		}
		before := len(log.sent)
		farther, cancel := context.WithTimeout(t.Context(), txn.MaxTimeout+time.Minute)
		defer cancel()
		if _, err := c.Run(farther, oneStep()); txn.CodeOf(err) != errcode.InvalidArgument ||
			!strings.Contains(err.Error(), "24h") || len(log.sent) != before {
			t.Errorf("a deadline past the limit: %v, %d sent", err, len(log.sent)-before)
		}
		if c.InFlight() != 0 {
			t.Errorf("%d still in flight", c.InFlight())
		}
	})
}

// A scheduled function derives its secret from that of the transaction that schedules it. Without one, its random numbers
// would follow from an id that the client knows.
func TestSchedulingStepHasSecret(t *testing.T) {
	c, log := newTestClient(t, nil)
	if _, err := c.Submit(t.Context(), txn.ScheduleCall("thing", "k", "n", txntest.Thing("Do", "k")).Step); err != nil {
		t.Fatal(err)
	}
	if len(log.sent[0].GetTxn().GetSecret()) == 0 {
		t.Error("the transaction has no secret")
	}
}

func TestClientReportsBusyEdgeAndCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newTestClient(t, func(cfg *Config) { cfg.Capacity = 4 })
		errs := make(chan error, 3)
		for range 3 {
			go func() {
				_, err := c.Run(t.Context(), oneStep())
				errs <- err
			}()
			synctest.Wait()
		}
		if c.InFlight() != 3 {
			t.Fatalf("%d in flight", c.InFlight())
		}
		for i, v := range log.sent {
			if busy := v.GetTxn().GetReplyTo().GetBusy(); busy != (i >= 2) {
				t.Errorf("with %d transactions in flight, busy is %v", i, busy)
			}
		}
		id := log.sent[0].GetTxn().GetId()
		deliver(t, c, &rkcyv1.Response{TxnId: id, Edge: 7})
		if err := <-errs; err != nil {
			t.Error(err)
		}
		c.Close()
		for range 2 {
			if err := <-errs; txn.CodeOf(err) != errcode.Unavailable || !isUnknown(err) {
				t.Errorf("waited when the client was closed: %v", err)
			}
		}
		if _, err := c.Run(t.Context(), oneStep()); txn.CodeOf(err) != errcode.Unavailable || isUnknown(err) || len(log.sent) != 3 {
			t.Errorf("after Close: %v", err)
		}
		c.Close() // closing twice is harmless
	})
}

func TestDeliverRejectsMalformedResponses(t *testing.T) {
	c, _ := newTestClient(t, nil)
	if c.Deliver([]byte{0xff}) == nil {
		t.Error("Deliver accepted malformed bytes")
	}
	raw, err := proto.Marshal(&rkcyv1.Response{Edge: 7, TxnId: []byte("short")})
	if err != nil {
		t.Fatal(err)
	}
	if c.Deliver(raw) == nil {
		t.Error("Deliver accepted a short id")
	}
}

func FuzzDeliver(f *testing.F) {
	id := txn.NewID()
	raw, err := proto.Marshal(&rkcyv1.Response{TxnId: id[:], Edge: 7})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(raw)
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, raw []byte) {
		c, _ := newTestClient(t, nil)
		_ = c.Deliver(raw)
		r := &rkcyv1.Response{}
		if proto.Unmarshal(raw, r) == nil {
			if e := txnstate.ErrorFromProto(r.GetError()); e != nil {
				_ = e.Error()
				if _, err := proto.Marshal(txnstate.ErrorToProto(e)); err != nil {
					t.Error(err)
				}
			}
		}
	})
}

// The waiting type is a Runner that supports only Run. The wrapped type exposes its inner Runner
// through Unwrap.
type (
	waiting struct{ txn.Runner }
)

// txn.Submit needs a runner that can submit without waiting.
func TestSubmit(t *testing.T) {
	c, log := newTestClient(t, nil)
	step := txntest.Thing("Do", "k")
	id, err := txn.Submit(t.Context(), c, step)
	if err != nil || len(log.sent) != 1 || id != txn.ID(log.sent[0].GetTxn().GetId()) {
		t.Errorf("%v, %v", id, err)
	}
	if _, err := txn.Submit(t.Context(), waiting{c}, step); txn.CodeOf(err) != errcode.Unimplemented || len(log.sent) != 1 {
		t.Errorf("a runner that waits: %v", err)
	}
}

// Without a deadline, Run also waits for the default retry time of a saga's external call.
func TestClientWaitsForExternalCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newTestClient(t, nil)
		saga, start := txnfunc.SagaList(rkcyimpl.AsExternal(txntest.Thing("pay", "k").WithoutCompensation()).Step), time.Now()
		if _, err := txn.Do(t.Context(), c, saga); !isUnknown(err) || time.Since(start) != txnlimit.DefaultWithin+32*time.Second {
			t.Errorf("%v after %v", err, time.Since(start))
		}
	})
}

// RunFor returns after the given wait, which does not shorten the transaction's deadline.
func TestClientRunFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newTestClient(t, nil)
		for _, wait := range []time.Duration{0, time.Second} {
			start := time.Now()
			result, id, err := c.RunFor(t.Context(), oneStep(), wait)
			sent := log.sent[len(log.sent)-1]
			if result != nil || err != nil || id != txn.ID(sent.GetTxn().GetId()) || time.Since(start) != wait || c.InFlight() != 0 {
				t.Errorf("%v: %v, %v, %v after %v", wait, result, id, err, time.Since(start))
			}
			if sent.GetTxn().GetDeadlineMs() != start.Add(30*time.Second).UnixMilli() {
				t.Error("the wait changed the transaction's deadline")
			}
		}
		log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
			deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7, Version: 4})
			return nil
		}
		if result, id, err := c.RunFor(t.Context(), oneStep(), time.Second); err != nil || result.ID != id || result.Version != 4 {
			t.Errorf("%v, %v", result, err)
		}
		if result, _, err := c.RunFor(txnctx.WithExplanation(t.Context()), oneStep(), 0); result != nil ||
			txn.AsError(err).Details[errdetail.Plan] == "" {
			t.Errorf("%v, %v", result, err)
		}
	})
}

// The callback gets the id after the transaction is in the log and before it ends. It is not called
// if the send fails.
func TestWithSubmitted(t *testing.T) {
	c, log := newTestClient(t, nil)
	var reported []txn.ID
	ctx, cancel := context.WithCancel(t.Context())
	ctx = WithSubmitted(ctx, func(id txn.ID) {
		reported = append(reported, id)
		cancel() // the caller stops waiting, but already has the id
	})
	if _, err := c.Run(ctx, oneStep()); txn.CodeOf(err) != errcode.Cancelled {
		t.Errorf("got %v", err)
	}
	if len(reported) != 1 || len(log.sent) != 1 || reported[0] != txn.ID(log.sent[0].GetTxn().GetId()) {
		t.Errorf("reported %v, sent %v", reported, log.sent)
	}
	log.respond = func(context.Context, *rkcyv1.Visit) error { return errors.New("away") }
	if _, err := c.Run(WithSubmitted(t.Context(), func(txn.ID) { t.Error("the callback ran although the send failed") }),
		oneStep()); err == nil {
		t.Error("Run succeeded although the send failed")
	}
}

func TestOnlyUnawaitedTransactionsAreAccepted(t *testing.T) {
	c, log := newTestClient(t, nil)
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7})
		return nil
	}
	_, run := c.Run(t.Context(), oneStep())
	_, submit := c.Submit(t.Context(), oneStep())
	_, _, runFor := c.RunFor(t.Context(), oneStep(), time.Minute)
	if err := errors.Join(run, submit, runFor); err != nil {
		t.Fatal(err)
	}
	for i, want := range []bool{false, true, true} {
		if got := log.sent[i].GetTxn().GetAccepted(); got != want {
			t.Errorf("transaction %d: accepted is %v, want %v", i, got, want)
		}
	}
}

package dispatch

import (
	"bytes"
	"context"
	"log/slog"
	"reflect"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/testkit/txntest"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// bench is a gateway for the rpg's service, with a fake worker.
type bench struct {
	*Calls
	t      testing.TB
	client *txnsubmit.Client
	conn   *ConnCtx
	done   chan *RequestCtx

	mu sync.Mutex
	// response, with the transaction's id added, is the response to every transaction. If it is nil, there is none.
	response *rkcyv1.Response
	sendErr  error
	discard  bool // keep no visits
	visits   []*rkcyv1.Visit
	receipts []txnsubmit.Receipt
	// added and flushes count the calls of Add, and the calls of Flush that have sent something.
	added, flushes int
}

// benchRunner is a clientRunner.
type benchRunner struct{ client *txnsubmit.Client }

func (r benchRunner) Client() (*txnsubmit.Client, error) { return r.client, nil }

func (r benchRunner) Run(ctx context.Context, s txn.Step) (*txn.Result, error) {
	return r.client.Run(ctx, s)
}

// withHandlers closes the fast path.
func withHandlers(cfg *Config) {
	cfg.Interceptors = append(cfg.Interceptors, func(
		ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler,
	) (any, error) {
		return next(ctx, in)
	})
}

func newBench(t testing.TB, changes ...func(*Config)) *bench {
	t.Helper()
	b := &bench{t: t, done: make(chan *RequestCtx, 1000)}
	cfg := Config{
		MaxRequestBytes: 1 << 20, MaxInFlight: 1000, Clock: time.Now, DefaultTimeout: time.Minute,
		Logger: slog.New(slog.DiscardHandler),
	}
	for _, change := range changes {
		change(&cfg)
	}
	var err error
	b.client, err = txnsubmit.New(txnsubmit.Config{Router: anyPartition{}, Queue: b})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.client.Close)
	b.Calls, err = New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	_, err = b.Register([]Service{{Register: func(r grpc.ServiceRegistrar) {
		rpgedge.Services()[0].Register(r, Runner{Runner: benchRunner{b.client}})
	}}})
	if err != nil {
		t.Fatal(err)
	}
	b.conn = b.Peers.GRPCConn(context.Background(), "test", func(r *RequestCtx) { b.done <- r })
	return b
}

type anyPartition struct{ txntest.OneTopic }

func (anyPartition) Route(string, string) (string, int32, error) { return "topic", 0, nil }

// run is the fake worker.
func (b *bench) run(request *txnstate.Request) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.discard {
		return nil
	}
	record := &rkcyv1.ProcessRecord{}
	if err := proto.Unmarshal(request.Record().Value, record); err != nil {
		return err
	}
	b.visits = append(b.visits, record.GetVisit())
	if b.response == nil || b.sendErr != nil {
		return b.sendErr
	}
	response := proto.CloneOf(b.response)
	response.TxnId = record.GetVisit().GetTxn().GetId()
	if response.Signature == nil {
		response.Signature = record.GetVisit().GetTxn().GetIdempotency().GetSignature()
	}
	return b.client.Deliver(encode(b.t, response))
}

// Add implements txnsubmit.Queue.
func (b *bench) Add(_ context.Context, request *txnstate.Request, receipt txnsubmit.Receipt) {
	_ = b.run(request) // Flush reports the error
	b.mu.Lock()
	defer b.mu.Unlock()
	b.added, b.receipts = b.added+1, append(b.receipts, receipt)
}

// Flush implements txnsubmit.Queue.
func (b *bench) Flush() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, receipt := range b.receipts {
		receipt.Sent(b.sendErr)
	}
	b.flushes, b.receipts = b.flushes+min(1, len(b.receipts)), b.receipts[:0]
}

func (b *bench) start(requests ...*RequestCtx) {
	b.Call(b.conn, requests...)
}

func (b *bench) next() *RequestCtx {
	b.t.Helper()
	select {
	case r := <-b.done:
		return r
	case <-time.After(time.Minute):
		b.t.Fatal("no call has finished")
		return nil
	}
}

// tookFastPath reports whether a finished call was submitted without the context that a method needs.
func (r *RequestCtx) tookFastPath() bool {
	return !r.blocks && !reflect.ValueOf(r.txn).IsZero()
}

func encode(t testing.TB, m proto.Message) []byte {
	t.Helper()
	raw, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func tradeRequest() *rpgv1.TradeRequest {
	return &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: "brock", Currency: &rpgv1.Currency{Gold: 5}}, Rhs: &rpgv1.TradeSide{CharacterId: "thora"},
	}
}

const (
	tradeMethod = rpgv1.RpgService_Trade_FullMethodName
	randomKey   = "0f8fad5b-d9cb-469f-a165-70867728950e#random"
)

// The fast path submits the same transaction as a call of the method, and gives the same results.
func TestFastPathEqualsHandler(t *testing.T) {
	issuer := devtoken.New()
	token := func(p auth.Principal) []Field {
		text, err := issuer.Token(p)
		if err != nil {
			t.Fatal(err)
		}
		return []Field{{Name: "Authorization", Value: "Bearer " + text}}
	}
	staff, user := token(auth.Principal{Name: "sam", Role: auth.Submitter}), token(auth.Principal{Name: "ann", Tenant: "t"})
	traced := append(slices.Clone(staff), Field{Name: "traceparent", Value: "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"})
	with := func(name, value string) []Field { return append(slices.Clone(staff), Field{Name: name, Value: value}) }
	trade, id, original := encode(t, tradeRequest()), encode(t, &rpgv1.ReadCharacterRequest{Id: "brock"}), txn.NewID()
	// The fields are out of order, and one is unknown.
	shuffled := slices.Concat(encode(t, &rpgv1.TradeRequest{Rhs: tradeRequest().GetRhs()}),
		protowire.AppendVarint(protowire.AppendTag(nil, 99, protowire.VarintType), 1),
		encode(t, &rpgv1.TradeRequest{Lhs: tradeRequest().GetLhs()}))
	foreign := encode(t, &rpgv1.Character{Id: "brock", Owner: "bob", Currency: &rpgv1.Currency{Gold: 7}, Fullname: "Brock"})
	traded := &rkcyv1.Response{Value: encode(t, &rpgv1.TradeResponse{Lhs: &rpgv1.Character{Id: "brock"}})}
	const accept, read, fund = rpgv1.RpgService_AcceptOffer_FullMethodName, rpgv1.RpgService_ReadCharacter_FullMethodName,
		rpgv1.RpgService_FundCharacter_FullMethodName
	for name, c := range map[string]struct {
		method, key string
		header      []Field
		body        []byte
		json        bool
		response    *rkcyv1.Response
		sendErr     error
		want        codes.Code
		invalid     bool
	}{
		"function":       {method: tradeMethod, header: staff, body: trade, response: traded},
		"saga":           {method: rpgv1.RpgService_TradeSaga_FullMethodName, header: staff, body: trade, response: traded},
		"key":            {method: tradeMethod, key: "k", header: traced, body: trade, response: traded},
		"random key":     {method: tradeMethod, key: randomKey, header: staff, body: trade, response: traded},
		"other encoding": {method: tradeMethod, key: "k", header: staff, body: shuffled, response: traded},
		"JSON": {
			method: tradeMethod, key: "k", header: staff, body: []byte(`{"lhs":{"character_id":"brock"}}`),
			json: true, response: traded,
		},
		"command":      {method: fund, key: "k", header: staff, body: id, response: &rkcyv1.Response{Value: foreign, Version: 3}},
		"read":         {method: read, key: "k", header: staff, body: id, response: &rkcyv1.Response{Value: foreign, Version: 3}},
		"If-Match":     {method: fund, key: "k", header: with(IfMatchKey, `"2"`), body: id, response: &rkcyv1.Response{Version: 3}},
		"bad If-Match": {method: fund, header: with(IfMatchKey, "2"), body: id, want: codes.InvalidArgument, invalid: true},
		"not modified": {
			method: read, header: with(IfNoneMatchKey, "*"), body: id, response: &rkcyv1.Response{Value: foreign, Version: 3},
			want: codes.FailedPrecondition,
		},
		"end user": {method: accept, header: user, body: id, response: &rkcyv1.Response{Value: foreign}},
		"end user, stored": {
			method: accept, key: "k", header: user, body: id,
			response: &rkcyv1.Response{Value: foreign, OriginalTxnId: original[:]},
		},
		"end user, fault": {method: accept, header: user, body: id, want: codes.Internal,
			response: &rkcyv1.Response{Error: &rkcyv1.Error{Code: errcode.Internal, Message: "a secret"}}},
		"rejection": {method: tradeMethod, key: "k", header: staff, body: trade, want: codes.FailedPrecondition,
			response: &rkcyv1.Response{Error: &rkcyv1.Error{Code: errcode.FailedPrecondition, Message: "no gold"}}},
		"diverged": {method: tradeMethod, key: "k", header: staff, body: trade, want: codes.FailedPrecondition,
			response: &rkcyv1.Response{OriginalTxnId: original[:], Signature: make([]byte, 16)}},
		"not written": {
			method: tradeMethod, header: staff, body: trade, want: codes.Unavailable,
			sendErr: txn.Errorf(errcode.Unavailable, "no topic"),
		},
		"maybe written": {method: tradeMethod, header: staff, body: trade, want: codes.Unavailable,
			sendErr: txn.Errorf(errcode.Unavailable, "no broker").With(errdetail.Outcome, errdetail.OutcomeUnknown)},
		"role":           {method: tradeMethod, header: user, body: trade, want: codes.PermissionDenied, invalid: true},
		"no credentials": {method: tradeMethod, body: trade, want: codes.Unauthenticated, invalid: true},
		"malformed":      {method: tradeMethod, header: staff, body: trade[:len(trade)-1], want: codes.InvalidArgument, invalid: true},
		"NUL": {
			method: tradeMethod, header: staff, body: bytes.Replace(trade, []byte("k"), []byte{0}, 1),
			want: codes.InvalidArgument, invalid: true,
		},
		"invalid UTF-8": {
			method: tradeMethod, header: staff, body: bytes.Replace(trade, []byte("k"), []byte{255}, 1),
			want: codes.InvalidArgument, invalid: true,
		},
		"no instance": {method: fund, header: staff, want: codes.InvalidArgument, invalid: true},
		"long key": {
			method: tradeMethod, key: strings.Repeat("k", 257), header: staff, body: trade,
			want: codes.InvalidArgument, invalid: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			run := func(changes ...func(*Config)) (r *RequestCtx, visit *rkcyv1.Visit, text string) {
				b := newBench(t, append(changes, func(cfg *Config) { cfg.Authenticator = issuer })...)
				b.response, b.sendErr = c.response, c.sendErr
				if c.json {
					b.conn.Codec = frame.JSON
				}
				b.start(&RequestCtx{Method: c.method, Key: c.key, Header: c.header, Body: c.body})
				r = b.next()
				b.mu.Lock()
				defer b.mu.Unlock()
				for _, f := range r.ResponseHeader {
					text += f.Name + "=" + f.Value + " "
				}
				fields := strings.Fields(text)
				slices.Sort(fields)
				details := outcome.Info(r.Status).GetMetadata()
				_, retry := outcome.RetryDelay(r.Status)
				text = strings.Join(append(fields, r.Status.Message(), rpcstatus.ReasonOf(r.Status), details[errdetail.TxnID],
					details[errdetail.Outcome], strconv.FormatBool(retry)), " ")
				if len(b.visits) > 0 {
					visit = b.visits[0]
					tx := visit.GetTxn()
					text = strings.ReplaceAll(text, txn.ID(tx.GetId()).String(), "ID")
					if timeout := time.Duration(tx.GetDeadlineMs()-tx.GetSubmitTimeMs()) *
						time.Millisecond; timeout > time.Minute+time.Second || timeout < 30*time.Second {
						t.Errorf("the transaction has the timeout %v", timeout)
					}
					if visit.GetTarget().GetKey() == txn.ID(tx.GetId()).String() {
						visit.Target.Key = "ID"
					}
					tx.Id, tx.Secret, tx.SubmitTimeMs, tx.DeadlineMs, tx.EffectiveTimeMs = nil, make([]byte, len(tx.GetSecret())), 0, 0, 0
				}
				return r, visit, text
			}
			got, gotVisit, gotText := run()
			want, wantVisit, wantText := run(withHandlers)
			if got.tookFastPath() == c.invalid || (wantVisit == nil) != c.invalid || want.tookFastPath() {
				t.Errorf("took the fast path: %t, and with an interceptor: %t", got.tookFastPath(), want.tookFastPath())
			}
			if !proto.Equal(gotVisit, wantVisit) {
				t.Errorf("submitted %v, want %v", gotVisit, wantVisit)
			}
			if got.Status.Code() != c.want || want.Status.Code() != c.want || gotText != wantText ||
				!bytes.Equal(got.Response, want.Response) {
				t.Errorf("got %v, %s, %q; want %v, %s, %q", got.Status, gotText, got.Response, want.Status, wantText, want.Response)
			}
			out := &rpgv1.Character{}
			if c.method == accept && (proto.Unmarshal(got.Response, out) != nil || out.GetCurrency() != nil ||
				strings.Contains(gotText, "secret") ||
				c.want == codes.OK && out.GetFullname() != "Brock") {
				t.Errorf("an end user got %v, %s", out, gotText)
			}
		})
	}
}

// An overloaded edge must not choose the dearer way.
func TestFlowControlWrapsNoCall(t *testing.T) {
	b := newBench(t)
	b.response = &rkcyv1.Response{}
	if err := b.client.Deliver(encode(t, &rkcyv1.Response{FlowControl: &rkcyv1.FlowControl{SpacingNs: 1e6}})); err != nil {
		t.Fatal(err)
	}
	b.start(&RequestCtx{Method: tradeMethod}, &RequestCtx{Method: tradeMethod})
	for range 2 {
		if r := b.next(); r.Status != nil || !r.tookFastPath() {
			t.Errorf("got %v, wrapped: %v", r.Status, r.blocks)
		}
	}
}

func TestWriteWaitsForItsTurnWithoutAGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t)
		b.response = &rkcyv1.Response{}
		const spacing, writes = 100 * time.Microsecond, 500
		if err := b.client.Deliver(encode(t, &rkcyv1.Response{FlowControl: &rkcyv1.FlowControl{SpacingNs: int64(spacing)}})); err != nil {
			t.Fatal(err)
		}
		calls := make([]*RequestCtx, writes)
		for i := range calls {
			calls[i] = &RequestCtx{Method: tradeMethod}
		}
		before, began := runtime.NumGoroutine(), time.Now()
		b.start(calls...)
		if added := runtime.NumGoroutine() - before; added > writes/10 {
			t.Errorf("%d waiting writes have %d goroutines", writes, added)
		}
		last := calls[writes-1]
		last.Cancel()
		if last.Status.Code() != codes.Canceled || outcome.IsUnknown(last.Status) {
			t.Errorf("a write that is canceled before its turn ends with %v", last.Status)
		}
		for range writes {
			if r := b.next(); r != last && r.Status != nil {
				t.Fatal(r.Status)
			}
		}
		synctest.Wait()
		took := time.Since(began)
		if b.added != writes-1 || took < 25*time.Millisecond || took > writes*spacing || b.flushes > writes/10 {
			t.Errorf("%d writes were submitted in %v, with %d flushes", b.added, took, b.flushes)
		}
	})
}

// The fake worker responds before it confirms the request.
func TestSubmittedComesOnceBeforeTheResponse(t *testing.T) {
	b := newBench(t)
	b.response = &rkcyv1.Response{}
	var ids []string
	b.start(&RequestCtx{Method: tradeMethod, Submitted: func(id txn.ID) {
		ids = append(ids, id.String())
		if len(b.done) > 0 {
			t.Error("the call has finished first")
		}
	}})
	if r := b.next(); !r.tookFastPath() || !slices.Equal(ids, []string{lastValue(r.ResponseHeader, TxnIDKey)}) {
		t.Errorf("%v were submitted, and the response has %v; wrapped: %v", ids, r.ResponseHeader, r.blocks)
	}
}

// Each call of a frame has its own credentials, even if it follows a call with others.
func TestCallsOfFrameHaveOwnCredentials(t *testing.T) {
	issuer := devtoken.New()
	b := newBench(t, func(cfg *Config) { cfg.Authenticator = issuer })
	b.response = &rkcyv1.Response{}
	token, err := issuer.Token(auth.Principal{Name: "sam", Role: auth.Submitter})
	if err != nil {
		t.Fatal(err)
	}
	good, bad := Field{Name: AuthorizationKey, Value: "Bearer " + token}, Field{Name: AuthorizationKey, Value: "Bearer forged"}
	var requests []*RequestCtx
	for _, header := range [][]Field{{good}, nil, {good}, {bad}, {good}, {bad, good}, {{Name: APIKeyKey, Value: good.Value}}} {
		requests = append(requests, &RequestCtx{Method: tradeMethod, Header: header})
	}
	b.start(requests...)
	for range requests {
		r := b.next()
		if valid := slices.Equal(r.Header, []Field{good}); (r.Status == nil) != valid ||
			!valid && r.Status.Code() != codes.Unauthenticated {
			t.Errorf("%v: %v", r.Header, r.Status)
		}
	}
}

// Calls wait without goroutines, and each ends in its own way, exactly once.
func TestWaitingCallsEndByDeadlineCancelOrClose(t *testing.T) {
	b := newBench(t)
	var requests []*RequestCtx
	for range 500 {
		requests = append(requests, &RequestCtx{Method: tradeMethod})
	}
	requests[7].Timeout = 2 * time.Second
	before := runtime.NumGoroutine()
	b.start(requests...)
	if n := runtime.NumGoroutine() - before; n > 100 || b.added != 500 || b.flushes != 1 || b.Admission.UnfinishedCalls() != 500 {
		t.Errorf("%d new goroutines, %d transactions in %d flushes, %d in flight", n, b.added, b.flushes, b.Admission.UnfinishedCalls())
	}
	expect := func(want *RequestCtx, code codes.Code) {
		t.Helper()
		if r := b.next(); want != nil && r != want || r.Status.Code() != code || !outcome.IsUnknown(r.Status) || TxnIDIn(r.Status) == "" {
			t.Errorf("got %v, want %v with an unknown outcome", r.Status, code)
		}
	}
	expect(requests[7], codes.DeadlineExceeded)
	requests[3].Cancel()
	expect(requests[3], codes.Canceled)
	requests[3].Cancel()
	requests[7].Cancel()
	if err := b.client.Deliver(encode(t, &rkcyv1.Response{TxnId: b.visits[3].GetTxn().GetId()})); err != nil {
		t.Fatal(err)
	}
	b.client.Close()
	for range 498 {
		expect(nil, codes.Unavailable)
	}
	if len(b.done) > 0 || b.Admission.UnfinishedCalls() > 0 || b.client.InFlight() > 0 {
		t.Errorf("%d calls finished twice, %d and %d are in flight", len(b.done), b.Admission.UnfinishedCalls(), b.client.InFlight())
	}
}

// A keyed trade allocates little on its way to the worker, and a full edge rejects one without allocating.
func TestFastPathAllocations(t *testing.T) {
	const runs = 200
	b := newBench(t, func(cfg *Config) {
		cfg.MaxInFlight = runs + 1
		cfg.CheckCall = func(txn.Caller, string) error { return nil }
		cfg.ObserveCall = func(txn.Caller, string, codes.Code, time.Duration) {}
	})
	b.discard, b.receipts = true, make([]txnsubmit.Receipt, 0, 1)
	body, requests := encode(t, tradeRequest()), make([]RequestCtx, 2*(runs+1))
	call := func() {
		r := &requests[0]
		requests = requests[1:]
		r.Method, r.Key, r.Body = tradeMethod, randomKey, body
		b.Call(b.conn, r)
	}
	n := testing.AllocsPerRun(runs, call)
	t.Logf("%v allocations", n)
	if n > 5 || b.added != runs+1 { // one more than without the race detector
		t.Errorf("%v allocations per trade, %d trades", n, b.added)
	}
	if n := testing.AllocsPerRun(runs, call); n > 0 || rpcstatus.ReasonOf(b.next().Status) != errreason.Overloaded {
		t.Errorf("%v allocations per rejection", n)
	}
}

// The queue reports on a transaction after its call has finished, and the same memory has become another call.
func TestLateReceiptSparesTheCallThatReusesItsMemory(t *testing.T) {
	b := newBench(t)
	finished := make(chan codes.Code, 1)
	b.conn.done = func(r *RequestCtx) { finished <- r.Status.Code() }
	start := func() (*RequestCtx, txnsubmit.Receipt) {
		r := b.conn.NewRequest()
		r.Method = tradeMethod
		b.Call(b.conn, r)
		return r, b.receipts[:1][0]
	}
	for range 100 { // a sync.Pool may drop what it gets
		first, receipt := start()
		first.Cancel()
		<-finished
		first.Cancel()
		second, _ := start()
		receipt.Sent(txn.Errorf(errcode.Unavailable, "no broker"))
		if len(finished) > 0 {
			t.Fatalf("the second call has ended with %v", <-finished)
		}
		second.Cancel()
		if code := <-finished; code != codes.Canceled {
			t.Fatalf("got %v, want Canceled", code)
		}
		if second == first {
			return
		}
	}
	t.Error("no call was reused")
}

// In a frame, a response without a body means the end of a subscription.
func TestEmptyResponseHasBody(t *testing.T) {
	b := newBench(t)
	b.response = &rkcyv1.Response{}
	b.start(&RequestCtx{Method: tradeMethod})
	if r := b.next(); r.Status != nil || r.Response == nil {
		t.Errorf("got %v, %#v", r.Status, r.Response)
	}
}

// A send queue refers to a call until its record is sent, even if the call has released its reservation.
func TestAbandonedCallReleasesItsFrame(t *testing.T) {
	b := newBench(t)
	data := make([]byte, 1<<20)
	body := data[:copy(data, encode(t, tradeRequest()))]
	r, kept := &RequestCtx{Method: tradeMethod, Body: body}, weak.Make(&data[0])
	b.start(r)
	r.Cancel()
	b.next()
	runtime.GC()
	if kept.Value() != nil {
		t.Error("the frame is still in memory")
	}
	runtime.KeepAlive(r)
}

func TestInvalidCallsAreCharged(t *testing.T) {
	b := newBench(t, func(cfg *Config) {
		cfg.Clock = func() time.Time { return time.Unix(1e9, 0) }
		cfg.Callers = []*platformv1.CallerLimit{{Caller: new("*"), Rate: new(int32(3))}}
	})
	typo := func() *RequestCtx { return &RequestCtx{Method: tradeMethod + "s"} }
	b.start(typo(), typo(), &RequestCtx{Method: tradeMethod, Timeout: -1})
	b.start(typo())
	for i, want := range []codes.Code{codes.Unimplemented, codes.Unimplemented, codes.InvalidArgument, codes.ResourceExhausted} {
		if st := b.next().Status; st.Code() != want || strings.Contains(st.Message(), "did you mean") != (i == 0) {
			t.Errorf("call %d: got %v, want %v, with a hint only for the first", i, st, want)
		}
	}
	if n := b.Admission.UnfinishedCalls(); n != 0 {
		t.Errorf("%d requests are still reserved", n)
	}

	b = newBench(t, func(cfg *Config) { cfg.Authenticator = devtoken.New() })
	b.start(typo())
	if st := b.next().Status; st.Code() != codes.Unimplemented || strings.Contains(st.Message(), "did you mean") {
		t.Errorf("without credentials: %v", st)
	}
}

func TestCommittedCallWithoutJSONResponseDoesNotLookRejected(t *testing.T) {
	b := newBench(t)
	b.response, b.conn.Codec = &rkcyv1.Response{Value: []byte{255}}, frame.JSON
	b.start(&RequestCtx{Method: tradeMethod, Body: []byte(`{}`)})
	if r := b.next(); !r.tookFastPath() || !outcome.IsUnknown(r.Status) {
		t.Errorf("got %v, want an unknown outcome from the fast path", r.Status)
	}
}

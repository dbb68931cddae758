// Package txnclient submits transactions and hands their responses to the callers. It is the txn.Runner
// of an edge. It does not know Kafka: a Sender appends its records.
package txnclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Client.
type Config struct {
	Router txnplan.Router
	Sender Sender
	// ReplyPartition is the partition of the response topic that the owner of
	// the client follows, and EdgeID what tells its answers from those of
	// others on the same partition. Take EdgeID at random.
	ReplyPartition int32
	EdgeID         uint64
	// MaxInFlight bounds the transactions that wait for their end; one more is
	// refused with errcode.ResourceExhausted. Default 10,000.
	MaxInFlight int
	// MaxPerInstance bounds those of them that change the same instance, so that one which
	// everybody wants leaves room for the others. Default: a quarter of MaxInFlight. At least 16.
	MaxPerInstance int
	// DefaultTimeout is how long a transaction may take whose context has no
	// deadline, at most MaxTimeout. Default 30 s.
	DefaultTimeout time.Duration
	// MaxBytes is the largest serialized transaction. Default and limit:
	// MaxRecordBytes / 2, which leaves room for results.
	MaxBytes int
	Logger   *slog.Logger
	// Submitted, where set, is told the id of every transaction just before it is
	// appended to the log, and Answered of every answer, also of those that nobody
	// waits for any more. They must not block, or change what they get.
	Submitted func(txn.ID)
	Answered  func(*rkcyv1.Response)
	// Now is the clock. Default time.Now.
	Now func() time.Time
}

// WithDefaults returns the configuration with zero values replaced.
func (c Config) WithDefaults() Config {
	if c.MaxInFlight == 0 {
		c.MaxInFlight = 10_000
	}
	if c.MaxPerInstance >= 0 { // so few are no queue
		c.MaxPerInstance = max(16, cmp.Or(c.MaxPerInstance, c.MaxInFlight/4))
	}
	if c.DefaultTimeout == 0 {
		c.DefaultTimeout = protocol.DefaultTimeout
	}
	if c.MaxBytes == 0 {
		c.MaxBytes = txnplan.MaxRecordBytes / 2
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	return c
}

// Validate reports every fault of the configuration.
func (c Config) Validate() error {
	var faults []error
	if c.Router == nil {
		faults = append(faults, errors.New("router is missing"))
	}
	if c.Sender == nil {
		faults = append(faults, errors.New("sender is missing"))
	}
	if c.MaxInFlight < 0 || c.MaxPerInstance < 0 || c.DefaultTimeout < 0 {
		faults = append(faults, errors.New("a limit is negative"))
	}
	if c.DefaultTimeout > txn.MaxTimeout {
		faults = append(faults, fmt.Errorf("DefaultTimeout is %v; at most %v is allowed", c.DefaultTimeout, txn.MaxTimeout))
	}
	if c.MaxBytes < 0 || c.MaxBytes > txnplan.MaxRecordBytes/2 {
		faults = append(faults, fmt.Errorf("MaxBytes is %d; at most %d is allowed", c.MaxBytes, txnplan.MaxRecordBytes/2))
	}
	return errors.Join(faults...)
}

// Client submits transactions and hands their answers to those who wait. It
// is safe for concurrent use. It starts no goroutine: its owner follows the
// response partition and calls Deliver.
type Client struct {
	cfg  Config
	seed maphash.Seed

	mu      sync.Mutex
	waiting map[txn.ID]chan *rkcyv1.Response
	wanted  map[uint64]int // transactions that wait and change an instance, by its hash
	closed  bool
	// cut is the last one that answers knew, which what is submitted then lies behind.
	cut atomic.Uint64
}

// New returns a client.
func New(cfg Config) (*Client, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("transaction client: %w", err)
	}
	return &Client{cfg: cfg, waiting: map[txn.ID]chan *rkcyv1.Response{}, wanted: map[uint64]int{}, seed: maphash.MakeSeed()}, nil
}

type instance struct {
	concern, key string
	hash         uint64
}

// prepared is a transaction that is ready to be submitted.
type prepared struct {
	id    txn.ID
	first firstRecord
	// changes are the instances that it may change.
	changes []instance
}

// build builds a transaction; waits says that the caller stays until its end.
// Where the caller has no deadline, the context that it returns ends a little after
// that of the transaction, so that the processor's answer to an expired transaction
// arrives before the caller gives up.
func (c *Client) build(ctx context.Context, b *txn.Builder, waits bool) (context.Context, context.CancelFunc, *rkcyv1.Transaction, error) {
	id, now := txn.NewID(), c.cfg.Now()
	timeout, delay := c.cfg.DefaultTimeout, time.Duration(0)
	if waits {
		delay = b.Delay(now)
	}
	cancel := context.CancelFunc(func() {})
	if at, ok := ctx.Deadline(); !ok {
		ctx, cancel = context.WithTimeout(ctx, delay+b.Lasts(timeout)+2*time.Second)
	} else if timeout = time.Until(at); delay > 0 && timeout > 0 && timeout <= delay {
		return ctx, cancel, nil, txn.Errorf(errcode.InvalidArgument,
			"the transaction starts in %v, but its end is waited for only for %v; submit it without waiting, or wait longer",
			delay.Round(time.Millisecond), timeout.Round(time.Millisecond))
	}
	deadline := now.Add(timeout) // by the clock of the client
	if ctx.Err() != nil {
		return ctx, cancel, nil, notSubmitted(ctx)
	}
	b.Router = c.cfg.Router
	t, err := b.Build(id, now, deadline, &rkcyv1.ReplyTo{Partition: c.cfg.ReplyPartition, Edge: c.cfg.EdgeID})
	if err == nil {
		t.Headers = txnctx.TraceHeaders(ctx)
		txnctx.NoteRequest(ctx, t)
		noteID(ctx, id)
	}
	return ctx, cancel, t, err
}

func (c *Client) changedBy(t *rkcyv1.Transaction) []instance {
	list := make([]instance, 0, len(t.GetVisits()))
	for _, v := range t.GetVisits() {
		if slices.ContainsFunc(v.GetSteps(), func(i uint32) bool { return t.GetSteps()[i].GetAccess() != rkcyv1.Access_ACCESS_READ }) {
			s := t.GetSteps()[v.GetSteps()[0]]
			list = append(list, instance{s.GetConcern(), s.GetKey(), maphash.Comparable(c.seed, [2]string{s.GetConcern(), s.GetKey()})})
		}
	}
	return list
}

// send appends the first record.
func (c *Client) send(ctx context.Context, p prepared) error {
	r := p.first
	if c.cfg.Submitted != nil {
		c.cfg.Submitted(p.id)
	}
	if err := c.cfg.Sender.Send(ctx, r.topic, r.partition, []byte(r.key), r.value); err != nil {
		if ctx.Err() != nil {
			return unknownOutcome(ctx, p.id)
		}
		return txn.AsError(err).With(errdetail.TxnID, p.id.String())
	}
	return nil
}

// Submit submits a transaction and does not wait for its end. Processors retry it until an outage
// ends; each attempt may take as long as ctx leaves now. The result can be looked up by the id
// for an hour after the end.
func (c *Client) Submit(ctx context.Context, b *txn.Builder) (txn.ID, error) {
	_, id, err := c.run(ctx, b, waitMode{never: true, accept: true})
	return id, err
}

// Run submits a transaction and waits for its end. The time that ctx leaves bounds
// the execution, too: processors abort the transaction when so much has passed since
// its start. One that starts only after the deadline of ctx is refused. If ctx ends
// first, the error has errcode.DeadlineExceeded (or errcode.Cancelled), the transaction id,
// and says that the outcome is unknown.
func (c *Client) Run(ctx context.Context, b *txn.Builder) (*txn.Result, error) {
	result, _, err := c.run(ctx, b, waitMode{})
	return result, err
}

// RunFor is Run for callers that wait for wait at most: the result is nil if the
// transaction has not ended by then. It goes on as after
// Submit. Without a wait it counts for no MaxInFlight.
func (c *Client) RunFor(ctx context.Context, b *txn.Builder, wait time.Duration) (*txn.Result, txn.ID, error) {
	if wait <= 0 && !txnctx.Explaining(ctx) {
		id, err := c.Submit(ctx, b)
		return nil, id, err
	}
	enough := time.NewTimer(wait)
	defer enough.Stop()
	return c.run(ctx, b, waitMode{until: enough.C, accept: true})
}

// TryFor is like RunFor with a positive wait, but an outage makes the transaction fail as with Run.
// It is for callers that retry with an idempotency key until they have a result.
func (c *Client) TryFor(ctx context.Context, b *txn.Builder, wait time.Duration) (*txn.Result, error) {
	enough := time.NewTimer(wait)
	defer enough.Stop()
	result, _, err := c.run(ctx, b, waitMode{until: enough.C})
	return result, err
}

// waitMode says how long a caller waits for a response. The zero value waits until the context ends.
type waitMode struct {
	never bool
	until <-chan time.Time
	// accept makes the transaction accepted work, which outlasts outages.
	accept bool
}

func (c *Client) run(ctx context.Context, b *txn.Builder, w waitMode) (*txn.Result, txn.ID, error) {
	if e := txnctx.ExplanationOf(ctx); e != nil && !w.never {
		if err := explain(e, b, c.cfg.Router); err != nil {
			return nil, txn.ID{}, err
		}
		w = waitMode{}
	}
	ctx, cancel, t, err := c.build(ctx, b, w == waitMode{})
	defer cancel()
	if err != nil {
		return nil, txn.ID{}, err
	}
	id := txn.ID(t.GetId())
	t.Accepted = w.accept
	var r *rkcyv1.Response
	if request := txnctx.RequestOf(ctx); request != nil {
		r, err = c.exchangeKeyed(ctx, request, t, w)
	} else {
		r, err = c.exchange(ctx, t, w)
	}
	switch {
	case err != nil || r == nil:
		return nil, id, err
	case r.GetError() != nil:
		return nil, id, errorOf(id, r)
	case len(r.GetResults()) < b.Len():
		return nil, id, txn.Errorf(errcode.Internal, "the answer has %d results for %d steps; the transaction took effect", len(r.GetResults()), b.Len()).
			With(errdetail.TxnID, id.String())
	}
	result := b.NewResult(id, r.GetResults())
	result.Attempts = int(r.GetAttempts())
	if raw := r.GetOriginalTxnId(); len(raw) == len(id) {
		result.ID, result.Repeated = txn.ID(raw), true
	}
	return result, id, nil
}

// exchange submits a transaction and returns its response, or nil if w ends first.
func (c *Client) exchange(ctx context.Context, t *rkcyv1.Transaction, w waitMode) (*rkcyv1.Response, error) {
	first, err := c.firstRecord(t)
	if err != nil {
		return nil, err
	}
	p := prepared{id: txn.ID(t.GetId()), first: first}
	var response <-chan *rkcyv1.Response
	if !w.never {
		p.changes = c.changedBy(t)
		if response, err = c.enter(p); err != nil {
			return nil, err
		}
		defer c.leave(p)
	}
	if err := c.send(ctx, p); err != nil {
		return nil, err
	}
	if !t.GetIdempotency().GetProbe() {
		tellSubmitted(ctx, p.id)
	}
	if w.never {
		return nil, nil //nolint:nilnil // no response yet
	}
	select {
	case r := <-response:
		if r == nil {
			return nil, txn.Errorf(errcode.Unavailable, "the edge stops; transaction %v may still take effect", p.id).
				With(errdetail.TxnID, p.id.String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
		}
		return r, nil
	case <-ctx.Done():
		return nil, unknownOutcome(ctx, p.id)
	case <-w.until:
		return nil, nil //nolint:nilnil // no response yet
	}
}

// errorOf returns the error in the response to transaction id.
func errorOf(id txn.ID, r *rkcyv1.Response) *txn.Error {
	return protocol.ErrorFromProto(r.GetError()).With(errdetail.TxnID, id.String())
}

// firstRecord is what puts a transaction into the log.
type firstRecord struct {
	topic     string
	partition int32
	key       string
	value     []byte
}

// firstRecord makes the record that starts a transaction: its first visit, or
// the claim of its idempotency key.
func (c *Client) firstRecord(t *rkcyv1.Transaction) (r firstRecord, err error) {
	concern, key := protocol.Instance(&rkcyv1.Visit{Txn: t})
	if t.GetIdempotency() != nil {
		concern, key = c.cfg.Router.IdempotencyCoordinator(), protocol.CoordinatorKey(t.GetIdempotency().GetKey())
	}
	r.key = key
	if r.topic, r.partition, err = c.cfg.Router.Route(concern, key); err != nil {
		return r, err
	}
	if t.GetIdempotency() != nil {
		t.Idempotency.Coordinator = &rkcyv1.Participant{Topic: r.topic, Partition: r.partition}
	}
	size := 96 + len(t.GetRequest()) + len(t.GetCaller()) // a guess
	for _, s := range t.GetSteps() {
		size += 16 + len(s.GetConcern()) + len(s.GetKey()) + len(s.GetCommand()) + len(s.GetPayload())
	}
	r.value, err = wire.AppendFirstVisit(make([]byte, 0, size), t, c.cut.Load())
	if err != nil {
		return r, txn.Errorf(errcode.InvalidArgument, "transaction: %w", err)
	}
	if len(r.value) > c.cfg.MaxBytes {
		return r, txn.Errorf(errcode.InvalidArgument, "the transaction has %d bytes; at most %d are allowed", len(r.value), c.cfg.MaxBytes)
	}
	return r, nil
}

func notSubmitted(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return txn.Errorf(errcode.Cancelled, "the caller stopped waiting before the transaction was submitted")
	}
	return txn.Errorf(errcode.DeadlineExceeded, "the deadline passed before the transaction was submitted")
}

func unknownOutcome(ctx context.Context, id txn.ID) error {
	code, what := errcode.DeadlineExceeded, "no answer before the deadline"
	if errors.Is(ctx.Err(), context.Canceled) {
		code, what = errcode.Cancelled, "the caller stopped waiting"
	}
	return txn.Errorf(code, "%s; transaction %v may have taken effect", what, id).
		With(errdetail.TxnID, id.String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
}

func (c *Client) enter(p prepared) (<-chan *rkcyv1.Response, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, txn.Errorf(errcode.Unavailable, "the edge stops; nothing was submitted")
	}
	if len(c.waiting) >= c.cfg.MaxInFlight {
		return nil, txn.Errorf(errcode.ResourceExhausted, "%d transactions are in flight at this edge, its limit; try again later", c.cfg.MaxInFlight)
	}
	for _, i := range p.changes {
		if n := c.wanted[i.hash]; n >= c.cfg.MaxPerInstance {
			return nil, txn.Errorf(errcode.ResourceExhausted, "%d transactions that change %s %q are in flight at this edge, its limit for one instance; nothing was submitted, try again later",
				n, i.concern, i.key).With(errdetail.Concern, i.concern).With(errdetail.Key, i.key)
		}
	}
	for _, i := range p.changes {
		c.wanted[i.hash]++
	}
	answer := make(chan *rkcyv1.Response, 1)
	c.waiting[p.id] = answer
	return answer, nil
}

func (c *Client) leave(p prepared) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.waiting, p.id)
	for _, i := range p.changes {
		if c.wanted[i.hash]--; c.wanted[i.hash] == 0 {
			delete(c.wanted, i.hash)
		}
	}
}

// InFlight returns the number of transactions that wait for their end.
func (c *Client) InFlight() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.waiting)
}

// Deliver hands a record of the response topic to whoever waits for it.
// Answers for other edges, and answers that nobody waits for any more, are
// dropped. An error means that the record is not a Response. Nobody may write to value afterwards.
func (c *Client) Deliver(value []byte) error {
	r, err := wire.Response(value)
	if err != nil {
		return fmt.Errorf("response record: %w", err)
	}
	if r.GetEdge() != c.cfg.EdgeID {
		return nil
	}
	id, err := protocol.IDFromBytes(r.GetTxnId())
	if err != nil {
		return fmt.Errorf("response record: %w", err)
	}
	r.Txn = nil // it is for the history
	for known := c.cut.Load(); r.GetReadEpoch() > known && !c.cut.CompareAndSwap(known, r.GetReadEpoch()); known = c.cut.Load() {
	}
	if c.cfg.Answered != nil && r.GetPartition() == nil {
		c.cfg.Answered(r)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if answer, ok := c.waiting[id]; ok {
		select {
		case answer <- r:
		default: // answered already
		}
	}
	return nil
}

// Close makes every waiting Run return with an unknown outcome and refuses
// new ones.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, answer := range c.waiting {
		select {
		case answer <- nil:
		default:
		}
	}
}

// Sender appends one record to the log and waits until the brokers have it.
// It is implemented by internal/kafka. Safe for concurrent use.
type Sender interface {
	// Send returns nil once every in-sync replica has the record. An Error
	// whose details do not say OutcomeUnknown means that it was not written.
	Send(ctx context.Context, topic string, partition int32, key, value []byte) error
}

type submittedInContext struct{}

// WithSubmitted makes a Client tell fn the id of each transaction that it submits
// for ctx, as soon as it is in the log and before anybody waits for its end. fn
// must not block.
func WithSubmitted(ctx context.Context, fn func(txn.ID)) context.Context {
	return context.WithValue(ctx, submittedInContext{}, fn)
}

func tellSubmitted(ctx context.Context, id txn.ID) {
	if fn, ok := ctx.Value(submittedInContext{}).(func(txn.ID)); ok {
		fn(id)
	}
}

// noteID tells the span of ctx which transaction its request became.
func noteID(ctx context.Context, id txn.ID) {
	if span := trace.SpanFromContext(ctx); span.IsRecording() {
		span.SetAttributes(attribute.String("txn.id", id.String()))
	}
}

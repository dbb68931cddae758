package dispatch

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// These names are used both as gRPC metadata keys and as HTTP headers.
// Package edge documents the exported ones.
const (
	IdempotencyKey = "idempotency-key"
	TxnIDKey       = "rkcy-txn-id"
	ReplayedKey    = "idempotent-replayed"
	ExplainKey     = "rkcy-explain"
)

// maxReportedIDs is the number of transactions that a response names, apart from the write of a unary method. With 100
// headers, Python's clients for HTTP and gRPC would fail a request that has taken effect.
const maxReportedIDs = 10

// Runner wraps a txn.Runner for use in request handlers. It applies the request's If-Match,
// If-None-Match and Prefer headers to each transaction, and reports transaction IDs and instance
// versions in the response headers. It lets a unary method run one transaction that writes.
type Runner struct {
	txn.Runner
	// RequestOnly refuses a context that belongs to no request, whose transaction would have no caller.
	RequestOnly bool

	// leased, if not nil, is tried before a transaction. Only a generated method has it, so the reads of its interceptors
	// remain transactions.
	leased DirectReader
}

// checkContext returns an error if step must not run in ctx.
func (r Runner) checkContext(ctx context.Context, step txn.Step) error {
	if r.RequestOnly && ctx.Value(requestOptionsKey{}) == nil {
		return txn.Errorf(errcode.Internal,
			"%s was not submitted: its context has no caller or idempotency key; derive it from the context of the route's request", step)
	}
	if err := RouteCallOf(ctx).checkWrite(step); err != nil {
		return err
	}
	return checkTunneled(ctx, step)
}

// Run implements txn.Runner.
func (r Runner) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	if err := r.checkContext(ctx, step); err != nil {
		return nil, err
	}
	o, _ := ctx.Value(requestOptionsKey{}).(*requestOptions)
	result, err := r.run(ctx, o, step)
	if err != nil && step.ReadOnly() && txnctx.RequestOf(ctx) != nil {
		err = unrecorded(err)
	}
	if err != nil {
		return nil, err
	}
	request := LayersFrom(ctx).Request
	isEarly := request == nil || request.transactions.Add(1) <= maxReportedIDs
	isOnlyWrite := o != nil && !step.ReadOnly()
	if isEarly || isOnlyWrite {
		reportResult(result, func(name, value string) { setHeader(ctx, name, value) })
	}
	return result, nil
}

// reportResult sets the response headers that name the transaction of a result. A direct read has none.
func reportResult(result *txn.Result, setHeader func(name, value string)) {
	if result.ID == (txn.ID{}) {
		return
	}
	setHeader(TxnIDKey, result.ID.String())
	if result.Repeated {
		setHeader(ReplayedKey, "true")
	}
}

// run applies the options of a request, if there is one, to a transaction and runs it.
func (r Runner) run(ctx context.Context, o *requestOptions, step txn.Step) (result *txn.Result, err error) {
	if o == nil {
		return r.Runner.Run(ctx, step)
	}
	if err := o.begin(&step); err != nil {
		return nil, err
	}
	defer func() { o.end(ctx, &step, result, err) }()
	if async, ok := r.Runner.(asyncRunner); ok && o.isAsync(ctx, step) {
		return o.runAsync(ctx, async, step)
	}
	if result, served, err := r.leased.read(ctx, step); served {
		return &result, err
	}
	if o.hasPassword {
		return r.runWithPassword(ctx, step)
	}
	return r.Runner.Run(ctx, step)
}

// RunFor serves txn.Submit, whose transaction counts as the write of its request.
func (r Runner) RunFor(ctx context.Context, step txn.Step, wait time.Duration) (*txn.Result, txn.ID, error) {
	if err := r.checkContext(ctx, step); err != nil {
		return nil, txn.ID{}, err
	}
	async, ok := r.Runner.(asyncRunner)
	if !ok {
		return nil, txn.ID{}, txn.Errorf(errcode.Unimplemented, "this runner does not support Submit; use Run")
	}
	o, _ := ctx.Value(requestOptionsKey{}).(*requestOptions)
	if o == nil {
		return async.RunFor(ctx, step, wait)
	}
	if o.hasPassword { // see runWithPassword
		return nil, txn.ID{}, txn.Errorf(errcode.Internal,
			"%s was not submitted: Submit cannot detect a retry, so one key would allow any number of guesses at the password; use Do",
			step)
	}
	// In a retry, step does not run, and the method cannot tell. A request without a key is refused too, or the mistake
	// would show only with some clients.
	if !step.Final {
		return nil, txn.ID{}, txn.Errorf(errcode.Internal,
			"%s was not submitted: Submit cannot detect a retry, so the method could return values that were never stored; "+
				"use Do or, if the method returns nothing of its step but the transaction's id, mark the step with Final", step)
	}
	if o.ifMatch != nil || o.ifNoneMatch != nil {
		return nil, txn.ID{}, txn.Errorf(errcode.InvalidArgument,
			"this method does not wait for its transaction, so it cannot check If-Match or If-None-Match; nothing was done")
	}
	if err := o.effects.begin(step); err != nil {
		return nil, txn.ID{}, err
	}
	result, id, err := async.RunFor(ctx, step, wait)
	o.effects.end(ctx, step, err)
	return result, id, err
}

// setHeader sets a response header. It does nothing outside a request.
func setHeader(ctx context.Context, key, value string) {
	_ = grpc.SetHeader(ctx, metadata.Pairs(key, value))
}

// databaseReader is a runner that has a database, like that of a node.
type databaseReader interface {
	Read(ctx context.Context, consistency storage.Consistency, fn func(pgx.Tx) error, concerns ...string) error
}

// Read implements postgres.Reader.
func (r Runner) Read(ctx context.Context, consistency storage.Consistency, fn func(pgx.Tx) error, concerns ...string) error {
	database, ok := r.Runner.(databaseReader)
	if !ok {
		return txn.Errorf(errcode.Unimplemented, "this edge has no database to read from; in tests use platformtest with a DSN")
	}
	return database.Read(ctx, consistency, fn, concerns...)
}

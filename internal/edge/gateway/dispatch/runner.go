package dispatch

import (
	"context"
	"crypto/sha256"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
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
	if err != nil && o != nil && asksForRetry(err) {
		o.shed.Store(true)
	}
	if err != nil && step.ReadOnly() && txnctx.RequestOf(ctx) != nil {
		err = unrecorded(err)
	}
	if err != nil {
		return nil, err
	}
	request := LayersFrom(ctx).Request
	isEarly := request == nil || request.transactions.Add(1) <= maxReportedIDs
	isOnlyWrite := o != nil && !step.ReadOnly()
	isLeased := result.ID == txn.ID{}
	if (isEarly || isOnlyWrite) && !isLeased {
		setHeader(ctx, TxnIDKey, result.ID.String())
		if result.Repeated {
			setHeader(ctx, ReplayedKey, "true")
		}
	}
	if o != nil {
		o.remember(step, result)
	}
	return result, nil
}

// run applies the options of a request, if there is one, to a transaction and runs it.
func (r Runner) run(ctx context.Context, o *requestOptions, step txn.Step) (result *txn.Result, err error) {
	if o == nil {
		return r.Runner.Run(ctx, step)
	}
	if err := o.require(&step); err != nil {
		return nil, err
	}
	if err := o.effects.begin(step); err != nil {
		return nil, err
	}
	defer func() { o.effects.end(ctx, step, err) }()
	if async, ok := r.Runner.(asyncRunner); ok && o.isAsync(ctx, step) {
		return o.runAsync(ctx, async, step)
	}
	leased, _ := ctx.Value(leasedKey{}).(DirectReader)
	if result, served, err := leased.read(ctx, step); served {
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

// requestOptions holds a request's conditional and Prefer headers, and the state needed to respond
// to them.
type requestOptions struct {
	ifMatch, ifNoneMatch *tags // If-Match and If-None-Match; nil if absent
	async                bool
	hasWait              bool
	wait                 time.Duration
	hasPassword          bool
	effects              effects
	// lookups is the runner that checkResponse asks for the key's record, or nil if the method needs no such check.
	lookups txn.Runner
	// shed is set once the platform has refused a transaction of the request for the time being.
	shed atomic.Bool

	mu      sync.Mutex
	version uint64 // version of the instance that the last transaction addressed; 0 if unknown
	read    bool   // the last transaction was read-only
	asyncID txn.ID // transaction that continues asynchronously, if any
}

type requestOptionsKey struct{}

// withOptions calls next with the options in the request's headers, and sets the matching response headers.
func (c *Invoker) withOptions(ctx context.Context, r *RequestCtx, in any, next grpc.UnaryHandler) (any, error) {
	m := r.Target
	hasPassword := c.hasPassword(ctx, m, in)
	settle, err := c.chargeOptionalPassword(r, hasPassword)
	if err != nil {
		return nil, err
	}
	defer settle()
	ctx, err = withIdempotency(ctx, m, in, hasPassword)
	if err != nil {
		return nil, err
	}
	o, err := readRequestOptions(ctx)
	if err != nil {
		return nil, err
	}
	if o.hasWait && !o.async {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.wait)
		defer cancel()
	}
	o.hasPassword = hasPassword
	// A generated method always gets to its write, unless the request is invalid, and the platform's own ignore keys.
	if !m.generated && !m.appliesRules {
		o.lookups = c.runner
	}
	// An anonymous user could not look up the outcome, and the write of a request with a password needs runWithPassword.
	if access.IsAnonymous(r.Client.Caller) || hasPassword {
		o.async = false
	}
	c.development.warnOfClosedConcern(ctx, m, in)
	out, err := next(context.WithValue(ctx, requestOptionsKey{}, o), in)
	err = txnsubmit.ExplainedBy(ctx, err)
	// Ask o whether a transaction continues asynchronously. The runner signals that with errAccepted, but the
	// handler may have replaced that error with another, so the value of err cannot be relied on.
	if o.reportApplied(ctx) && err != nil {
		return m.Output.New().Interface(), nil // the error only signals an asynchronous transaction
	}
	if err != nil && !m.appliesRules && o.isForeignCommit(ctx, err) { // it may come from the method or from an interceptor
		return nil, rpcstatus.UnfinishedError{Err: err}
	}
	if err != nil {
		return nil, o.effects.qualify(err)
	}
	if response, ok := out.(proto.Message); ok && response.ProtoReflect().IsValid() {
		err = o.tag(ctx, response)
	}
	return out, err
}

func readRequestOptions(ctx context.Context) (o *requestOptions, err error) {
	o = &requestOptions{}
	o.ifMatch, err = parseTags("If-Match", metadata.ValueFromIncomingContext(ctx, IfMatchKey))
	if err != nil {
		return nil, err
	}
	o.ifNoneMatch, err = parseTags("If-None-Match", metadata.ValueFromIncomingContext(ctx, IfNoneMatchKey))
	if err != nil {
		return nil, err
	}
	if prefer := metadata.ValueFromIncomingContext(ctx, PreferKey); len(prefer) > 0 {
		err = o.parsePrefer(prefer)
	}
	return o, err
}

// setHeader sets a response header. It does nothing outside a request.
func setHeader(ctx context.Context, key, value string) {
	_ = grpc.SetHeader(ctx, metadata.Pairs(key, value))
}

// withIdempotency applies the request's idempotency key and explain flag to ctx.
func withIdempotency(ctx context.Context, m *Method, in any, hasPassword bool) (context.Context, error) {
	if on := metadata.ValueFromIncomingContext(ctx, ExplainKey); len(on) == 1 && on[0] == "true" {
		// An explanation shows everything that a function has read, even if the function then denies the request.
		if p, ok := auth.PrincipalFrom(ctx); ok && p.Role < auth.Operator {
			return nil, txn.Errorf(errcode.PermissionDenied, "%s requires the role %s; %s has the role %s",
				ExplainKey, auth.Operator, p.ID(), p.Role)
		}
		ctx = txnctx.WithExplanation(ctx)
	}
	keys := metadata.ValueFromIncomingContext(ctx, IdempotencyKey)
	switch {
	case len(keys) == 0:
		return ctx, nil
	case len(keys) > 1:
		return nil, txn.Errorf(errcode.InvalidArgument, "%s is given %d times; send it only once", IdempotencyKey, len(keys))
	case m.ReadOnly: // only validate the key: a retried read returns current data
		_, err := txn.WithIdempotency(ctx, keys[0], nil)
		return txnsubmit.WithoutSharing(ctx), err
	case hasPassword: // nothing of the request may be hashed, because any other field could repeat the password
		sum := fingerprint(m.Name, []byte("password"), nil)
		return txn.WithIdempotency(ctx, keys[0], sum[:])
	case m.Route:
		return txn.WithIdempotency(ctx, keys[0], RouteCallOf(ctx).fingerprint(m))
	}
	fingerprint, err := fingerprintOf(ctx, m.Name, in)
	if err != nil {
		return nil, err
	}
	return txn.WithIdempotency(ctx, keys[0], fingerprint)
}

// fingerprintOf returns the fingerprint of a decoded request.
func fingerprintOf(ctx context.Context, method string, in any) ([]byte, error) {
	var conditions, body []byte
	for _, key := range []string{IfMatchKey, IfNoneMatchKey} {
		for _, v := range metadata.ValueFromIncomingContext(ctx, key) {
			conditions = append(conditions, key+v+"\x00"...)
		}
	}
	if m, ok := in.(proto.Message); ok {
		raw, err := codec.Marshal(txnlimit.WithoutUnknown(m))
		if err != nil {
			return nil, err
		}
		body = codec.Canonical(m.ProtoReflect().Type(), raw)
	}
	sum := fingerprint(method, conditions, body)
	return sum[:], nil
}

// fingerprint hashes a request's method, conditional headers and canonical body, to detect an idempotency key that is
// reused for a different request.
func fingerprint(method string, conditions, body []byte) [txnctx.FingerprintBytes]byte {
	var room [512]byte
	text := append(append(append(room[:0], method...), 0), conditions...)
	sum := sha256.Sum256(append(append(text, 0), body...))
	return [txnctx.FingerprintBytes]byte(sum[:])
}

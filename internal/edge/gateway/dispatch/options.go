package dispatch

import (
	"context"
	"crypto/sha256"
	"sync"
	"sync/atomic"
	"time"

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

// requestOptions holds what the headers of a unary call ask for, and the state needed to respond to them.
type requestOptions struct {
	key         string                        // the idempotency key, or ""
	fingerprint [txnctx.FingerprintBytes]byte // of a request with a key, unless its method is read-only
	// masks is the argument for txnctx.WithPossibleMasks.
	masks                string
	explain, revealed    bool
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

// prepare sets r.options for the request in. If that is nil, body is the request, and must have no unknown fields. route is nil
// for a method.
func (r *RequestCtx) prepare(in proto.Message, body []byte, route *RouteCall) error {
	m, o := r.Target, &r.options
	err := r.readOptions()
	if err == nil && o.key != "" && !m.ReadOnly {
		o.fingerprint, err = r.fingerprint(in, body, route)
	}
	if err != nil || in == nil {
		return err
	}
	o.masks = m.possibleMasks(r.Client.Caller, in)
	return r.skipMasks(in)
}

// readOptions validates the headers of r.
func (r *RequestCtx) readOptions() (err error) {
	if r.optionless {
		return r.readKey()
	}
	o := &r.options
	on := r.values(ExplainKey)
	o.explain = len(on) == 1 && on[0] == "true"
	// An explanation shows everything that a function has read, even if the function then denies the request.
	if p := &r.Client.principal; o.explain && r.Client.identified && p.Role < auth.Operator {
		return txn.Errorf(errcode.PermissionDenied, "%s requires the role %s; %s has the role %s",
			ExplainKey, auth.Operator, p.ID(), p.Role)
	}
	if err := r.readKey(); err != nil {
		return err
	}
	o.ifMatch, err = parseTags("If-Match", r.values(IfMatchKey))
	if err != nil {
		return err
	}
	o.ifNoneMatch, err = parseTags("If-None-Match", r.values(IfNoneMatchKey))
	if err != nil {
		return err
	}
	if prefer := r.values(PreferKey); len(prefer) > 0 {
		return o.parsePrefer(prefer)
	}
	return nil
}

func (r *RequestCtx) readKey() error {
	key := r.Key
	if key == "" {
		switch keys := r.Conn.header(IdempotencyKey); len(keys) {
		case 0:
			return nil
		case 1:
			key = keys[0]
		default:
			return txn.Errorf(errcode.InvalidArgument, "%s is given %d times; send it only once", IdempotencyKey, len(keys))
		}
	}
	if err := txnctx.CheckKey(txnctx.Caller(r.Client.Caller), key); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "%s", err)
	}
	r.options.key = key
	return nil
}

// begin applies the options to a transaction of the request. If it succeeds, the caller must call o.effects.end.
func (o *requestOptions) begin(step *txn.Step) error {
	if err := o.require(step); err != nil {
		return err
	}
	return o.effects.begin(*step)
}

// end notes the outcome of a transaction for which begin has succeeded. result may be nil.
func (o *requestOptions) end(ctx context.Context, step *txn.Step, result *txn.Result, err error) {
	o.effects.end(ctx, *step, err)
	switch {
	case err != nil && asksForRetry(err):
		o.shed.Store(true)
	case err == nil && result != nil && result.Version > 0: // the ETag is built from it
		o.mu.Lock()
		defer o.mu.Unlock()
		o.version, o.read = result.Version, step.ReadOnly()
	}
}

// withOptions calls next in a context with the options of r, and sets the matching response headers. in is the request.
func (c *Invoker) withOptions(ctx context.Context, r *RequestCtx, in any, next func(context.Context) (answer, error)) (answer, error) {
	m, o := r.Target, &r.options
	if o.explain {
		ctx = txnctx.WithExplanation(ctx)
	}
	switch {
	case o.key == "":
	case m.ReadOnly: // a retried read returns current data
		ctx = txnsubmit.WithoutSharing(ctx)
	default:
		ctx = txnctx.WithKey(ctx, o.key, o.fingerprint[:])
	}
	if o.masks != "" {
		ctx = txnctx.WithPossibleMasks(ctx, o.masks)
	}
	if o.hasWait && !o.async {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, o.wait)
		defer cancel()
	}
	// A generated method always gets to its write, unless the request is invalid, and the platform's own ignore keys.
	if !m.generated && !m.appliesRules {
		o.lookups = c.runner
	}
	// An anonymous user could not look up the outcome, and the write of a request with a password needs runWithPassword.
	if access.IsAnonymous(r.Client.Caller) || o.hasPassword {
		o.async = false
	}
	c.development.warnOfClosedConcern(ctx, m, in)
	out, err := next(context.WithValue(ctx, requestOptionsKey{}, o))
	if refusal := o.effects.refusal.Load(); err == nil && refusal != nil {
		err = refusal
	}
	err = txnsubmit.ExplainedBy(ctx, err)
	// Ask o whether a transaction continues asynchronously. The runner signals that with errAccepted, but the
	// handler may have replaced that error with another, so the value of err cannot be relied on.
	if o.reportApplied(ctx) && err != nil {
		return answer{pending: true}, nil
	}
	if err != nil && !m.appliesRules && o.isForeignCommit(ctx, err) { // it may come from the method or from an interceptor
		return answer{}, rpcstatus.UnfinishedError{Err: err}
	}
	if err != nil {
		return answer{}, o.effects.qualify(err)
	}
	return out, nil
}

// fingerprint returns the fingerprint of a request; see prepare.
func (r *RequestCtx) fingerprint(in proto.Message, body []byte, route *RouteCall) (sum [txnctx.FingerprintBytes]byte, err error) {
	m := r.Target
	switch {
	case r.options.hasPassword: // nothing of the request may be hashed, because any other field could repeat the password
		return fingerprint(m.Name, []byte("password"), nil), nil
	case m.Route:
		copy(sum[:], route.fingerprint(m))
		return sum, nil
	case in != nil:
		body, err = codec.Marshal(in)
		if err == nil && codec.ScanAs(in, body).Unknown() { // a scan is far cheaper than the search by reflection
			body, err = codec.Marshal(txnlimit.WithoutUnknown(in))
		}
		if err != nil {
			return sum, err
		}
	}
	var conditions []byte
	for _, key := range [...]string{IfMatchKey, IfNoneMatchKey} {
		for _, v := range r.option(key) {
			conditions = append(conditions, key+v+"\x00"...)
		}
	}
	return fingerprint(m.Name, conditions, codec.Canonical(m.Input, body)), nil
}

// fingerprint hashes a request's method, conditional headers and canonical body, to detect an idempotency key that is
// reused for a different request.
func fingerprint(method string, conditions, body []byte) [txnctx.FingerprintBytes]byte {
	var room [512]byte
	text := append(append(append(room[:0], method...), 0), conditions...)
	sum := sha256.Sum256(append(append(text, 0), body...))
	return [txnctx.FingerprintBytes]byte(sum[:])
}

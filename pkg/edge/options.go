package edge

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/txnclient"
	"github.com/rocketcycle/rocketcycle/internal/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Names of metadata; on HTTP, headers of the same names.
const (
	// IdempotencyKey is given by a client: a request that is repeated with the
	// same key takes effect once, and is answered with the same result.
	IdempotencyKey = "idempotency-key"
	// TxnIDKey tells the id of the transaction that a request became: of each, in
	// their order, where a handler ran several.
	TxnIDKey = "rkcy-txn-id"
	// ReplayedKey is "true" on an answer that an earlier request had made.
	ReplayedKey = "idempotent-replayed"
	// ExplainKey, given by a client as "true", asks for the plan of the
	// transaction instead of its execution. The plan comes as the message of a
	// status ABORTED whose reason is errreason.Explained.
	ExplainKey = "rkcy-explain"
)

// Runner makes the transactions that handlers run tell their ids and versions to
// clients, and go by what clients asked for beside their requests: If-Match,
// If-None-Match, Prefer.
type Runner struct{ txn.Runner }

// Unwrap returns the runner without that.
func (r Runner) Unwrap() txn.Runner { return r.Runner }

// Run implements txn.Runner.
func (r Runner) Run(ctx context.Context, b *txn.Builder) (*txn.Result, error) {
	o, _ := ctx.Value(requestOptionsKey{}).(*requestOptions)
	if o != nil {
		if err := o.require(b); err != nil {
			return nil, err
		}
	}
	result, err := r.run(ctx, o, b)
	if err != nil {
		return nil, err
	}
	id := result.ID.String()
	entryOf(ctx).setTransaction(id)
	md := metadata.Pairs(TxnIDKey, id)
	if result.Repeated {
		md.Set(ReplayedKey, "true")
	}
	_ = grpc.SetHeader(ctx, md) // outside of a request there is no client to tell
	if o != nil {
		o.remember(b, result)
	}
	return result, nil
}

func (r Runner) run(ctx context.Context, o *requestOptions, b *txn.Builder) (*txn.Result, error) {
	if async, ok := r.Runner.(asyncRunner); ok && o.isAsync(ctx, b) {
		return o.runAsync(ctx, async, b)
	}
	return r.Runner.Run(ctx, b)
}

// requestOptions are what a client asked for beside its request, and what became of it.
type requestOptions struct {
	match, none *tags // nil: not given
	async       bool
	hasWait     bool
	wait        time.Duration

	mu       sync.Mutex
	required bool   // a transaction that may write has the conditions
	version  uint64 // of the instance that the last transaction was about; 0: not known
	read     bool   // it only read
	accepted txn.ID // the transaction whose end is not waited for
}

type requestOptionsKey struct{}

// requestOptions is the interceptor that reads the options of a request from its metadata,
// and tells the client which of them counted.
func (c *calls) requestOptions(ctx context.Context, in any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	m := c.methods[info.FullMethod]
	ctx, err := withIdempotency(ctx, m, in)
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
	ctx = txnctx.WithRequest(ctx, info.FullMethod[strings.LastIndexByte(info.FullMethod, '/')+1:], callerOf(ctx))
	out, err := next(context.WithValue(ctx, requestOptionsKey{}, o), in)
	err = txnclient.ExplainedBy(ctx, err)
	// A handler may have made another error of the one that it got.
	if o.tellApplied(ctx) && err != nil {
		return m.output.New().Interface(), nil //nolint:nilerr // it says that the transaction is not waited for
	}
	if err != nil {
		return nil, err
	}
	if answer, ok := out.(proto.Message); ok && answer.ProtoReflect().IsValid() {
		err = o.tag(ctx, answer)
	}
	return out, err
}

// callerOf names who asks: by what he has shown, else by the address of his machine.
func callerOf(ctx context.Context) string {
	if p, ok := auth.PrincipalFrom(ctx); ok && p.ID() != "" {
		return p.ID()
	}
	from, ok := peer.FromContext(ctx)
	if !ok || from.Addr == nil {
		return ""
	}
	host, _, err := net.SplitHostPort(from.Addr.String())
	if err != nil {
		return ""
	}
	return host
}

func readRequestOptions(ctx context.Context) (o *requestOptions, err error) {
	o = &requestOptions{}
	if o.match, err = parseTags("If-Match", metadata.ValueFromIncomingContext(ctx, IfMatchKey)); err != nil {
		return nil, err
	}
	if o.none, err = parseTags("If-None-Match", metadata.ValueFromIncomingContext(ctx, IfNoneMatchKey)); err != nil {
		return nil, err
	}
	if prefer := metadata.ValueFromIncomingContext(ctx, PreferKey); len(prefer) > 0 {
		err = o.parsePrefer(prefer)
	}
	return o, err
}

// setHeader tells the client something beside the answer. Outside of a request it does
// nothing.
func setHeader(ctx context.Context, key, value string) {
	_ = grpc.SetHeader(ctx, metadata.Pairs(key, value))
}

// withIdempotency makes the transactions of a request idempotent, if it has a key, or only
// explained, if that is asked for.
func withIdempotency(ctx context.Context, m *method, in any) (context.Context, error) {
	if on := metadata.ValueFromIncomingContext(ctx, ExplainKey); len(on) == 1 && on[0] == "true" {
		ctx = txn.WithExplain(ctx)
	}
	keys := metadata.ValueFromIncomingContext(ctx, IdempotencyKey)
	switch {
	case len(keys) == 0:
		return ctx, nil
	case len(keys) > 1:
		return nil, txn.Errorf(errcode.InvalidArgument, "%s is given %d times", IdempotencyKey, len(keys))
	case m.readOnly: // a repeat is told what is true then, not what was
		_, err := txn.WithIdempotency(ctx, keys[0], nil)
		return ctx, err
	}
	fingerprint, err := fingerprintOf(ctx, m.name, in)
	if err != nil {
		return nil, err
	}
	return txn.WithIdempotency(ctx, keyOfPrincipal(ctx, keys[0]), fingerprint)
}

// WithBranch returns a context for a named part of a request, whose writes are ordered independently
// of all others. Give each goroutine of a handler its own branch, with a name that is the same in
// every retry. It has no effect on a request without an idempotency key.
func WithBranch(ctx context.Context, name string) context.Context {
	return txnctx.WithBranch(ctx, name)
}

// fingerprintOf tells requests apart: with other conditions it is another one, too.
func fingerprintOf(ctx context.Context, method string, in any) ([]byte, error) {
	h := sha256.New()
	h.Write([]byte(method))
	h.Write([]byte{0})
	for _, key := range []string{IfMatchKey, IfNoneMatchKey} {
		for _, v := range metadata.ValueFromIncomingContext(ctx, key) {
			h.Write([]byte(key + v + "\x00"))
		}
	}
	if m, ok := in.(proto.Message); ok {
		raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
		if err != nil {
			return nil, err
		}
		h.Write(raw)
	}
	return h.Sum(nil), nil
}

// keyOfPrincipal makes an idempotency key one of its principal: nobody learns the result
// of another's request, or keeps it from taking effect, with a key that both use.
func keyOfPrincipal(ctx context.Context, key string) string {
	p, ok := auth.PrincipalFrom(ctx)
	if !ok || key == "" || len(key) > txnplan.MaxIdempotencyKeyBytes || !utf8.ValidString(key) {
		return key // which is refused, unless there is no principal
	}
	id := p.ID()
	// The length in front says where the name ends, whatever is in it.
	own := strconv.Itoa(len(id)) + ":" + id + ":" + key
	if len(own) > txnplan.MaxIdempotencyKeyBytes {
		sum := sha256.Sum256([]byte(own))
		return "sha256:" + hex.EncodeToString(sum[:])
	}
	return own
}

package client

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
)

// UnknownOutcomeError reports that a request may or may not have taken effect, or may still take effect. Test for it
// before looking at the code, which is that of the last attempt. Its status has the detail errdetail.Outcome.
type UnknownOutcomeError struct {
	// IdempotencyKey makes it safe to send the same request again; see WithIdempotencyKey. It is empty if the method
	// ignores keys.
	IdempotencyKey string
	// Err is the error of the last attempt.
	Err error
}

// Error returns the text of the status, and the key.
func (e *UnknownOutcomeError) Error() string {
	text := e.GRPCStatus().String()
	if e.IdempotencyKey != "" {
		text += "; retry only with the idempotency key " + e.IdempotencyKey
	}
	return text
}

// Unwrap returns Err.
func (e *UnknownOutcomeError) Unwrap() error { return e.Err }

// GRPCStatus lets package status convert the error.
func (e *UnknownOutcomeError) GRPCStatus() *status.Status {
	return outcome.Unknown(status.Convert(e.Err))
}

// IsRecorded reports whether err is the outcome that the platform keeps for the request's idempotency key. A call
// knows only its own attempts: if a caller repeats a request after an UnknownOutcomeError, the outcome stays unknown
// until a call succeeds or fails with such an error.
func IsRecorded(err error) bool { return outcome.IsRecorded(status.Convert(err)) }

// Invoke implements grpc.ClientConnInterface. It sends the outgoing metadata in ctx. If the method has side effects and
// the metadata has no idempotency-key, it generates one. If it gives up without learning whether the request took
// effect, it returns an *UnknownOutcomeError. The only supported call option is grpc.Header.
func (c *Client) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	r := &request{method: method, in: args, out: reply, writes: !httprule.IsReadOnlyCall(method)}
	err := c.send(ctx, r)
	for _, o := range opts {
		if h, ok := o.(grpc.HeaderCallOption); ok {
			*h.HeaderAddr = r.header
		}
	}
	if err != nil && r.inDoubt {
		return &UnknownOutcomeError{IdempotencyKey: r.key, Err: err}
	}
	return err
}

// request is a unary call, with what its attempts have found out so far.
type request struct {
	method  string
	in, out any
	writes  bool // it has side effects
	keyed   bool // its parts have idempotency keys of their own

	key     string      // its idempotency key, if the method honors keys
	inDoubt bool        // a failed attempt may have taken effect
	header  metadata.MD // of the last response
}

// send makes attempts until one succeeds, or until another would be unsafe or useless.
func (c *Client) send(ctx context.Context, r *request) error {
	ctx, leave, err := c.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if _, has := ctx.Deadline(); !has {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.cfg.Timeout)
		defer cancel()
	}
	if ctx, r.key, err = c.withKey(ctx, r.method); err != nil {
		return err
	}
	var authorized context.Context
	return c.withRetries(ctx, !r.writes || r.keyed || r.key != "", func(conn *grpc.ClientConn) (_ bool, err error) {
		// Unless a key is random, each caller has its own record for it. A new token may name another caller, for whom
		// the request would take effect a second time.
		if !r.inDoubt || txnctx.IsRandomKey(r.key) {
			if authorized, err = c.cfg.withCredentials(ctx); err != nil {
				return false, err
			}
		}
		return false, c.attempt(authorized, conn, r)
	})
}

// withKey returns a context with the idempotency key of a request, and the key if the method honors it.
func (c *Client) withKey(ctx context.Context, method string) (_ context.Context, key string, err error) {
	md, _ := metadata.FromOutgoingContext(ctx)
	md = md.Copy()
	keys := slices.DeleteFunc(md.Get(idempotencyKey), func(k string) bool { return k == "" })
	md.Delete(idempotencyKey)
	if hasEffects(method) {
		if len(keys) == 0 {
			if key, err = c.NewIdempotencyKey(ctx); err != nil {
				return nil, "", err
			}
			keys = []string{key}
		}
		key = keys[0] // the edge rejects a request that has several
	}
	md.Set(idempotencyKey, keys...)
	return metadata.NewOutgoingContext(ctx, md), key, nil
}

// attempt sends a request once.
func (c *Client) attempt(ctx context.Context, conn *grpc.ClientConn, r *request) error {
	var to peer.Peer
	r.header = nil
	err := conn.Invoke(ctx, r.method, r.in, r.out, grpc.Header(&r.header), grpc.Peer(&to))
	if r.writes { // later reads need not wait for a read-only transaction
		c.session.addHeader(r.header.Get(txnIDKey)...)
	}
	if err == nil {
		return nil
	}
	sent := to.Addr != nil // gRPC sets the peer only if it has opened a stream
	st := c.failed(ctx, conn, err, sent)
	if sent && r.writes {
		r.inDoubt = staysInDoubt(r.inDoubt, st)
	}
	return st.Err()
}

// staysInDoubt reports whether a request may have taken effect after an attempt that has failed with st. before is the
// same for the earlier attempts.
func staysInDoubt(before bool, st *status.Status) bool {
	return outcome.LeavesDoubt(st) || before && !outcome.IsRecorded(st)
}

// hasEffects reports whether a method needs an idempotency key. Read-only methods and the
// platform's own methods do not.
func hasEffects(method string) bool {
	return !strings.HasPrefix(strings.TrimPrefix(method, "/"), "rkcy.") && !httprule.IsReadOnlyCall(method)
}

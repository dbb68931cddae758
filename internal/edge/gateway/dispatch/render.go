package dispatch

import (
	"crypto/sha256"
	"errors"
	"sync/atomic"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Decoding, masking and encoding a result can cost more than its run. The calls that have shared the run therefore share
// that work too, as far as they get the same bytes. See docs/design/reads.md#shared-runs.

// rendering is a response as the client gets it.
type rendering struct {
	body []byte
	// tag is the ETag, or "".
	tag string
}

// sharedResult is a result that several calls of one method have, in one codec.
type sharedResult struct {
	message proto.Message
	// latest is a ring with the renderings for the last end users who needed another one. Most of the others can have one of them.
	latest [8]atomic.Pointer[maskedRendering]
	added  atomic.Uint32
}

// find returns a rendering that an end user can have, or nil.
func (s *sharedResult) find(caller txn.Caller, resolve access.Resolver) (*maskedRendering, error) {
	for i := range s.latest {
		known := s.latest[i].Load()
		if known == nil {
			break
		}
		if same, err := known.decisions.HoldFor(caller, resolve); same || err != nil {
			return known, err
		}
	}
	return nil, nil
}

func (s *sharedResult) add(m *maskedRendering) {
	s.latest[(s.added.Add(1)-1)%uint32(len(s.latest))].Store(m)
}

type maskedRendering struct {
	rendering
	decisions *access.Decisions
}

// These are the keys in a txnsubmit.Memo.
type (
	// resultKey has a *sharedResult.
	resultKey struct {
		method *Method
		codec  frame.Codec
		// masked is true for an end user, and sensitive if the client must not see sensitive fields.
		masked, sensitive bool
	}
	// renderingKey has the rendering of that result. If that has been masked, sum is the hash of what is left.
	renderingKey struct {
		resultKey
		sum [sha256.Size]byte
	}
	// jsonKey has the JSON of the message with the given type and hash.
	jsonKey struct {
		message protoreflect.MessageDescriptor
		sum     [sha256.Size]byte
	}
)

// answer is what a method has to say, before it is masked and encoded.
type answer struct {
	// value is the encoded result of a transaction, unless the application's code has returned a message.
	value   []byte
	message proto.Message
	// authorized is access.Response.Authorized.
	authorized bool
	// pending is true if there is no answer yet, because the transaction continues asynchronously.
	pending bool
}

// answerOf returns the answer of a generated method.
func (c *Invoker) answerOf(r *RequestCtx, result *txn.Result) answer {
	return answer{value: result.Value, authorized: !result.Repeated && c.visibility.checksMembership(r)}
}

// render is the last stage of a call.
func (c *Calls) render(r *RequestCtx, on goroutine) (st *status.Status) {
	if r.blocks { // see Invoker.call
		return nil
	}
	defer c.failures.guard(r, &st)
	t := &r.transaction
	if t.err != nil {
		return c.fail(r, r.options.effects.qualify(t.err))
	}
	out := c.Invoker.answerOf(r, &t.result)
	err := c.Invoker.respond(r, c.visibility.withoutWaiting(r), &out)
	if err != nil && errors.Is(err, errNeedsMembership) {
		if on == shared {
			return mustWait
		}
		ctx, cancel := c.Invoker.NewContext(r)
		defer cancel()
		r.cancelWith(cancel)
		err = c.Invoker.respond(r, c.visibility.resolverOf(ctx, r), &out)
	}
	if err != nil {
		return c.fail(r, err)
	}
	return nil
}

// respond sets the response of r and its ETag.
func (c *Invoker) respond(r *RequestCtx, resolve access.Resolver, a *answer) error {
	version, isRead := r.options.subject()
	out, err := c.render(r, resolve, a, version, isRead)
	if errors.Is(err, errNeedsMembership) { // the caller tries again
		return err
	}
	if err != nil {
		return r.Target.responseError(err)
	}
	r.Response = out.body
	return r.setTag(out.tag, isRead)
}

// render turns an answer into what the client of r may see. Its ETag has the version, and covers the body too if hashed is true.
func (c *Invoker) render(r *RequestCtx, resolve access.Resolver, a *answer, version uint64, hashed bool) (out rendering, err error) {
	isVerbatim := !r.Client.Caller.EndUser && !r.masksSensitive() && r.Conn.Codec == frame.Proto && (!hashed || version == 0)
	switch {
	case a.pending:
		out.body, err = encodeBody(r.Conn.Codec, r.Target.Output.New().Interface(), c.logger)
		return out, err
	case a.message != nil:
		return c.renderMessage(r, resolve, a, version, hashed)
	case isVerbatim, r.Target.Route: // the worker's bytes are passed on as they are
		out.body = a.value
		if out.body == nil {
			out.body = []byte{} // a frame must still have a body
		}
		out.tag, err = makeTag(version, nil)
		return out, err
	}
	return c.renderValue(r, resolve, a.value, a.authorized, version, hashed)
}

// renderValue is render for the result of a transaction.
func (c *Invoker) renderValue(
	r *RequestCtx, resolve access.Resolver, value []byte, authorized bool, version uint64, hashed bool,
) (rendering, error) {
	if memo := r.memo.Load(); memo != nil {
		return c.renderShared(r, memo, resolve, value, authorized, version, hashed)
	}
	m, err := r.decodeValue(value)
	if err == nil {
		m, err = c.visibility.mask(r, resolve, access.Response{Message: m, Authorized: authorized, Owned: true})
	}
	if err != nil {
		return rendering{}, err
	}
	return c.encode(r.Conn.Codec, m, version, hashed)
}

// isMasked reports whether the visibility rules may hide a part of the response.
func (r *RequestCtx) isMasked() bool { return r.Client.Caller.EndUser && r.needsRules() }

func (r *RequestCtx) decodeValue(value []byte) (proto.Message, error) {
	out := r.Target.Output.New().Interface()
	if err := codec.UnmarshalTransient(value, out, r.isMasked()); err != nil { // an older program may have stored it
		return nil, txn.Errorf(errcode.Internal, "the result is not a %s: %w", r.Target.Output.Descriptor().FullName(), err)
	}
	return out, nil
}

// renderShared is renderValue for a result that other calls share.
func (c *Invoker) renderShared(
	r *RequestCtx, memo *txnsubmit.Memo, resolve access.Resolver, value []byte, authorized bool, version uint64, hashed bool,
) (rendering, error) {
	caller := r.Client.Caller
	key := resultKey{r.Target, r.Conn.Codec, r.isMasked(), r.masksSensitive()}
	shared, err := txnsubmit.Memoize(memo, key, func() (*sharedResult, error) {
		out, err := r.decodeValue(value)
		return &sharedResult{message: out}, err
	})
	if err != nil {
		return rendering{}, err
	}
	encode := func(m proto.Message, sum [sha256.Size]byte) (rendering, error) {
		return txnsubmit.Memoize(memo, renderingKey{key, sum}, func() (rendering, error) {
			return c.encode(key.codec, m, version, hashed)
		})
	}
	response := access.Response{Message: shared.message, Authorized: authorized}
	if !key.masked || response.Authorized {
		out, err := c.visibility.mask(r, resolve, response)
		if err != nil {
			return rendering{}, err
		}
		if key.masked { // other end users may see more or less of it
			return c.encode(key.codec, out, version, hashed)
		}
		return encode(out, [sha256.Size]byte{})
	}

	known, err := shared.find(caller, resolve)
	if err != nil {
		return rendering{}, err
	}
	if known != nil {
		return known.rendering, nil
	}
	response.Decisions = &access.Decisions{}
	out, err := c.visibility.mask(r, resolve, response)
	if err != nil {
		return rendering{}, err
	}
	// The list of decisions would not do as a key: the entries of a map are filtered in another order each time.
	raw, err := codec.Marshal(out)
	if err != nil {
		return rendering{}, err
	}
	own, err := encode(out, sha256.Sum256(raw))
	if err == nil {
		shared.add(&maskedRendering{own, response.Decisions})
	}
	return own, err
}

// encode renders a response that needs no more masking.
func (c *Invoker) encode(as frame.Codec, m proto.Message, version uint64, hashed bool) (out rendering, err error) {
	out.body, err = encodeBody(as, m, c.logger)
	if err == nil {
		out.tag, err = tagOf(m, version, hashed)
	}
	return out, err
}

func tagOf(m proto.Message, version uint64, hashed bool) (string, error) {
	if !hashed {
		m = nil
	}
	return makeTag(version, m)
}

// renderMessage is render for what the application's code has returned. If that code has shared a run, other calls may have the
// same message, and finding that out costs a small part of its JSON.
func (c *Invoker) renderMessage(r *RequestCtx, resolve access.Resolver, a *answer, version uint64, hashed bool) (out rendering, _ error) {
	m, err := c.visibility.mask(r, resolve, access.Response{Message: a.message, Authorized: a.authorized})
	if err != nil {
		return out, err
	}
	memo := r.memo.Load()
	if memo == nil || r.Conn.Codec != frame.JSON {
		return c.encode(r.Conn.Codec, m, version, hashed)
	}
	raw, err := codec.Marshal(m)
	if err != nil {
		return out, err
	}
	key := jsonKey{m.ProtoReflect().Descriptor(), sha256.Sum256(raw)}
	out.body, err = txnsubmit.Memoize(memo, key, func() ([]byte, error) { return encodeBody(frame.JSON, m, c.logger) })
	if err == nil {
		out.tag, err = tagOf(m, version, hashed)
	}
	return out, err
}

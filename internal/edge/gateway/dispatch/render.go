package dispatch

import (
	"crypto/sha256"
	"sync/atomic"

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
		masked bool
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

// render turns the result of a call on the fast path into its response. hashed says whether its ETag covers the body.
func (c *Invoker) render(r *RequestCtx, resolve access.Resolver, result *txn.Result, hashed bool) (rendering, error) {
	memo, caller := r.memo.Load(), r.Client.Caller
	key := resultKey{r.Target, r.Conn.Codec, caller.EndUser && r.needsRules()}
	// If the closures referred to result, it would move to the heap in every call, even in one that is not rendered.
	value, version := result.Value, result.Version
	shared, err := txnsubmit.Memoize(memo, key, func() (*sharedResult, error) {
		out := r.Target.Output.New().Interface()
		if err := codec.UnmarshalTransient(value, out, key.masked); err != nil { // an older program may have stored it
			return nil, txn.Errorf(errcode.Internal, "the result is not a %s: %w", r.Target.Output.Descriptor().FullName(), err)
		}
		return &sharedResult{message: out}, nil
	})
	if err != nil {
		return rendering{}, err
	}
	encode := func(m proto.Message, sum [sha256.Size]byte) (rendering, error) {
		return txnsubmit.Memoize(memo, renderingKey{key, sum}, func() (rendering, error) {
			return c.encode(key.codec, m, version, hashed)
		})
	}
	response := access.Response{Message: shared.message, Authorized: !result.Repeated && c.visibility.checksMembership(r)}
	response.Owned = memo == nil
	if memo == nil || !key.masked || response.Authorized {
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
	if err != nil || version == 0 {
		return out, err
	}
	if !hashed {
		m = nil
	}
	out.tag, err = makeTag(version, m)
	return out, err
}

// encodeResponse encodes what a method has returned. If the method has shared a run, other calls may have the same message,
// and finding that out costs a small part of its JSON.
func (c *Invoker) encodeResponse(r *RequestCtx, m proto.Message) ([]byte, error) {
	memo := r.memo.Load()
	if memo == nil {
		return encodeBody(r.Conn.Codec, m, c.logger)
	}
	raw, err := codec.Marshal(m)
	if err != nil || r.Conn.Codec != frame.JSON {
		return raw, err
	}
	key := jsonKey{m.ProtoReflect().Descriptor(), sha256.Sum256(raw)}
	return txnsubmit.Memoize(memo, key, func() ([]byte, error) { return encodeBody(frame.JSON, m, c.logger) })
}

package gateway

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// maxRequestID is the maximum length of a request ID, in bytes.
const maxRequestID = 128

// origin describes the connection on which envelopes arrive. An envelope cannot override the
// client's identity.
type origin struct {
	protocol string // for the access log
	codec    frame.Codec
	header   metadata.MD
	peer     net.Addr // if nil, the peer is already in the context
}

// httpOrigin returns the origin shared by all envelopes that r carries.
func httpOrigin(protocol string, codec frame.Codec, r *http.Request) origin {
	o := origin{protocol: protocol, codec: codec, header: metadataOf(r.Header, false)}
	if addr, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
		o.peer = net.TCPAddrFromAddrPort(addr)
	}
	return o
}

// metadataOf converts the Authorization header and the headers listed in forwardedHeaders to gRPC metadata.
// Per-request headers, such as Idempotency-Key, are included only if the parameter named all is true.
func metadataOf(h http.Header, all bool) metadata.MD {
	md := metadata.MD{}
	if auth := h.Values("Authorization"); len(auth) > 0 {
		md.Set("authorization", auth...)
	}
	for name, key := range forwardedHeaders {
		if v := h.Values(name); len(v) > 0 && (all || !perRequestKeys[key]) {
			md.Set(key, v...)
		}
	}
	return md
}

// dispatch runs the request in an envelope and always returns a response. The caller must hold a
// request permit.
func (c *calls) dispatch(ctx context.Context, o origin, e *edgev1.Envelope) *edgev1.Response {
	if o.peer != nil {
		ctx = peer.NewContext(ctx, &peer.Peer{Addr: o.peer})
	}
	r := &RequestCtx{conn: enclosedConn(ctx), start: time.Now(), Method: e.GetMethod(), Body: e.GetBody(), Key: e.GetIdempotencyKey()}
	r.conn.protocol, r.conn.codec, r.conn.header = o.protocol, o.codec, o.header
	for name, value := range e.GetHeaders() {
		r.Header = append(r.Header, Field{name, value})
	}
	st := checkRequestID(e.GetRequestId())
	if st == nil && e.GetAccepted() { // conn.withAcceptedFrame has already cleared the flag if it is valid for this request
		st = newStatus(codes.InvalidArgument, "", nil, "the field \"accepted\" is valid only for a WebSocket request outside a batch")
	}
	if st == nil {
		_, st = headersOf(o, e)
	}
	if st == nil {
		r.Timeout, st = timeoutOf(e.GetTimeout(), 0)
	}
	if st == nil {
		st = c.resolve(r)
	}
	if st != nil {
		c.finish(r, st)
	} else if c.enter(r) {
		c.runHandler(r)
	}
	response := &edgev1.Response{RequestId: e.GetRequestId(), Outcome: &edgev1.Response_Body{Body: r.Response}}
	if pending := r.Pending(); pending != nil {
		response.Outcome = &edgev1.Response_Pending{Pending: pending}
	} else if r.Status != nil {
		response = failed(e.GetRequestId(), r.Status)
	}
	returned := http.Header{}
	setReturned(returned, toMetadata(r.ResponseHeader))
	for name, values := range returned {
		if response.Headers == nil {
			response.Headers = map[string]string{}
		}
		response.Headers[strings.ToLower(name)] = strings.Join(values, ", ")
	}
	return response
}

// decodeBody decodes the request body of an envelope into v.
func decodeBody(codec frame.Codec, m *method, body []byte, v any) error {
	in, ok := v.(proto.Message)
	switch {
	case !ok:
		return errNoMessage
	case codec == frame.Proto:
		if err := proto.Unmarshal(body, in); err != nil {
			return explain(mem.BufferSlice{mem.SliceBuffer(body)}, in, err).Err()
		}
		return nil
	case len(bytes.TrimSpace(body)) == 0:
		return nil // an empty message
	}
	if err := unmarshalJSON(body, in); err != nil {
		return newStatus(codes.InvalidArgument, "", nil, "%s", err).Err()
	}
	m.mask.Fill(in, body)
	return nil
}

func checkRequestID(id string) *status.Status {
	if len(id) > maxRequestID {
		return newStatus(codes.InvalidArgument, "", nil, "request_id is longer than %d bytes", maxRequestID)
	}
	return nil
}

// headersOf returns a request's metadata: the connection's metadata plus the envelope's headers.
func headersOf(o origin, e *edgev1.Envelope) (metadata.MD, *status.Status) {
	md := o.header.Copy()
	if md == nil {
		md = metadata.MD{}
	}
	for name, value := range e.GetHeaders() {
		key, ok := forwardedHeaders[http.CanonicalHeaderKey(name)]
		switch {
		case !ok:
			return nil, newStatus(codes.InvalidArgument, "", nil, "the header %q cannot be set by an envelope", name)
		case key == IdempotencyKey:
			return nil, newStatus(codes.InvalidArgument, "", nil, "the header %q is not allowed in an envelope; use the field idempotency_key", name)
		case !printable(value):
			return nil, notPrintable(name)
		}
		md.Set(key, value)
	}
	if key := e.GetIdempotencyKey(); key != "" {
		md.Set(IdempotencyKey, key)
	}
	return md, nil
}

func printable(value string) bool {
	return !strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r > '~' })
}

func notPrintable(name string) *status.Status {
	return newStatus(codes.InvalidArgument, "", nil, "the header %q is not printable ASCII", name)
}

func timeoutOf(d *durationpb.Duration, missing time.Duration) (time.Duration, *status.Status) {
	if d == nil {
		return missing, nil
	}
	if err := d.CheckValid(); err != nil || d.AsDuration() <= 0 {
		return 0, newStatus(codes.InvalidArgument, "", nil, "timeout is not valid; it must be greater than 0")
	}
	if d.AsDuration() > maxTimeout {
		return 0, newStatus(codes.InvalidArgument, "", nil, "timeout %v is longer than the maximum of %v", d.AsDuration(), maxTimeout)
	}
	return d.AsDuration(), nil
}

func failed(id string, st *status.Status) *edgev1.Response {
	st = complete(st)
	return &edgev1.Response{RequestId: id, Outcome: &edgev1.Response_Error{Error: st.Proto()}}
}

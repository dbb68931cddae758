package client

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
)

// attempt sends a request on the call stream if that suits it, and otherwise as a plain gRPC call.
func (c *Client) attempt(ctx context.Context, conn *grpc.ClientConn, r *request) error {
	r.header = nil
	s, err := c.attemptShared(ctx, conn, r)
	sent := s != nil
	if !sent && err != nil {
		return err
	}
	if !sent {
		sent, err = c.attemptPlain(ctx, conn, r)
	} else if lacksCredentials(err) { // a proxy may add or exchange them, which it cannot do inside a frame
		r.plain = true
		if sent, err = c.attemptPlain(ctx, conn, r); wasAuthenticated(err) {
			s.bypass()
		}
	}
	if err == nil {
		return nil
	}
	st := c.failed(ctx, conn, err, sent)
	if s != nil && blamesEdge(st) {
		s.retire() // behind a load balancer, only another stream reaches another edge
	}
	if sent && r.writes {
		r.inDoubt = staysInDoubt(r.inDoubt, st)
	}
	return st.Err()
}

// lacksCredentials reports whether a call was rejected as unauthenticated, without effect.
func lacksCredentials(err error) bool {
	st := status.Convert(err)
	return st.Code() == codes.Unauthenticated && !outcome.IsFinal(st) && !outcome.LeavesDoubt(st)
}

// wasAuthenticated reports whether the result of a call shows that an edge has accepted its credentials.
func wasAuthenticated(err error) bool {
	st := status.Convert(err)
	if err == nil || outcome.IsFinal(st) {
		return true
	}
	return outcome.Info(st) != nil && st.Code() != codes.Unauthenticated && !blamesEdge(st)
}

// attemptShared returns the stream on which it has sent the request, or nil if it has not sent it. If the error is nil
// too, the request needs a plain call.
func (c *Client) attemptShared(ctx context.Context, conn *grpc.ClientConn, r *request) (*shared, error) {
	in, isRequest := r.in.(proto.Message)
	out, isResponse := r.out.(proto.Message)
	var room [8]frame.Field
	header, fits := r.envelopeHeader(room[:0])
	timeout := min(time.Until(r.deadline), frame.MaxTimeout)
	if r.plain || !isRequest || !isResponse || !fits || timeout <= 0 || ctx.Err() != nil {
		return nil, nil
	}
	w, _ := c.waiters.Get().(*waiter)
	defer c.waiters.Put(w)
	var err error
	w.body, err = codec.Append(w.body[:0], in)
	if err != nil || len(w.body) > largeBytes {
		w.body = nil // the pool must not keep a large buffer
		return nil, nil
	}
	w.deadline = r.deadline
	if _, has := ctx.Deadline(); has {
		w.deadline = time.Time{}
	}
	s := c.sharedOn(conn, header)
	id, err := s.send(&frame.Request{Method: r.method, Key: r.key, Header: header, Timeout: timeout, Body: w.body}, w)
	if id == 0 {
		return nil, err
	}
	response, err := s.wait(ctx, id, w)
	if err != nil {
		r.plain = true // this call, or another, may break the next stream too
		return s, err
	}
	if response.Size > largeBytes {
		s.avoid(r.method)
	}
	if r.writes { // later reads need not wait for a read-only transaction
		c.session.addHeader(response.Header(txnIDKey))
	}
	if r.wantsHeader {
		r.header = response.Metadata(txnIDKey)
	}
	body, err := response.Outcome()
	if err != nil {
		return s, err
	}
	if err := codec.UnmarshalUntrusted(body, out); err != nil {
		return s, status.Errorf(codes.Internal, "cannot decode the response: %v", err)
	}
	return s, nil
}

// envelopeHeader appends the request's credentials and metadata to header, and reports whether an envelope can carry
// them.
func (r *request) envelopeHeader(header []frame.Field) (_ []frame.Field, fits bool) {
	if r.credentials.apiKey != "" {
		header = append(header, frame.Field{Name: apiKeyKey, Value: r.credentials.apiKey})
	}
	if r.credentials.authorization != "" {
		header = append(header, frame.Field{Name: authorizationKey, Value: r.credentials.authorization})
	}
	for name, values := range r.metadata {
		own := frame.IsCredential(name) && r.credentials == credentials{}
		if len(values) != 1 || !own && !frame.IsRequestHeader(name) {
			return nil, false
		}
		header = append(header, frame.Field{Name: name, Value: values[0]})
	}
	return header, true
}

// attemptPlain sends a request as a gRPC call of its own. sent is false if it has certainly not left the client.
func (c *Client) attemptPlain(ctx context.Context, conn *grpc.ClientConn, r *request) (sent bool, err error) {
	ctx, cancel := c.untilClosed(ctx)
	defer cancel()
	ctx, stop := context.WithDeadline(ctx, r.deadline)
	defer stop()
	ctx = r.credentials.addTo(metadata.NewOutgoingContext(ctx, r.metadata))
	if r.key != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, idempotencyKey, r.key)
	}
	if r.maxSilence > 0 {
		var unwatch func()
		ctx, unwatch = watchPlain(ctx, conn, r.maxSilence)
		defer unwatch()
	}
	var to peer.Peer
	var header metadata.MD
	err = conn.Invoke(ctx, r.method, r.in, r.out, grpc.Header(&header), grpc.Peer(&to))
	if err != nil && errors.Is(context.Cause(ctx), errNoPong) {
		// On a slow link, the ping may have waited behind this very call, which must get through eventually.
		r.maxSilence *= 2
		err = errNoPong
	}
	r.header = header
	if r.writes {
		c.session.addHeader(header.Get(txnIDKey)...)
	}
	return to.Addr != nil, err // gRPC sets the peer only if it has opened a stream
}

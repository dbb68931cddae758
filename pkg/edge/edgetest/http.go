package edgetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	_ "google.golang.org/genproto/googleapis/rpc/errdetails" // registers the error detail types for protojson
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
)

// httpConn sends the calls of generated stubs as HTTP requests.
type httpConn struct {
	url, key string
	client   *http.Client
}

var _ grpc.ClientConnInterface = (*httpConn)(nil)

// Invoke implements grpc.ClientConnInterface. It sends the outgoing metadata in ctx as headers. The
// only supported call option is grpc.Header.
func (c *httpConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	in, ok := args.(proto.Message)
	out, too := reply.(proto.Message)
	if !ok || !too {
		return status.Errorf(codes.Internal, "%T and %T must both be protobuf messages", args, reply)
	}
	rule, err := httprule.Of(method)
	if err != nil {
		return status.Error(codes.Unimplemented, err.Error())
	}
	target, content, err := rule.Request(in)
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	request, err := http.NewRequestWithContext(ctx, rule.Verb, c.url+target, bytes.NewReader(content))
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	if content != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	c.headers(ctx, request)
	response, err := c.client.Do(request)
	if err != nil {
		return brokenCall(ctx, err)
	}
	defer response.Body.Close() //nolint:errcheck // the body is only read
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return brokenCall(ctx, err)
	}
	for _, o := range opts {
		if h, ok := o.(grpc.HeaderCallOption); ok {
			md := metadata.MD{}
			for name, values := range response.Header {
				md.Set(name, values...)
			}
			*h.HeaderAddr = md
		}
	}
	if response.StatusCode/100 != 2 {
		return failure(response.StatusCode, body)
	}
	if len(bytes.TrimSpace(body)) == 0 {
		return nil
	}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(body, rule.AnswerIn(out)); err != nil {
		return status.Errorf(codes.Internal, "the response is not valid JSON for %s: %v", out.ProtoReflect().Descriptor().FullName(), err)
	}
	return nil
}

// NewStream implements grpc.ClientConnInterface.
func (c *httpConn) NewStream(_ context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, status.Errorf(codes.Unimplemented,
		"%s is a streaming method; call it over gRPC, or use an http.Client with Clients.URL", method)
}

func (c *httpConn) headers(ctx context.Context, r *http.Request) {
	md, _ := metadata.FromOutgoingContext(ctx)
	for name, values := range md {
		for _, v := range values {
			r.Header.Add(name, v)
		}
	}
	if c.key != "" {
		r.Header.Set(authorization, "Bearer "+c.key)
	}
	if at, ok := ctx.Deadline(); ok {
		if left := quantity.CeilMs(time.Until(at)); left > 0 && left < 100_000_000 {
			r.Header.Set("Grpc-Timeout", fmt.Sprintf("%dm", left))
		}
	}
}

// brokenCall returns the status for a call that received no response.
func brokenCall(ctx context.Context, err error) error {
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return status.Error(codes.DeadlineExceeded, err.Error())
	case ctx.Err() != nil:
		return status.Error(codes.Canceled, err.Error())
	default:
		return status.Error(codes.Unavailable, err.Error())
	}
}

// failure decodes the google.rpc.Status in an error response.
func failure(code int, body []byte) error {
	s := &spb.Status{}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(body, s); err != nil || s.GetCode() == 0 {
		return status.Errorf(codes.Unknown, "HTTP %d without a google.rpc.Status: %.200s", code, body)
	}
	return status.FromProto(s).Err()
}

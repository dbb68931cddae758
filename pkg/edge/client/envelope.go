package client

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// envelope wraps a request and its metadata in an Envelope.
func envelope(ctx context.Context, method string, in proto.Message, md metadata.MD) (*edgev1.Envelope, error) {
	body, err := proto.Marshal(in)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "%v", err)
	}
	e := &edgev1.Envelope{Method: strings.TrimPrefix(method, "/"), Body: body, Timeout: timeLeft(ctx)}
	return e, addHeaders(e, md)
}

// timeLeft returns the time until the deadline of ctx, or nil if it has none.
func timeLeft(ctx context.Context) *durationpb.Duration {
	at, ok := ctx.Deadline()
	if !ok {
		return nil
	}
	return durationpb.New(max(time.Until(at), time.Millisecond))
}

// addHeaders adds md to an envelope, without overwriting its existing headers.
func addHeaders(e *edgev1.Envelope, md metadata.MD) error {
	for name, values := range md {
		switch {
		case len(values) != 1:
			return status.Errorf(codes.InvalidArgument, "the header %s has %d values", name, len(values))
		case name == idempotencyKey:
			e.IdempotencyKey = values[0]
		default:
			if e.Headers == nil {
				e.Headers = map[string]string{}
			}
			if _, has := e.Headers[name]; !has {
				e.Headers[name] = values[0]
			}
		}
	}
	return nil
}

// decodeResponse decodes a response into out and returns its headers.
func decodeResponse(a *edgev1.Answer, out proto.Message) (metadata.MD, error) {
	header := metadata.New(a.GetHeaders())
	if a.GetError() != nil {
		return header, status.FromProto(a.GetError()).Err()
	}
	return header, proto.Unmarshal(a.GetBody(), out)
}

// container returns a copy of a batch that is ready to send. A batch has no headers field, so md is
// added to each item.
func container(ctx context.Context, in *edgev1.BatchRequest, md metadata.MD) (*edgev1.BatchRequest, error) {
	in = proto.CloneOf(in)
	if in.GetTimeout() == nil {
		in.Timeout = timeLeft(ctx)
	}
	for _, name := range []string{idempotencyKey, "if-match", "if-none-match"} {
		if len(md.Get(name)) > 0 {
			return nil, status.Errorf(codes.InvalidArgument, "a batch cannot have %s; set it on each item", name)
		}
	}
	for _, item := range in.GetItems() {
		if err := addHeaders(item, md); err != nil {
			return nil, err
		}
	}
	return in, nil
}

// dotted converts /package.Service/Method to the descriptor name package.Service.Method.
func dotted(method string) string {
	return strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")
}

package edgetest

import (
	"context"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// socketConn sends each call of a generated stub on a WebSocket of its own.
type socketConn struct{ url, key string }

var _ grpc.ClientConnInterface = socketConn{}

// Invoke implements grpc.ClientConnInterface. It sends the outgoing metadata in ctx as the
// envelope's headers. The only supported call option is grpc.Header.
func (c socketConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	in, ok := args.(proto.Message)
	out, too := reply.(proto.Message)
	if !ok || !too {
		return status.Errorf(codes.Internal, "%T and %T must both be protobuf messages", args, reply)
	}
	request, err := requestFrame(ctx, method, in)
	if err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	raw, err := c.exchange(ctx, request)
	if err != nil {
		return err
	}
	f, err := frame.Proto.Server(raw)
	if err != nil || len(f.GetResponses()) != 1 {
		return status.Errorf(codes.Internal, "the edge sent a frame that is not a response: %.200q", raw)
	}
	response := f.GetResponses()[0]
	for _, o := range opts {
		if h, ok := o.(grpc.HeaderCallOption); ok {
			*h.HeaderAddr = metadata.New(response.GetHeaders())
		}
	}
	if response.GetError() != nil {
		return status.FromProto(response.GetError()).Err()
	}
	return proto.Unmarshal(response.GetBody(), out)
}

// NewStream implements grpc.ClientConnInterface.
func (socketConn) NewStream(_ context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, status.Errorf(codes.Unimplemented, "%s is a streaming method; call it over gRPC", method)
}

// requestFrame encodes a call, with the deadline and metadata of ctx.
func requestFrame(ctx context.Context, method string, in proto.Message) ([]byte, error) {
	body, err := proto.Marshal(in)
	if err != nil {
		return nil, err
	}
	e := &edgev1.Envelope{RequestId: "1", Method: strings.TrimPrefix(method, "/"), Body: body, Headers: map[string]string{}}
	if at, ok := ctx.Deadline(); ok {
		e.Timeout = durationpb.New(max(time.Until(at), time.Millisecond))
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	for name, values := range md {
		if value := strings.Join(values, ","); name == "idempotency-key" {
			e.IdempotencyKey = value
		} else {
			e.Headers[name] = value
		}
	}
	return frame.Proto.Marshal(&edgev1.ClientFrame{Requests: []*edgev1.Envelope{e}})
}

// exchange opens a WebSocket, sends one frame and returns the first frame that it receives.
func (c socketConn) exchange(ctx context.Context, request []byte) ([]byte, error) {
	header := http.Header{}
	if c.key != "" {
		header.Set(authorization, "Bearer "+c.key)
	}
	transport := &http.Transport{}
	defer transport.CloseIdleConnections()
	ws, rejection, err := websocket.Dial(ctx, c.url, &websocket.DialOptions{ //nolint:bodyclose // websocket.Dial closes the response body
		HTTPClient: &http.Client{Transport: transport}, HTTPHeader: header, Subprotocols: []string{frame.SubprotocolProto},
	})
	if err != nil && rejection != nil && rejection.Body != nil {
		body, _ := io.ReadAll(rejection.Body) // Dial has buffered it
		return nil, failure(rejection.StatusCode, body)
	}
	if err != nil {
		return nil, brokenCall(ctx, err)
	}
	defer ws.CloseNow() //nolint:errcheck // the response has been read
	ws.SetReadLimit(-1)
	if err := ws.Write(ctx, websocket.MessageBinary, request); err != nil {
		return nil, brokenCall(ctx, err)
	}
	_, response, err := ws.Read(ctx)
	if err != nil {
		return nil, brokenCall(ctx, err)
	}
	return response, nil
}

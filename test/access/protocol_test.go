package access

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"github.com/coder/websocket"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/edge/connectconn"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// call is one request, and everything that the edge has sent in response.
type call struct {
	method  protoreflect.MethodDescriptor
	request proto.Message
	// token is empty for an anonymous caller.
	token string
	// headers holds further request headers. Only gRPC sends them.
	headers []string
	// enough reports whether the client stops reading a stream after a message, which it gets as JSON. If it is
	// nil, the client reads to the end.
	enough func(message string) bool

	// received holds the headers, bodies, frames, trailers and errors.
	received bytes.Buffer
	// messages holds the messages of a gRPC call, as JSON.
	messages []string
	// header holds the response headers of a gRPC call.
	header metadata.MD
}

func (c *call) path() string {
	return fmt.Sprintf("/%s/%s", c.method.Parent().FullName(), c.method.Name())
}

// has reports whether the edge has sent the marker, as it is or within base64 text.
func (c *call) has(marker string) bool {
	text := c.received.String()
	for shift := range 3 {
		// Use only the groups of three bytes that lie wholly within the marker.
		whole := marker[shift : shift+(len(marker)-shift)/3*3]
		if strings.Contains(text, base64.RawStdEncoding.EncodeToString([]byte(whole))) {
			return true
		}
	}
	return strings.Contains(text, marker)
}

// done reports whether the client stops reading after a message.
func (c *call) done(m proto.Message) bool {
	return !c.method.IsStreamingServer() || c.enough != nil && c.enough(protojson.Format(m))
}

// protocol is a way to call the methods of an edge.
type protocol struct {
	name string
	// carries reports whether the protocol supports a method.
	carries func(protoreflect.MethodDescriptor) bool
	// send makes the call, and returns its gRPC status as an error.
	send func(context.Context, *world, *call) error
}

func protocols() []protocol {
	all := func(protoreflect.MethodDescriptor) bool { return true }
	inEnvelope := func(m protoreflect.MethodDescriptor) bool { return !m.IsStreamingServer() }
	return []protocol{
		{"gRPC", all, sendGRPC},
		{"HTTP", func(m protoreflect.MethodDescriptor) bool { return len(httprule.All(m)) > 0 }, sendHTTP},
		{"WebSocket", func(m protoreflect.MethodDescriptor) bool { return inEnvelope(m) || optionsOf(m).GetSubscription() }, sendSocket},
		{"call stream", inEnvelope, sendShared},
		{"Connect", all, sendConnect(connect.WithProtoJSON())},
		{"gRPC-Web", all, sendConnect(connect.WithGRPCWeb())},
	}
}

func sendGRPC(ctx context.Context, w *world, c *call) error {
	if ctx = metadata.AppendToOutgoingContext(ctx, c.headers...); c.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+c.token)
	}
	stream, err := w.Conn().NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, c.path())
	if err != nil {
		return err
	}
	if err = c.exchange(stream); err != nil || !c.method.IsStreamingServer() {
		_ = stream.RecvMsg(dynamicpb.NewMessage(c.method.Output())) // waits for the trailer
		fmt.Fprintln(&c.received, stream.Trailer())
	}
	c.header, _ = stream.Header()
	fmt.Fprintln(&c.received, c.header)
	return err
}

// exchange sends the request on a stream, and reads the responses.
func (c *call) exchange(stream grpc.ClientStream) error {
	if err := stream.SendMsg(c.request); err != nil && !errors.Is(err, io.EOF) { // after io.EOF, RecvMsg returns the status
		return err
	}
	if err := stream.CloseSend(); err != nil {
		return err
	}
	for {
		m := dynamicpb.NewMessage(c.method.Output())
		if err := stream.RecvMsg(m); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(m) // includes unknown fields
		c.messages = append(c.messages, protojson.Format(m))
		c.received.Write(raw)
		if err != nil || c.done(m) {
			return err
		}
	}
}

func sendConnect(option connect.ClientOption) func(context.Context, *world, *call) error {
	return func(ctx context.Context, w *world, c *call) error {
		conn := connectconn.Conn{Client: w.client(c), URL: w.HTTP(), Options: []connect.ClientOption{option}}
		if !c.method.IsStreamingServer() {
			return conn.Invoke(ctx, c.path(), c.request, dynamicpb.NewMessage(c.method.Output()))
		}
		stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, c.path())
		if err != nil {
			return err
		}
		return c.exchange(stream)
	}
}

// client returns an HTTP client that sends the token of c, and records the responses in c.
func (w *world) client(c *call) *http.Client {
	return &http.Client{Transport: recorder{w.transport, c}}
}

type recorder struct {
	transport http.RoundTripper
	call      *call
}

func (r recorder) RoundTrip(request *http.Request) (*http.Response, error) {
	request = request.Clone(request.Context())
	for _, name := range []string{"Accept-Encoding", "Connect-Accept-Encoding", "Grpc-Accept-Encoding"} {
		request.Header.Del(name) // compression would hide the markers
	}
	if r.call.token != "" {
		request.Header.Set("Authorization", "Bearer "+r.call.token)
	}
	response, err := r.transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	fmt.Fprintln(&r.call.received, response.Header)
	if response.StatusCode != http.StatusSwitchingProtocols {
		response.Body = recordedBody{response.Body, response, r.call}
	}
	return response, nil
}

type recordedBody struct {
	io.ReadCloser
	response *http.Response
	call     *call
}

func (b recordedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.call.received.Write(p[:n])
	if errors.Is(err, io.EOF) {
		fmt.Fprintln(&b.call.received, b.response.Trailer)
	}
	return n, err
}

// do sends an HTTP request with a JSON body, and passes the body of a successful response to read.
func (c *call) do(ctx context.Context, w *world, verb, target string, body []byte, read func(io.Reader) error) error {
	request, err := http.NewRequestWithContext(ctx, verb, w.HTTP()+target, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	response, err := w.client(c).Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return statusIn(response.Body)
	}
	return read(response.Body)
}

// statusIn returns the error in a google.rpc.Status in JSON.
func statusIn(r io.Reader) error {
	text, err := io.ReadAll(r)
	st := &spb.Status{}
	if err != nil || protojson.Unmarshal(text, st) != nil || st.GetCode() == 0 {
		return status.Errorf(codes.Unknown, "not a status: %s (%v)", text, err)
	}
	return status.ErrorProto(st)
}

// sendHTTP uses the method's route. A stream has one JSON object per line.
func sendHTTP(ctx context.Context, w *world, c *call) error {
	rule := httprule.All(c.method)[0]
	target, body, err := rule.Request(c.request)
	if err != nil {
		return err
	}
	return c.do(ctx, w, rule.Verb, target, body, func(r io.Reader) error {
		if !c.method.IsStreamingServer() {
			_, err := io.ReadAll(r)
			return err
		}
		for lines := json.NewDecoder(r); ; {
			var line struct{ Result, Error json.RawMessage }
			switch err := lines.Decode(&line); {
			case errors.Is(err, io.EOF):
				return nil
			case err != nil:
				return err
			case line.Error != nil:
				return statusIn(bytes.NewReader(line.Error))
			case c.enough != nil && c.enough(string(line.Result)):
				return nil
			}
		}
	})
}

// sendShared sends the call on a stream that the owner has opened, in one frame with a call of the owner before it. The
// edge must not confuse their credentials.
func sendShared(ctx context.Context, w *world, c *call) error {
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+w.owner.token))
	defer cancel()
	stream, err := edgev1.NewCallServiceClient(w.Conn()).Stream(ctx)
	if err != nil {
		return err
	}
	decoy := &edgev1.Envelope{
		RequestId: "decoy", Method: edgev1.ReadService_Read_FullMethodName,
		Headers: map[string]string{"authorization": "Bearer " + w.owner.token},
	}
	e := &edgev1.Envelope{RequestId: "1", Method: c.path()}
	if c.token != "" {
		e.Headers = map[string]string{"authorization": "Bearer " + c.token}
	}
	e.Body, err = proto.Marshal(c.request)
	if err != nil {
		return err
	}
	_ = stream.Send(&edgev1.ClientFrame{Requests: []*edgev1.Envelope{decoy, e}}) // Recv returns the cause of a failure
	for {
		f, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, r := range f.GetResponses() {
			if r.GetRequestId() == e.GetRequestId() {
				raw, err := proto.Marshal(r)
				c.received.Write(raw)
				return cmp.Or(err, status.ErrorProto(r.GetError()))
			}
		}
	}
}

func sendSocket(ctx context.Context, w *world, c *call) error {
	ws, rejection, err := websocket.Dial(ctx, w.HTTP()+edge.SocketPath, &websocket.DialOptions{ //nolint:bodyclose // Dial closes the body
		HTTPClient: w.client(c), Subprotocols: []string{frame.SubprotocolProto},
	})
	if err != nil && rejection != nil && rejection.Body != nil {
		return statusIn(rejection.Body)
	} else if err != nil {
		return err
	}
	defer ws.CloseNow()
	ws.SetReadLimit(-1)
	e := &edgev1.Envelope{RequestId: "1", Method: c.path()}
	e.Body, err = proto.Marshal(c.request)
	if err != nil {
		return err
	}
	raw, err := frame.Proto.Marshal(&edgev1.ClientFrame{Requests: []*edgev1.Envelope{e}})
	if err != nil {
		return err
	}
	if err := ws.Write(ctx, websocket.MessageBinary, raw); err != nil {
		return err
	}
	for {
		if _, raw, err = ws.Read(ctx); err != nil {
			return err
		}
		c.received.Write(raw)
		f, err := frame.Proto.Server(raw)
		if err != nil {
			return err
		}
		for _, part := range f.GetParts() {
			m := dynamicpb.NewMessage(c.method.Output())
			if err := proto.Unmarshal(part.GetBody(), m); err != nil || c.done(m) {
				return err
			}
		}
		if responses := f.GetResponses(); len(responses) > 0 {
			return status.ErrorProto(responses[0].GetError())
		}
	}
}

package gateway_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// ask is a protocol-independent request.
type ask struct {
	method  string
	player  string        // player ID for ReadPlayer
	body    []byte        // overrides the body, in protobuf
	bodyFor string        // overrides the body on JSON protocols
	key     string        // idempotency key
	timeout time.Duration // 0: none
	auth    string
	request string // x-request-id
	update  bool   // call UpdatePlayer instead of ReadPlayer
	// These fields hold the headers If-Match, If-None-Match, Prefer and traceparent, in that order.
	match, none, prefer, trace string
}

// headers returns the request's headers, keyed by lowercase name.
func (a ask) headers() map[string]string {
	out := map[string]string{}
	for name, v := range map[string]string{
		"x-request-id": a.request, "if-match": a.match, "if-none-match": a.none, "prefer": a.prefer, "traceparent": a.trace,
	} {
		if v != "" {
			out[name] = v
		}
	}
	return out
}

func (a ask) message() proto.Message {
	if a.update {
		return &rpgv1.UpdatePlayerRequest{Player: &rpgv1.Player{Id: a.player, Username: "new"}}
	}
	return &rpgv1.ReadPlayerRequest{Id: a.player}
}

// told is a protocol-independent response.
type told struct {
	status *status.Status // nil: success
	player *rpgv1.PlayerView
	txnID  string
	// etag, applied, location and trace are response headers.
	etag, applied, location, trace string
	// pending is set if the transaction continues asynchronously.
	pending bool
}

// take copies the response headers.
func (a *told) take(header func(name string) string) {
	a.txnID, a.etag, a.applied = header("rkcy-txn-id"), header("etag"), header("preference-applied")
	a.location, a.trace = header("location"), header("traceparent")
}

func (a told) code() codes.Code { return a.status.Code() }

func (a told) info() *errdetails.ErrorInfo {
	for _, d := range a.status.Details() {
		if i, ok := d.(*errdetails.ErrorInfo); ok {
			return i
		}
	}
	return nil
}

func (a told) retry() bool {
	for _, d := range a.status.Details() {
		if _, ok := d.(*errdetails.RetryInfo); ok {
			return true
		}
	}
	return false
}

// way is one protocol for calling an edge. A call returns an error only if the connection fails.
type way struct {
	name string
	json bool
	ask  func(ctx context.Context, s *running, a ask) (told, error)
}

func ways() []way {
	all := []way{
		{"gRPC", false, askGRPC},
		{"HTTP", true, askHTTP},
		{"WebSocket JSON", true, askSocket(frame.JSON)},
		{"WebSocket protobuf", false, askSocket(frame.Proto)},
		{"gRPC stream", false, askStream},
	}
	for _, d := range dialects() {
		all = append(all, way{d.name, d.codec == frame.JSON, d.ask})
	}
	return all
}

func (a ask) proto() []byte {
	if a.body != nil {
		return a.body
	}
	raw, err := proto.Marshal(a.message())
	if err != nil {
		panic(err)
	}
	return raw
}

func (a ask) envelope(codec frame.Codec) *edgev1.Envelope {
	e := &edgev1.Envelope{Method: a.method, RequestId: "the-id", IdempotencyKey: a.key, Body: a.proto()}
	if codec == frame.JSON {
		e.Body = []byte(a.bodyFor)
		if a.bodyFor == "" {
			raw, err := protojson.Marshal(a.message())
			if err != nil {
				panic(err)
			}
			e.Body = raw
		}
	}
	if a.timeout != 0 {
		e.Timeout = durationpb.New(a.timeout)
	}
	e.Headers = a.headers()
	return e
}

func playerOf(codec frame.Codec, raw []byte) (*rpgv1.PlayerView, error) {
	p := &rpgv1.PlayerView{}
	if codec == frame.JSON {
		return p, protojson.Unmarshal(raw, p)
	}
	return p, proto.Unmarshal(raw, p)
}

func toldOf(codec frame.Codec, a *edgev1.Response) (told, error) {
	if a.GetRequestId() != "the-id" {
		return told{}, fmt.Errorf("request id %q", a.GetRequestId())
	}
	out := told{pending: a.GetPending() != nil}
	out.take(func(name string) string { return a.GetHeaders()[name] })
	if p := a.GetPending(); p != nil {
		if p.GetTxnId() != out.txnID || p.GetLocation() != out.location {
			return told{}, fmt.Errorf("%v", a)
		}
		return out, nil
	}
	if a.GetError() != nil {
		out.status = status.FromProto(a.GetError())
		return out, nil
	}
	var err error
	out.player, err = playerOf(codec, a.GetBody())
	return out, err
}

func outgoing(ctx context.Context, a ask) context.Context {
	all := a.headers()
	all[edge.IdempotencyKey], all["authorization"] = a.key, a.auth
	for k, v := range all {
		if v != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, k, v)
		}
	}
	return ctx
}

func askGRPC(ctx context.Context, s *running, a ask) (told, error) {
	if a.timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.timeout)
		defer cancel()
	}
	raw, header := a.proto(), metadata.MD{}
	var back []byte
	err := s.conn().Invoke(outgoing(ctx, a), a.method, &raw, &back, grpc.ForceCodec(bytesCodec{}), grpc.Header(&header))
	out := told{}
	out.take(func(name string) string { return strings.Join(header.Get(name), "; ") })
	if err != nil {
		out.status = status.Convert(err)
		return out, nil
	}
	out.pending = out.location != ""
	if out.pending && len(back) > 0 {
		return out, fmt.Errorf("a pending response has a body of %d bytes", len(back))
	}
	out.player, err = playerOf(frame.Proto, back)
	return out, err
}

// bytesCodec sends and receives raw bytes.
type bytesCodec struct{ rawCodec }

func (bytesCodec) Unmarshal(data []byte, v any) error {
	*v.(*[]byte) = bytes.Clone(data)
	return nil
}

func (r *running) send(ctx context.Context, method, path, body string, a ask, headers ...string) (*http.Response, []byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+r.HTTPAddr()+path, strings.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	headers = append(headers, "Authorization", a.auth)
	for i := 0; i+1 < len(headers); i += 2 {
		if headers[i+1] != "" {
			req.Header.Set(headers[i], headers[i+1])
		}
	}
	res, err := r.web.Do(req)
	if err != nil {
		return nil, nil, err
	}
	text, err := io.ReadAll(res.Body)
	return res, text, errors.Join(err, res.Body.Close())
}

func statusIn(text []byte) (*status.Status, error) {
	st := &spb.Status{}
	if err := protojson.Unmarshal(text, st); err != nil {
		return nil, fmt.Errorf("no status: %w: %s", err, text)
	}
	return status.FromProto(st), nil
}

func askHTTP(ctx context.Context, s *running, a ask) (told, error) {
	method, path, body := http.MethodGet, "/v1/players/"+a.player, ""
	switch {
	case a.bodyFor != "":
		method, path, body = http.MethodPost, "/v1/players", a.bodyFor
	case a.update:
		method, body = http.MethodPatch, `{"username":"new"}`
	case strings.HasPrefix(a.method, "/lab."):
		method, path = http.MethodPost, "/v1/lab/"+a.method[strings.LastIndex(a.method, "/")+1:]
	case a.method != rpgv1.RpgService_ReadPlayer_FullMethodName && !a.update:
		path = "/v1/" + a.method // a path that does not exist
	}
	timeout := ""
	if a.timeout != 0 {
		timeout = strconv.FormatInt(a.timeout.Milliseconds(), 10) + "m"
	}
	headers := []string{"Idempotency-Key", a.key, "Grpc-Timeout", timeout}
	for name, v := range a.headers() {
		headers = append(headers, name, v)
	}
	res, text, err := s.send(ctx, method, path, body, a, headers...)
	if err != nil {
		return told{}, err
	}
	out := told{}
	out.take(func(name string) string { return strings.Join(res.Header.Values(name), "; ") })
	switch res.StatusCode {
	case http.StatusOK:
	case http.StatusAccepted:
		p := &edgev1.Pending{}
		if err := protojson.Unmarshal(text, p); err != nil || p.GetTxnId() != out.txnID ||
			p.GetLocation() != out.location || p.GetTxnId() == "" {
			return out, fmt.Errorf("%w: %s", err, text)
		}
		out.pending = true
		return out, nil
	case http.StatusNotModified:
		if len(text) > 0 {
			return out, fmt.Errorf("not modified, and a body: %s", text)
		}
		info := &errdetails.ErrorInfo{Reason: errreason.NotModified, Domain: errreason.Domain}
		out.status, err = status.New(codes.FailedPrecondition, "not modified").WithDetails(info)
		return out, err
	default:
		out.status, err = statusIn(text)
		return out, err
	}
	out.player, err = playerOf(frame.JSON, text)
	return out, err
}

// askStream opens a call stream for one request. Both have the request's credentials.
func askStream(ctx context.Context, s *running, a ask) (told, error) {
	e := a.envelope(frame.Proto)
	if a.auth != "" {
		ctx, e.Headers["authorization"] = metadata.AppendToOutgoingContext(ctx, "authorization", a.auth), a.auth
	}
	response, err := exchange(ctx, s.conn(), e)
	if err != nil {
		return told{status: status.Convert(err)}, nil
	}
	return toldOf(frame.Proto, response)
}

// askSocket opens a connection for one request, and sends Cancel when ctx ends.
func askSocket(codec frame.Codec) func(context.Context, *running, ask) (told, error) {
	return func(ctx context.Context, s *running, a ask) (told, error) {
		ws, _, err := s.open(codec, "Authorization", a.auth) //nolint:bodyclose // websocket.Dial closes the response body
		if err != nil {
			return told{}, err
		}
		defer func() { _ = ws.CloseNow() }()
		ws.send(request(a.envelope(codec)))
		done := make(chan struct{})
		defer close(done)
		go func() {
			select {
			case <-ctx.Done():
				data, err := codec.Marshal(cancelFrame("the-id"))
				if err == nil {
					_ = ws.Write(context.Background(), ws.kind(), data)
				}
			case <-done:
			}
		}()
		back, err := ws.try()
		if err != nil {
			return told{}, err
		}
		return toldOf(codec, back.response)
	}
}

// conn returns a gRPC connection that is closed when the test ends.
func (r *running) conn() *grpc.ClientConn {
	r.once.Do(func() { r.shared = r.dial() })
	return r.shared
}

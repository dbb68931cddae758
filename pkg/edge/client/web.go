package client

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	batchPath     = "/v1/batch"
	protobufType  = "application/x-protobuf"
	timeoutHeader = "Grpc-Timeout"
)

// web is the plain HTTP transport. It posts each request as a protobuf batch of one item, so
// methods need no HTTP binding. A stream is a GET that returns newline-delimited JSON.
type web struct {
	cfg    Config
	base   string
	client *http.Client
}

func newWeb(cfg Config, addr string) *web {
	dialer := &net.Dialer{Timeout: dialTimeout, KeepAliveConfig: net.KeepAliveConfig{
		Enable: true, Idle: cfg.KeepAlive, Interval: max(cfg.KeepAlive/3, time.Second), Count: 3,
	}}
	t := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DialContext: dialer.DialContext, TLSClientConfig: cfg.TLS,
		TLSHandshakeTimeout: dialTimeout, MaxIdleConnsPerHost: 64, IdleConnTimeout: time.Minute, ForceAttemptHTTP2: true,
	}
	scheme := "http"
	if cfg.TLS != nil {
		scheme = "https"
	}
	return &web{cfg: cfg, base: scheme + "://" + addr, client: &http.Client{Transport: t}}
}

func (w *web) close() { w.client.CloseIdleConnections() }

// do sends an HTTP request. It converts any response other than 200 to an error.
func (w *web) do(ctx context.Context, method, path string, body []byte, md metadata.MD) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, w.base+path, bytes.NewReader(body))
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "%v", err)
	}
	for name, values := range metadata.Join(md, credentialsOf(w.cfg)) {
		r.Header[http.CanonicalHeaderKey(name)] = values
	}
	if left := timeLeft(ctx); left != nil {
		r.Header.Set(timeoutHeader, strconv.FormatInt(max(left.AsDuration().Milliseconds(), 1), 10)+"m")
	}
	if body != nil {
		r.Header.Set("Content-Type", protobufType)
	}
	res, err := w.client.Do(r)
	if err != nil {
		return nil, lost(ctx, err)
	}
	if res.StatusCode == http.StatusOK {
		return res, nil
	}
	defer func() { _ = res.Body.Close() }()
	text, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	if err != nil {
		return nil, lost(ctx, err)
	}
	st := &spb.Status{}
	if protojson.Unmarshal(text, st) != nil || st.GetCode() == 0 { // probably from a proxy
		code := codes.Internal
		if res.StatusCode == http.StatusBadGateway || res.StatusCode == http.StatusServiceUnavailable || res.StatusCode == http.StatusGatewayTimeout {
			code = codes.Unavailable
		}
		return nil, status.Errorf(code, "received %s from a server that is not an edge", res.Status)
	}
	return nil, status.FromProto(st).Err()
}

// lost converts a connection error to a gRPC status.
func lost(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return contextError(ctx)
	}
	return status.Errorf(codes.Unavailable, "%v", err)
}

func (w *web) invoke(ctx context.Context, method string, in, out proto.Message, md metadata.MD) (metadata.MD, error) {
	if batch, ok := in.(*edgev1.BatchRequest); ok {
		return nil, w.batch(ctx, batch, out, md)
	}
	e, err := envelope(ctx, method, in, md)
	if err != nil {
		return nil, err
	}
	one := &edgev1.BatchResponse{}
	if err := w.batch(ctx, &edgev1.BatchRequest{Mode: edgev1.BatchRequest_ORDERED, Items: []*edgev1.Envelope{e}}, one, nil); err != nil {
		return nil, err
	}
	if len(one.GetResults()) != 1 {
		return nil, status.Errorf(codes.Internal, "received %d results for one request", len(one.GetResults()))
	}
	return decodeResponse(one.GetResults()[0], out)
}

func (w *web) batch(ctx context.Context, in *edgev1.BatchRequest, out proto.Message, md metadata.MD) error {
	in, err := container(ctx, in, md)
	if err != nil {
		return err
	}
	body, err := proto.Marshal(in)
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "%v", err)
	}
	res, err := w.do(ctx, http.MethodPost, batchPath, body, nil)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		return lost(ctx, err)
	}
	return proto.Unmarshal(raw, out)
}

func (w *web) stream(ctx context.Context, method string, in proto.Message, take func([]byte) error) error {
	path, err := pathOf(method, in)
	if err != nil {
		return err
	}
	output, err := outputOf(method)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	res, err := w.do(ctx, http.MethodGet, path, nil, nil)
	if err != nil {
		return err
	}
	defer func() { _ = res.Body.Close() }()
	lines := bufio.NewReader(res.Body)
	for {
		text, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) && len(text) == 0 {
			return nil
		}
		if err != nil {
			return lost(ctx, err)
		}
		var line struct{ Result, Error json.RawMessage }
		if err := json.Unmarshal(text, &line); err != nil {
			return status.Errorf(codes.Internal, "invalid line in stream: %v", err)
		}
		if line.Error != nil {
			st := &spb.Status{}
			if err := protojson.Unmarshal(line.Error, st); err != nil {
				return status.Errorf(codes.Internal, "invalid final status in stream: %v", err)
			}
			return status.FromProto(st).Err()
		}
		m := output.New().Interface()
		if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(line.Result, m); err != nil {
			return status.Errorf(codes.Internal, "invalid message in stream: %v", err)
		}
		raw, err := proto.Marshal(m)
		if err == nil {
			err = take(raw)
		}
		if err != nil {
			return err
		}
	}
}

// pathOf returns the path and query for the GET request of a stream.
func pathOf(method string, in proto.Message) (string, error) {
	rule, err := httprule.Of(method)
	if err != nil || rule.Verb != http.MethodGet {
		return "", status.Errorf(codes.Unimplemented, "%s is not served over HTTP", method)
	}
	path, _, err := rule.Request(in)
	if err != nil {
		return "", status.Error(codes.InvalidArgument, err.Error())
	}
	return path, nil
}

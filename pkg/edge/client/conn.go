package client

import (
	"context"
	"errors"
	"io"
	"math"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// scheme is the prefix of a connection's target. Without it, gRPC could mistake a host name for a scheme.
const scheme = "dns:///"

// window is the flow control window of each stream, in bytes.
const window = 1 << 20

// connectTimeout limits a handshake. The kernel of a frozen edge still accepts connections, so the limit is that of
// any silence.
func (c Config) connectTimeout() time.Duration { return max(c.MaxSilence, time.Second) }

// dial returns a connection to one edge, which connects on first use.
func (c *Client) dial(addr string) (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if c.cfg.TLS != nil {
		security = grpccredentials.NewTLS(c.cfg.TLS)
	}
	reconnect := backoff.DefaultConfig
	// A connection refuses calls until its next attempt. In a rolling restart, the client needs an edge soon after that has
	// come back, so the delay must stay short however long the edge was down.
	reconnect.MaxDelay = min(c.cfg.MaxBackoff, time.Second)
	reconnect.BaseDelay = min(c.cfg.Backoff, reconnect.MaxDelay)
	return grpc.NewClient(scheme+addr,
		grpc.WithTransportCredentials(security),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: c.cfg.connectTimeout()}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 2 * c.cfg.MaxSilence, Timeout: c.cfg.MaxSilence}),
		// With a dynamic window, gRPC would measure the connection with a ping for nearly every frame.
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(4*window),
		grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.ForceCodecV2(frame.NewMessageCodec())),
		grpc.WithStreamInterceptor(c.openStream))
}

// openStream is the interceptor that adds the client's credentials to a stream, and interprets its failures.
func (c *Client) openStream(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if method == edgev1.CallService_Stream_FullMethodName { // its calls have credentials and failures of their own
		return open(ctx, desc, conn, method, opts...)
	}
	credentials, err := c.cfg.credentials()
	if err != nil {
		return nil, err
	}
	opened, err := open(credentials.addTo(ctx), desc, conn, method, opts...)
	if err != nil {
		return nil, c.failed(ctx, conn, err, false).Err()
	}
	return stream{opened, func(err error) error { return c.failed(ctx, conn, err, true).Err() }}, nil
}

// stream passes the error that ends a stream through the function failed.
type stream struct {
	grpc.ClientStream
	failed func(error) error
}

// RecvMsg implements grpc.ClientStream.
func (s stream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err == nil || errors.Is(err, io.EOF) {
		return err
	}
	return s.failed(err)
}

// credentials holds the values of the headers that identify the client. Each may be empty.
type credentials struct{ apiKey, authorization string }

// credentials returns the API key and a fresh token.
func (c Config) credentials() (credentials, error) {
	if c.Token == nil {
		return credentials{apiKey: c.APIKey}, nil
	}
	token, err := c.Token()
	if err != nil {
		return credentials{}, tokenError{err}
	}
	return credentials{c.APIKey, "Bearer " + token}, nil
}

// addTo adds the credentials to the outgoing metadata of ctx.
func (c credentials) addTo(ctx context.Context) context.Context {
	if c.apiKey != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, apiKeyKey, c.apiKey)
	}
	if c.authorization != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, authorizationKey, c.authorization)
	}
	return ctx
}

// ErrSignedOut is the error with which Config.Token reports that it will have no more tokens.
var ErrSignedOut = errors.New("the user is signed out")

// tokenError wraps an error of Config.Token. It hides the status of that error, so that the client does not mistake a
// token service's status for the edge's.
type tokenError struct{ cause error }

func (e tokenError) Error() string { return "cannot get a token: " + e.cause.Error() }
func (e tokenError) Unwrap() error { return e.cause }

// GRPCStatus lets package status convert the error.
func (e tokenError) GRPCStatus() *status.Status {
	if errors.Is(e.cause, ErrSignedOut) {
		return status.New(codes.Unauthenticated, e.Error())
	}
	return status.New(codes.Unavailable, e.Error())
}

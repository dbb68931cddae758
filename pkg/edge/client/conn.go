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
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/codec/grpccodec"
)

// scheme is the prefix of a connection's target. Without it, gRPC could mistake a host name for a scheme.
const scheme = "dns:///"

// dial returns a connection to one edge, which connects on first use.
func (c *Client) dial(addr string) (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if c.cfg.TLS != nil {
		security = credentials.NewTLS(c.cfg.TLS)
	}
	reconnect := backoff.DefaultConfig
	reconnect.BaseDelay, reconnect.MaxDelay = c.cfg.Backoff, c.cfg.MaxBackoff
	return grpc.NewClient(scheme+addr,
		grpc.WithTransportCredentials(security),
		// The kernel of a frozen edge still accepts connections, so the handshake has the same time limit as a ping.
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: max(c.cfg.KeepAlive/2, time.Second)}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: c.cfg.KeepAlive, Timeout: c.cfg.KeepAlive / 2}),
		grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.ForceCodecV2(grpccodec.New())),
		grpc.WithStreamInterceptor(c.openStream))
}

// openStream is the interceptor that adds the client's credentials to a stream, and interprets its failures.
func (c *Client) openStream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	ctx, err := c.cfg.withCredentials(ctx)
	if err != nil {
		return nil, err
	}
	opened, err := open(ctx, desc, conn, method, opts...)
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

// withCredentials adds the API key and the token to the outgoing metadata of ctx.
func (c Config) withCredentials(ctx context.Context) (context.Context, error) {
	if c.APIKey != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, apiKeyKey, c.APIKey)
	}
	if c.Token == nil {
		return ctx, nil
	}
	token, err := c.Token()
	if err != nil {
		return nil, tokenError{err}
	}
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token), nil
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

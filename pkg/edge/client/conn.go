package client

import (
	"context"
	"errors"
	"math"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// dial returns a connection to one edge. It connects on first use, and adds the client's
// credentials to every call.
func (c Config) dial(addr string) (*grpc.ClientConn, error) {
	security := insecure.NewCredentials()
	if c.TLS != nil {
		security = credentials.NewTLS(c.TLS)
	}
	return grpc.NewClient("dns:///"+addr,
		grpc.WithTransportCredentials(security),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: c.KeepAlive, Timeout: c.KeepAlive}),
		grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		grpc.WithUnaryInterceptor(c.authenticateCall),
		grpc.WithStreamInterceptor(c.authenticateStream))
}

func (c Config) authenticateCall(ctx context.Context, method string, in, out any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	ctx, err := c.withCredentials(ctx)
	if err != nil {
		return err
	}
	return invoke(ctx, method, in, out, conn, opts...)
}

func (c Config) authenticateStream(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	ctx, err := c.withCredentials(ctx)
	if err != nil {
		return nil, err
	}
	return open(ctx, desc, conn, method, opts...)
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

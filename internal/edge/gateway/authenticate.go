package gateway

import (
	"context"
	"crypto/x509"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Authenticator identifies callers. *auth.Authenticator implements it. Its methods are called
// concurrently.
type Authenticator interface {
	// Authenticate returns the caller's principal, or a txn.Error if the caller cannot be
	// identified.
	Authenticate(ctx context.Context, c auth.Credentials) (auth.Principal, error)
	// Now returns the current time, against which Principal.Expires is compared.
	Now() time.Time
}

// apiKeyKey is the gRPC metadata key, and the HTTP header, that carries an API key.
const apiKeyKey = "x-api-key"

// bearerProtocol prefixes a bearer token that is passed as a WebSocket subprotocol. Browsers cannot
// set an Authorization header on a WebSocket handshake.
const bearerProtocol = "rkcy.bearer." //nolint:gosec // a prefix, not a credential

// statusUnauthorized is the IANA-registered close code for a WebSocket whose credentials are no
// longer valid.
const statusUnauthorized websocket.StatusCode = 3000

var errCredentialsExpired = errors.New("the credentials have expired")

// identity authenticates and authorizes callers. Without an Authenticator, it allows every request.
type identity struct {
	Authenticator
	methods     methodTable
	errorMapper errorMapper
}

// authenticate is the interceptor that identifies gRPC callers. It ends a stream when the caller's
// credentials expire.
func (i *identity) authenticate(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if i.Authenticator == nil {
		return next(srv, stream)
	}
	p, err := i.Authenticate(stream.Context(), rpcCredentials(stream.Context()))
	if err != nil {
		return err
	}
	entryOf(stream.Context()).setPrincipal(p)
	ctx := auth.WithPrincipal(stream.Context(), p)
	if info.IsServerStream || info.IsClientStream {
		var cancel context.CancelFunc
		ctx, cancel = i.untilExpiry(ctx)
		defer cancel()
	}
	setContext(stream, ctx)
	if err = next(srv, stream); err != nil && errors.Is(context.Cause(ctx), errCredentialsExpired) {
		return newStatus(codes.Unauthenticated, "", nil, "%s", errCredentialsExpired).Err()
	}
	return err
}

// authorize is the interceptor that rejects callers whose role is too low for the method.
func (i *identity) authorize(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if i.Authenticator == nil {
		return next(srv, stream)
	}
	p, ok := auth.PrincipalFrom(stream.Context())
	if !ok {
		return newStatus(codes.Unauthenticated, "", nil, "credentials are missing").Err()
	}
	if role := i.methods[info.FullMethod].role; p.Role < role {
		return newStatus(codes.PermissionDenied, errreason.Role, map[string]string{"required": role.String(), "role": p.Role.String()},
			"%s requires the role %s; %s has the role %s", info.FullMethod[1:], role, p.ID(), p.Role).Err()
	}
	return next(srv, stream)
}

// untilExpiry returns a context that is canceled when the caller's credentials expire.
func (i *identity) untilExpiry(ctx context.Context) (context.Context, context.CancelFunc) {
	p, ok := auth.PrincipalFrom(ctx)
	if !ok || p.Expires.IsZero() {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, p.Expires.Sub(i.Now()), errCredentialsExpired)
}

// expiryOf returns a channel that fires when the caller's credentials expire, or nil if they never
// do. stop releases the timer.
func (i *identity) expiryOf(ctx context.Context) (expired <-chan time.Time, stop func()) {
	p, ok := auth.PrincipalFrom(ctx)
	if !ok || p.Expires.IsZero() {
		return nil, func() {}
	}
	timer := time.NewTimer(p.Expires.Sub(i.Now()))
	return timer.C, func() { timer.Stop() }
}

// rpcCredentials extracts the credentials of a gRPC request.
func rpcCredentials(ctx context.Context) auth.Credentials {
	c := auth.Credentials{
		Authorization: metadata.ValueFromIncomingContext(ctx, "authorization"), APIKey: metadata.ValueFromIncomingContext(ctx, apiKeyKey),
	}
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			c.Certificate = leaf(info.State.VerifiedChains)
		}
	}
	return c
}

// httpCredentials extracts the credentials of an HTTP request, including a token in the
// subprotocols of a WebSocket handshake.
func httpCredentials(r *http.Request) auth.Credentials {
	c := auth.Credentials{Authorization: r.Header.Values("Authorization"), APIKey: r.Header.Values(apiKeyKey)}
	if r.TLS != nil {
		c.Certificate = leaf(r.TLS.VerifiedChains)
	}
	if r.URL.Path == SocketPath {
		for _, p := range headerTokens(r.Header, "Sec-WebSocket-Protocol") {
			if token, ok := strings.CutPrefix(p, bearerProtocol); ok {
				c.Authorization = append(c.Authorization, "Bearer "+token)
			}
		}
	}
	return c
}

func leaf(chains [][]*x509.Certificate) *x509.Certificate {
	if len(chains) == 0 || len(chains[0]) == 0 {
		return nil
	}
	return chains[0][0]
}

// authenticated returns r with the caller's principal in its context. Authorization happens later,
// when the method is called.
func (i *identity) authenticated(r *http.Request) (*http.Request, *status.Status) {
	if i.Authenticator == nil {
		return r, nil
	}
	p, err := i.Authenticate(r.Context(), httpCredentials(r))
	if err != nil {
		return nil, i.errorMapper.clientStatus(r.Context(), r.URL.Path, err)
	}
	return r.WithContext(auth.WithPrincipal(r.Context(), p)), nil
}

// credentialsValid returns a function that reports whether the credentials of r are still valid for the same
// principal and role. An API key can be revoked while a connection is open.
func (i *identity) credentialsValid(r *http.Request) func() bool {
	if i.Authenticator == nil {
		return func() bool { return true }
	}
	presented := httpCredentials(r)
	was, _ := auth.PrincipalFrom(r.Context())
	return func() bool { // this function outlives the request, so it cannot use the request's context
		is, err := i.Authenticate(context.Background(), presented)
		if txn.CodeOf(err) == errcode.Unavailable {
			return true // the authenticator is unavailable; keep the connection
		}
		return err == nil && is.ID() == was.ID() && is.Role == was.Role
	}
}

// authenticating rejects unauthenticated requests before their body is read.
func (i *identity) authenticating(next http.Handler) http.Handler {
	if i.Authenticator == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r, st := i.authenticated(r)
		if st != nil {
			fail(w, st)
			return
		}
		if p, ok := auth.PrincipalFrom(r.Context()); ok {
			entryOf(r.Context()).setPrincipal(p)
		}
		if r.Method == http.MethodGet { // a GET may be a long-lived stream, and is safe to interrupt when the credentials expire
			ctx, cancel := i.untilExpiry(r.Context())
			defer cancel()
			r = r.WithContext(ctx)
		}
		next.ServeHTTP(w, r)
	})
}

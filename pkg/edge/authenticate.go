package edge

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

// Authenticator tells who calls. *auth.Authenticator is one. Its methods are
// called concurrently.
type Authenticator interface {
	// Authenticate returns a txn.Error for who is nobody.
	Authenticate(ctx context.Context, c auth.Credentials) (auth.Principal, error)
	// Now is the time by which principals expire.
	Now() time.Time
}

// apiKeyKey is the metadata, and on HTTP the header, of an API key.
const apiKeyKey = "x-api-key"

// bearerProtocol is before a token among the subprotocols that a WebSocket
// offers: browsers can give no other credentials.
const bearerProtocol = "rkcy.bearer." //nolint:gosec // no credentials, but what is before them

// statusUnauthorized closes a WebSocket whose client has to show something new;
// the code is registered for that.
const statusUnauthorized websocket.StatusCode = 3000

var errCredentialsExpired = errors.New("the credentials have expired")

// identity finds out who calls, and what they may do. Without an Authenticator, everybody
// may do everything.
type identity struct {
	Authenticator
	methods methodTable
	faults  faults
}

// authenticate finds out who calls over gRPC.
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

// authorize lets only those call a method who may.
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
			"%s is for the role %s; %s has the role %s", info.FullMethod[1:], role, p.ID(), p.Role).Err()
	}
	return next(srv, stream)
}

// untilExpiry ends a stream when its caller has to show something new.
func (i *identity) untilExpiry(ctx context.Context) (context.Context, context.CancelFunc) {
	p, ok := auth.PrincipalFrom(ctx)
	if !ok || p.Expires.IsZero() {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, p.Expires.Sub(i.Now()), errCredentialsExpired)
}

// expiryOf returns a channel that says when the caller of a connection has to
// show something new; nil: never. stop lets go of it.
func (i *identity) expiryOf(ctx context.Context) (expired <-chan time.Time, stop func()) {
	p, ok := auth.PrincipalFrom(ctx)
	if !ok || p.Expires.IsZero() {
		return nil, func() {}
	}
	timer := time.NewTimer(p.Expires.Sub(i.Now()))
	return timer.C, func() { timer.Stop() }
}

// rpcCredentials are those of a gRPC request.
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

// httpCredentials are those of an HTTP request. For a WebSocket they may be
// among the subprotocols.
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

// authenticated returns the request with who makes it in its context. What they
// may do is seen when a method is called.
func (i *identity) authenticated(r *http.Request) (*http.Request, *status.Status) {
	if i.Authenticator == nil {
		return r, nil
	}
	p, err := i.Authenticate(r.Context(), httpCredentials(r))
	if err != nil {
		return nil, i.faults.refusal(r.Context(), r.URL.Path, err)
	}
	return r.WithContext(auth.WithPrincipal(r.Context(), p)), nil
}

// still returns what says whether a connection that was let in would be let in
// now; its key may have been taken away.
func (i *identity) still(r *http.Request) func() bool {
	if i.Authenticator == nil {
		return func() bool { return true }
	}
	shown := httpCredentials(r)
	was, _ := auth.PrincipalFrom(r.Context())
	return func() bool { // which outlives the request
		is, err := i.Authenticate(context.Background(), shown)
		if txn.CodeOf(err) == errcode.Unavailable {
			return true // nobody can be recognized at the moment
		}
		return err == nil && is.ID() == was.ID() && is.Role == was.Role
	}
}

// authenticating refuses requests of nobody before their body is read.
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
		if r.Method == http.MethodGet { // it may be a stream, and has no effects
			ctx, cancel := i.untilExpiry(r.Context())
			defer cancel()
			r = r.WithContext(ctx)
		}
		next.ServeHTTP(w, r)
	})
}

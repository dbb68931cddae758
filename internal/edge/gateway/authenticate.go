package gateway

import (
	"context"
	"crypto/x509"
	"errors"
	"math"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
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

// These gRPC metadata keys, which are also HTTP headers, carry credentials.
const (
	authorizationKey = "authorization"
	apiKeyKey        = "x-api-key"
)

// bearerProtocol prefixes a bearer token that is passed as a WebSocket subprotocol. Browsers cannot
// set an Authorization header on a WebSocket handshake.
const bearerProtocol = "rkcy.bearer." //nolint:gosec // a prefix, not a credential

// statusUnauthorized is the IANA-registered close code for a WebSocket whose credentials are no
// longer valid.
const statusUnauthorized websocket.StatusCode = 3000

var (
	errCredentialsExpired = errors.New("the credentials have expired")
	errCredentialsChanged = errors.New("the credentials are no longer valid")
)

// identity authenticates and authorizes callers. Without an Authenticator, it allows every request.
type identity struct {
	Authenticator
	errorMapper errorMapper
	// recheck is the interval at which the credentials of a stream or WebSocket are verified again.
	recheck time.Duration
	// admitsAnonymous is true if a caller without credentials is an anonymous user instead of being rejected.
	admitsAnonymous bool
}

type credentialsKey struct{}

// client is the one who makes a call. It is immutable, so calls can share it.
type client struct {
	principal auth.Principal
	// identified is false if the edge does not authenticate its callers.
	identified bool
	caller     txn.Caller
	account    admission.Caller
	// untrusted is true if the client's requests count toward its memory: it is an end user, or needs no credentials.
	untrusted bool
	// name is the principal's ID or, if there is none, the IP address. An anonymous user's has both. The history
	// records it.
	name string
	// presented has the credentials, unless they were checked for an enclosing request or connection.
	presented *auth.Credentials
	// credential is the call's own header that identified the client, if any.
	credential Field
}

// clientOf returns the client of the request with the context ctx, which has come from the given address.
func clientOf(ctx context.Context, from string) *client {
	p, ok := auth.PrincipalFrom(ctx)
	return newClient(p, ok, access.CallerFrom(ctx), from)
}

func newClient(p auth.Principal, identified bool, caller txn.Caller, from string) *client {
	c := &client{
		principal: p, identified: identified, caller: caller,
		account: admission.CallerOf(p, from), untrusted: caller.EndUser, name: p.ID(),
	}
	switch {
	case p.Kind == auth.KindAnonymous: // processors charge the budget of this name
		c.name = c.account.String()
	case c.name == "":
		c.name, _, _ = net.SplitHostPort(from) // empty if the address is unknown
	}
	return c
}

// unauthenticatedClient returns the client of the calls that need no credentials, such as reflection.
func unauthenticatedClient(from string) *client {
	return &client{account: admission.CallerOf(auth.Principal{Kind: auth.KindAnonymous}, from), untrusted: true}
}

// attach returns a context with the client's credentials and principal, unless ctx already has them.
func (c *client) attach(ctx context.Context) context.Context {
	if c.presented == nil {
		return ctx
	}
	return auth.WithPrincipal(context.WithValue(ctx, credentialsKey{}, *c.presented), c.principal)
}

// identify returns the client that has presented the given credentials from the given address.
func (i *identity) identify(ctx context.Context, presented auth.Credentials, from string) (*client, error) {
	p, err := i.Authenticate(ctx, presented)
	// Wrong credentials never make an anonymous user, or a user whose token has expired would silently see less.
	anonymous := len(presented.Authorization)+len(presented.APIKey) == 0
	switch {
	case i.admitsAnonymous && anonymous && txn.CodeOf(err) == errcode.Unauthenticated:
		p = auth.Principal{Kind: auth.KindAnonymous}
	case err != nil:
		return nil, err
	case p.EndUser() && p.Name == "": // such callers would share their idempotency keys and limits
		return nil, txn.Errorf(errcode.Unauthenticated, "the credentials do not name a user")
	}
	c := newClient(p, true, p.Caller(), from)
	c.presented = &presented
	return c, nil
}

// credential returns how many of the call's own headers are credentials, and the last of them.
func (r *RequestCtx) credential() (last Field, n int) {
	for _, f := range r.Header {
		if frame.IsCredential(f.Name) {
			last, n = f, n+1
		}
	}
	return last, n
}

// identifyCall returns the client of a call. Its own credentials take precedence over those of its connection.
func (i *identity) identifyCall(ctx context.Context, r *RequestCtx) (*client, error) {
	credential, n := r.credential()
	if r.conn.client != nil && (n == 0 || i.Authenticator == nil) {
		return r.conn.client, nil
	}
	header := r.conn.header
	if n > 0 {
		header = toMetadata(r.Header)
	}
	c, err := i.identify(ctx, auth.Credentials{
		Authorization: header[authorizationKey], APIKey: header[apiKeyKey], Certificate: r.conn.certificate,
	}, r.conn.from)
	if err != nil {
		return nil, err
	}
	// A proxy cannot add credentials to a frame. After this error, the client makes a plain call, to which it can.
	if inFrame := r.conn.done != nil; inFrame && access.IsAnonymous(c.caller) {
		return nil, txn.Errorf(errcode.Unauthenticated, "credentials are missing; an anonymous user must use plain calls")
	}
	c.credential = credential
	return c, nil
}

// recognize is like identifyCall, but returns nil instead of waiting or failing. previous is the client of an earlier
// call in the same frame, or nil.
func (i *identity) recognize(r *RequestCtx, previous *client) *client {
	switch credential, n := r.credential(); {
	case r.conn.client != nil && (n == 0 || i.Authenticator == nil):
		return r.conn.client
	case previous != nil && n <= 1 && credential == previous.credential:
		return previous
	}
	switch i.Authenticator.(type) {
	case *auth.Authenticator, *devtoken.Issuer: // they wait only for an issuer's keys, and only until the context ends
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		c, _ := i.identifyCall(ctx, r)
		return c
	}
	return nil
}

// authorize rejects an end user unless the method is open to end users, and a member of staff whose role is too low
// for the method.
func (i *identity) authorize(m *method, c *client) *status.Status {
	if i.Authenticator == nil {
		return nil
	}
	switch p := &c.principal; {
	case !c.identified:
		return newStatus(codes.Unauthenticated, "", nil, "credentials are missing")
	case !p.Expires.IsZero() && i.Now().After(p.Expires): // a WebSocket has outlived its token
		return newStatus(codes.Unauthenticated, "", nil, "%s", errCredentialsExpired)
	case p.Kind == auth.KindAnonymous && !m.anonymous:
		return newStatus(codes.Unauthenticated, "", nil,
			"credentials are missing; sign in to call %s, which is not open to anonymous users", m.name[1:])
	case p.EndUser() && !m.endUsers:
		option := "the method option end_users"
		if m.route {
			option = "Route.EndUsers"
		}
		return newStatus(codes.PermissionDenied, errreason.Role, map[string]string{"required": m.role.String(), "role": p.Role.String()},
			"%s is not open to end users, and %s has no staff role; it requires the role %s, or %s", m.name[1:], p.ID(), m.role, option)
	case !p.EndUser() && p.Role < m.role:
		return newStatus(codes.PermissionDenied, errreason.Role, map[string]string{"required": m.role.String(), "role": p.Role.String()},
			"%s requires the role %s; %s has the role %s", m.name[1:], m.role, p.ID(), p.Role)
	}
	return nil
}

// whileValid returns a context that is canceled when the caller's credentials expire, are revoked, or come to
// identify another principal, role or tenant. credentialsError then returns the cause.
func (i *identity) whileValid(ctx context.Context) (_ context.Context, stop func()) {
	presented, ok := ctx.Value(credentialsKey{}).(auth.Credentials)
	was, _ := auth.PrincipalFrom(ctx)
	if !ok || was.Name == "" {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	left := time.Duration(math.MaxInt64)
	if !was.Expires.IsZero() {
		left = was.Expires.Sub(i.Now())
	}
	expiry := time.AfterFunc(left, func() { cancel(errCredentialsExpired) })
	var recheck *time.Timer
	recheck = time.AfterFunc(math.MaxInt64, func() {
		is, err := i.Authenticate(ctx, presented)
		switch {
		case ctx.Err() != nil:
		case txn.CodeOf(err) == errcode.Unavailable, // the authenticator cannot tell
			err == nil && is.ID() == was.ID() && is.Role == was.Role && is.Tenant == was.Tenant:
			recheck.Reset(i.recheck)
		default:
			cancel(errCredentialsChanged)
		}
	})
	recheck.Reset(i.recheck) // the function uses the variable, so the timer must not start earlier
	return ctx, func() {
		cancel(nil)
		expiry.Stop()
		recheck.Stop()
	}
}

// credentialsError returns the reason why whileValid has canceled ctx, or nil if it has not.
func credentialsError(ctx context.Context) error {
	if err := context.Cause(ctx); errors.Is(err, errCredentialsExpired) || errors.Is(err, errCredentialsChanged) {
		return err
	}
	return nil
}

// endWithCredentials is the interceptor that ends a stream when its caller's credentials are no longer valid.
func (i *identity) endWithCredentials(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if i.Authenticator == nil {
		return next(srv, stream)
	}
	ctx, stop := i.whileValid(stream.Context())
	defer stop()
	err := next(srv, &authenticatedStream{stream, ctx})
	if cause := credentialsError(ctx); cause != nil {
		return newStatus(codes.Unauthenticated, "", nil, "%s", cause).Err()
	}
	return err
}

// authenticatedStream carries messages only while its caller's credentials are valid, even if the method ignores
// its context.
type authenticatedStream struct {
	grpc.ServerStream
	ctx context.Context //nolint:containedctx // the stream's Context method returns this field
}

// Context implements grpc.ServerStream.
func (s *authenticatedStream) Context() context.Context { return s.ctx }

// SendMsg implements grpc.ServerStream.
func (s *authenticatedStream) SendMsg(m any) error {
	if err := credentialsError(s.ctx); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}

// RecvMsg implements grpc.ServerStream.
func (s *authenticatedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return credentialsError(s.ctx)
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
	c, err := i.identify(r.Context(), httpCredentials(r), r.RemoteAddr)
	if err != nil {
		return nil, i.errorMapper.clientStatus(r.Context(), r.URL.Path, err)
	}
	entryOf(r.Context()).setPrincipal(c.principal)
	return r.WithContext(c.attach(r.Context())), nil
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
		next.ServeHTTP(w, r)
	})
}

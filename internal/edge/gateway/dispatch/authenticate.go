package dispatch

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
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/service"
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
	AuthorizationKey = "authorization"
	APIKeyKey        = "x-api-key"
)

// BearerProtocol prefixes a bearer token that is passed as a WebSocket subprotocol. Browsers cannot
// set an Authorization header on a WebSocket handshake.
const BearerProtocol = "rkcy.bearer." //nolint:gosec // a prefix, not a credential

// StatusUnauthorized is the IANA-registered close code for a WebSocket whose credentials are no
// longer valid.
const StatusUnauthorized websocket.StatusCode = 3000

var (
	ErrCredentialsExpired = errors.New("the credentials have expired")
	ErrCredentialsChanged = errors.New("the credentials are no longer valid")
)

// Identity authenticates and authorizes callers. Without an Authenticator, it allows every request.
type Identity struct {
	Authenticator
	errorMapper rpcstatus.Mapper
	// recheck is the interval at which the credentials of a stream or WebSocket are verified again.
	recheck time.Duration
	// own describes the tokens that the services issue, which expire by clock.
	own   []service.Tokens
	clock func() time.Time
	// AdmitsAnonymous is true if a caller without credentials is an anonymous user instead of being rejected.
	AdmitsAnonymous bool
}

type credentialsKey struct{}

// Client is the one who makes a call. It is immutable, so calls can share it.
type Client struct {
	principal auth.Principal
	// identified is false if the edge does not authenticate its callers.
	identified bool
	Caller     txn.Caller
	Account    admission.Caller
	// untrusted is true if the client's requests count toward its memory: it is an end user, or needs no credentials.
	untrusted bool
	// Name is the principal's ID or, if there is none, the IP address. An anonymous user's has both. The history
	// records it.
	Name string
	// presented has the credentials, unless they were checked for an enclosing request or connection.
	presented *auth.Credentials
	// credential is the call's own header that identified the client, if any.
	credential Field
}

// ClientOf returns the client of the request with the context ctx, which has come from the given address.
func ClientOf(ctx context.Context, from string) *Client {
	p, ok := auth.PrincipalFrom(ctx)
	return newClient(p, ok, access.CallerFrom(ctx), from)
}

func newClient(p auth.Principal, identified bool, caller txn.Caller, from string) *Client {
	c := &Client{
		principal: p, identified: identified, Caller: caller,
		Account: admission.CallerOf(p, from), untrusted: caller.EndUser, Name: p.ID(),
	}
	switch {
	case p.Kind == auth.KindAnonymous: // processors charge the budget of this name
		c.Name = c.Account.String()
	case c.Name == "":
		c.Name, _, _ = net.SplitHostPort(from) // empty if the address is unknown
	}
	return c
}

// UnauthenticatedClient returns the client of the calls that need no credentials, such as reflection.
func UnauthenticatedClient(from string) *Client {
	return &Client{Account: admission.CallerOf(auth.Principal{Kind: auth.KindAnonymous}, from), untrusted: true}
}

// attach returns a context with the client's credentials and principal, unless ctx already has them.
func (c *Client) attach(ctx context.Context) context.Context {
	if c.presented == nil {
		return ctx
	}
	return auth.WithPrincipal(context.WithValue(ctx, credentialsKey{}, *c.presented), c.principal)
}

// identify returns the client that has presented the given credentials from the given address.
func (i *Identity) identify(ctx context.Context, presented auth.Credentials, from string) (*Client, error) {
	p, err := i.Authenticate(ctx, presented)
	// Wrong credentials never make an anonymous user, or a user whose token has expired would silently see less. A cookie
	// is the exception, because a page cannot remove it, and its user could never log in again.
	anonymous := len(presented.Authorization)+len(presented.APIKey) == 0
	switch {
	case i.AdmitsAnonymous && anonymous && txn.CodeOf(err) == errcode.Unauthenticated:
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

// Credential returns how many of the call's own headers are credentials, and the last of them.
func (r *RequestCtx) Credential() (last Field, n int) {
	for _, f := range r.Header {
		if frame.IsCredential(f.Name) {
			last, n = f, n+1
		}
	}
	return last, n
}

// IdentifyCall returns the client of a call. Its own credentials take precedence over those of its connection.
func (i *Identity) IdentifyCall(ctx context.Context, r *RequestCtx) (*Client, error) {
	credential, n := r.Credential()
	if r.Conn.Client != nil && (n == 0 || i.Authenticator == nil) {
		return r.Conn.Client, nil
	}
	header := r.Conn.Header
	if n > 0 {
		header = ToMetadata(r.Header)
	}
	c, err := i.identify(ctx, auth.Credentials{
		Authorization: header[AuthorizationKey], APIKey: header[APIKeyKey], Certificate: r.Conn.certificate,
	}, r.Conn.From)
	if err != nil {
		return nil, err
	}
	// A proxy cannot add credentials to a frame. After this error, the client makes a plain call, to which it can.
	if inFrame := r.Conn.done != nil; inFrame && access.IsAnonymous(c.Caller) {
		return nil, txn.Errorf(errcode.Unauthenticated, "credentials are missing; an anonymous user must use plain calls")
	}
	c.credential = credential
	return c, nil
}

// recognize is like IdentifyCall, but returns nil instead of waiting or failing. previous is the client of an earlier
// call in the same frame, or nil.
func (i *Identity) recognize(r *RequestCtx, previous *Client) *Client {
	switch credential, n := r.Credential(); {
	case r.Conn.Client != nil && (n == 0 || i.Authenticator == nil):
		return r.Conn.Client
	case previous != nil && n <= 1 && credential == previous.credential:
		return previous
	}
	switch i.Authenticator.(type) {
	case *auth.Authenticator, *devtoken.Issuer: // they wait only for an issuer's keys, and only until the context ends
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		c, _ := i.IdentifyCall(ctx, r)
		return c
	}
	return nil
}

// authorize rejects an end user unless the method is open to end users, and a member of staff who lacks the
// method's role or permission.
func (i *Identity) authorize(m *Method, c *Client) *status.Status {
	if i.Authenticator == nil {
		return nil
	}
	switch p := &c.principal; {
	case !c.identified:
		return rpcstatus.New(codes.Unauthenticated, "", nil, "credentials are missing")
	case !p.Expires.IsZero() && i.Now().After(p.Expires): // a WebSocket has outlived its token
		return rpcstatus.New(codes.Unauthenticated, "", nil, "%s", ErrCredentialsExpired)
	case p.Kind == auth.KindAnonymous && !m.Anonymous:
		return rpcstatus.New(codes.Unauthenticated, "", nil,
			"credentials are missing; sign in to call %s, which is not open to anonymous users%s", m.Name[1:], i.developmentHint())
	case p.EndUser() && !m.EndUsers:
		option := "the method option end_users"
		if m.Route {
			option = "Route.EndUsers"
		}
		message := m.Name[1:] + " is not open to end users" + staffnote.New("it requires the role %s, or %s", m.Role, option)
		return rpcstatus.New(codes.PermissionDenied, errreason.Role,
			map[string]string{"required": m.Role.String(), "role": p.Role.String()}, "%s", i.errorMapper.Notes.Withhold(message))
	case !p.EndUser() && p.Role < m.Role:
		return rpcstatus.New(codes.PermissionDenied, errreason.Role,
			map[string]string{"required": m.Role.String(), "role": p.Role.String()},
			"%s requires the role %s; %s has the role %s", m.Name[1:], m.Role, p.ID(), p.Role)
	case m.Permission != "" && !p.EndUser() && !p.HasPermission(m.Permission):
		return rpcstatus.New(codes.PermissionDenied, errreason.Role,
			map[string]string{"required": m.Role.String(), "role": p.Role.String(), "permission": m.Permission},
			"%s requires the permission %s; %s has only %s", m.Name[1:], m.Permission, p.ID(), p.Grant())
	}
	return nil
}

// WhileValid returns a context that is canceled when the caller's credentials expire, are revoked, or come to
// identify another principal, role, permission or tenant. CredentialsError then returns the cause.
func (i *Identity) WhileValid(ctx context.Context) (_ context.Context, stop func()) {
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
	expiry := time.AfterFunc(left, func() { cancel(ErrCredentialsExpired) })
	interval := i.recheckInterval(presented)
	var recheck *time.Timer
	recheck = time.AfterFunc(math.MaxInt64, func() {
		is, err := i.Authenticate(ctx, presented)
		switch {
		case ctx.Err() != nil:
		case txn.CodeOf(err) == errcode.Unavailable, // the authenticator cannot tell
			err == nil && is.ID() == was.ID() && is.Grant() == was.Grant() && is.Tenant == was.Tenant:
			recheck.Reset(interval)
		default:
			cancel(ErrCredentialsChanged)
		}
	})
	recheck.Reset(interval) // the function uses the variable, so the timer must not start earlier
	return ctx, func() {
		cancel(nil)
		expiry.Stop()
		recheck.Stop()
	}
}

// CredentialsError returns the reason why WhileValid has canceled ctx, or nil if it has not.
func CredentialsError(ctx context.Context) error {
	if err := context.Cause(ctx); errors.Is(err, ErrCredentialsExpired) || errors.Is(err, ErrCredentialsChanged) {
		return err
	}
	return nil
}

// HTTPCredentials extracts the credentials of an HTTP request, including a token in the
// subprotocols of a WebSocket handshake. cookie is auth.Credentials.Cookie.
func HTTPCredentials(r *http.Request, cookie []string) auth.Credentials {
	c := auth.Credentials{Authorization: r.Header[webNames[AuthorizationKey]], APIKey: r.Header[webNames[APIKeyKey]], Cookie: cookie}
	if r.TLS != nil {
		c.Certificate = leaf(r.TLS.VerifiedChains)
	}
	if r.URL.Path == SocketPath {
		for _, p := range HeaderTokens(r.Header, "Sec-WebSocket-Protocol") {
			if token, ok := strings.CutPrefix(p, BearerProtocol); ok {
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

// Authenticated returns r with the caller's principal in its context. Authorization happens later,
// when the method is called. cookie is auth.Credentials.Cookie.
func (i *Identity) Authenticated(r *http.Request, cookie []string) (*http.Request, *status.Status) {
	if i.Authenticator == nil {
		return r, nil
	}
	c, err := i.identify(r.Context(), HTTPCredentials(r, cookie), r.RemoteAddr)
	if err != nil {
		return nil, i.errorMapper.WithoutNotes(i.errorMapper.ClientStatus(r.Context(), r.URL.Path, err))
	}
	EntryOf(r.Context()).setPrincipal(c.principal)
	return r.WithContext(c.attach(r.Context())), nil
}

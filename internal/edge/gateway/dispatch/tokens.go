package dispatch

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ownRecheck is how often a stream's token is verified again if a service has issued it. Such a token can be revoked.
const ownRecheck = 2 * time.Second

// issuerOf returns the service that has issued the caller's token, and that token. It returns nil for other credentials.
func (i *Identity) issuerOf(c auth.Credentials) (_ *service.Tokens, token string) {
	if len(i.own) == 0 || len(c.Authorization) > 1 || len(c.APIKey) > 0 {
		return nil, ""
	}
	if len(c.Authorization) == 0 {
		return i.issuerOfCookie(c.Cookie)
	}
	scheme, token, _ := strings.Cut(strings.TrimSpace(c.Authorization[0]), " ")
	token = strings.TrimSpace(token)
	for n, t := range i.own {
		if strings.EqualFold(scheme, "bearer") && t.Prefix != "" && strings.HasPrefix(token, t.Prefix) {
			return &i.own[n], token
		}
	}
	return nil, ""
}

func (i *Identity) issuerOfCookie(header []string) (_ *service.Tokens, token string) {
	r := http.Request{Header: http.Header{"Cookie": header}} // unlike http.ParseCookie, it skips the malformed ones
	for n, t := range i.own {
		for _, name := range t.Cookies {
			if cookie, err := r.Cookie(name); err == nil && cookie.Value != "" {
				return &i.own[n], cookie.Value
			}
		}
	}
	return nil, ""
}

// AcceptsCookies reports whether a cookie can carry the token of a service.
func (c Config) AcceptsCookies() bool {
	return slices.ContainsFunc(c.Tokens, func(t service.Tokens) bool { return len(t.Cookies) > 0 })
}

// NoStaff is the Authenticator of a server for which nothing but the tokens of its services identifies anybody.
type NoStaff struct{}

// Authenticate implements Authenticator.
func (NoStaff) Authenticate(context.Context, auth.Credentials) (auth.Principal, error) {
	return auth.Principal{}, txn.Errorf(errcode.Unauthenticated,
		"these credentials are not accepted, and no staff can sign in%s", staffnote.New("staff need edge.auth in the platform file"))
}

// Now implements Authenticator.
func (NoStaff) Now() time.Time { return time.Now() }

// Authenticate is like that of the Authenticator, but also accepts the tokens of the services.
func (i *Identity) Authenticate(ctx context.Context, c auth.Credentials) (auth.Principal, error) {
	issuer, token := i.issuerOf(c)
	if issuer == nil {
		p, err := i.Authenticator.Authenticate(ctx, c)
		missing := len(c.Authorization)+len(c.APIKey) == 0 && c.Certificate == nil
		if missing && len(i.own) > 0 && txn.CodeOf(err) == errcode.Unauthenticated {
			// The Authenticator does not know of these tokens, and would advise an API key, which gives a page a staff role.
			err = txn.Errorf(errcode.Unauthenticated, "credentials are missing; log in, and %s%s", remedy(&i.own[0]), i.developmentHint())
		}
		return p, err
	}
	subject, expires, err := issuer.Verify(context.WithValue(ctx, verifyingKey{}, true), token)
	if txn.CodeOf(err) == errcode.NotFound { // the error of a session's read would quote its key
		err = txn.Errorf(errcode.Unauthenticated, "the token is not valid")
	}
	if err != nil {
		return auth.Principal{}, err
	}
	if subject == "" {
		return auth.Principal{}, txn.Errorf(errcode.Unauthenticated, "the token does not name a user")
	}
	// In a test, the platform's clock can differ from that of the Authenticator, which decides when a principal expires.
	expires = i.Now().Add(expires.Sub(i.clock()))
	return auth.Principal{Kind: auth.KindJWT, Name: issuer.Issuer + "|" + subject, Expires: expires}, nil
}

type verifyingKey struct{}

// IsVerifying reports whether ctx is that of a call of service.Tokens.Verify.
func IsVerifying(ctx context.Context) bool { return ctx.Value(verifyingKey{}) != nil }

// remedy tells a caller how to present one of the given tokens.
func remedy(t *service.Tokens) string {
	if t.Prefix == "" {
		return "send the cookie, which counts only for a page of an allowed origin"
	}
	return `give the token as "authorization: Bearer TOKEN". A page does that with the client's fetch or download`
}

// recheckInterval returns how often a stream or a WebSocket verifies the given credentials again.
func (i *Identity) recheckInterval(c auth.Credentials) time.Duration {
	if issuer, _ := i.issuerOf(c); issuer != nil {
		return min(ownRecheck, i.recheck)
	}
	return i.recheck
}

package dispatch

import (
	"context"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ownRecheck is how often a stream's token is verified again if a service has issued it. Such a token can be revoked.
const ownRecheck = 2 * time.Second

// issuerOf returns the service that has issued the caller's token, and that token. It returns nil for other credentials.
func (i *Identity) issuerOf(c auth.Credentials) (_ *service.Tokens, token string) {
	if len(i.own) == 0 || len(c.Authorization) != 1 || len(c.APIKey) > 0 {
		return nil, ""
	}
	scheme, token, _ := strings.Cut(strings.TrimSpace(c.Authorization[0]), " ")
	token = strings.TrimSpace(token)
	for n := range i.own {
		if strings.EqualFold(scheme, "bearer") && strings.HasPrefix(token, i.own[n].Prefix) {
			return &i.own[n], token
		}
	}
	return nil, ""
}

// Authenticate is like that of the Authenticator, but also accepts the tokens of the services.
func (i *Identity) Authenticate(ctx context.Context, c auth.Credentials) (auth.Principal, error) {
	issuer, token := i.issuerOf(c)
	if issuer == nil {
		p, err := i.Authenticator.Authenticate(ctx, c)
		missing := len(c.Authorization)+len(c.APIKey) == 0 && c.Certificate == nil
		if missing && len(i.own) > 0 && txn.CodeOf(err) == errcode.Unauthenticated {
			// The Authenticator does not know of these tokens, and would advise an API key, which gives a page a staff role.
			err = txn.Errorf(errcode.Unauthenticated, "credentials are missing; log in, and give the token as "+
				"\"authorization: Bearer TOKEN\". A page does that with the client's fetch or download")
		}
		return p, err
	}
	subject, expires, err := issuer.Verify(ctx, token)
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

// recheckInterval returns how often a stream or a WebSocket verifies the given credentials again.
func (i *Identity) recheckInterval(c auth.Credentials) time.Duration {
	if issuer, _ := i.issuerOf(c); issuer != nil {
		return min(ownRecheck, i.recheck)
	}
	return i.recheck
}

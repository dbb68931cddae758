package dispatch

import (
	"context"
	"log/slog"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// Development returns the issuer of development tokens if the edge is in development mode, and nil
// otherwise. No option other than the authenticator itself selects that mode, so an edge that
// authenticates its callers cannot be in it.
func (c Config) Development() *devtoken.Issuer {
	if i, ok := c.Authenticator.(*devtoken.Issuer); ok && i.Mode != devtoken.TokensOnly {
		return i
	}
	return nil
}

// Open reports whether the edge lacks real authentication, so that anyone may be able to act as any user.
func (c Config) Open() bool { return c.Authenticator == nil || c.Development() != nil }

// developmentHint returns the end of the error for missing credentials. It is empty outside development mode.
func (i *Identity) developmentHint() string {
	if issuer, ok := i.Authenticator.(*devtoken.Issuer); ok && issuer.Mode == devtoken.Development {
		return "; " + devtoken.Remedy
	}
	return ""
}

// development warns of the calls that work only in development mode.
type development struct {
	on       bool
	rules    *access.Rules
	warnings *Warnings
}

// isAdmin reports whether p has its role only because the edge is in development mode.
func (c *development) isAdmin(p *auth.Principal) bool {
	return p.Role == auth.Admin && p.Name == "" && c.on
}

// apply keeps the development key from hiding what a call without credentials would get in production. If the
// method is open to anonymous users, the caller becomes one. Otherwise the call runs as an admin, with a warning.
func (c *development) apply(r *RequestCtx) {
	m := r.Target
	switch {
	case !c.isAdmin(&r.Client.principal):
	case m.appliesRules: // a read depends on its Concern, and the admin API is meant for staff
	case m.Anonymous:
		p := auth.Principal{Kind: auth.KindAnonymous}
		r.Client = newClient(p, true, p.Caller(), r.Conn.From)
		r.Client.presented = &auth.Credentials{} // so that it replaces the admin in the context of an HTTP request
	case m.Route && m.EndUsers:
		c.warnOfMode("route", m.ShortName, "send a token, or set Route.Anonymous to open it to everyone")
	case m.Route:
		c.warnOfMode("route", m.ShortName, "unless it is for staff, set Route.EndUsers and send a token, or set Route.Anonymous")
	case m.EndUsers:
		c.warnOfMode("method", m.Name[1:], "send a token, or set option (rkcy.edge.v1.method).anonymous to open it to everyone")
	default:
		c.warnOfMode("method", m.Name[1:],
			"unless it is for staff, set option (rkcy.edge.v1.method).end_users and send a token, or set .anonymous to open it to everyone")
	}
}

// warnOfClosedConcern is like apply for the request of a built-in read, list or subscription.
func (c *development) warnOfClosedConcern(ctx context.Context, m *Method, request any) {
	read, ok := request.(interface{ GetConcern() string })
	if !ok || !m.appliesRules || !m.Anonymous {
		return
	}
	p, _ := auth.PrincipalFrom(ctx)
	name := read.GetConcern()
	if !c.isAdmin(&p) || !c.rules.Has(name) {
		return
	}
	// Only what every user already sees is suggested for anonymous users. Any other Concern may hold secrets.
	switch rule := c.rules.Concern(name); {
	case rule.Anonymous:
	case !rule.Declared():
		c.warnOfMode("concern", name,
			"unless it is for staff, say which end users may see it in option (rkcy.v1.concern).visibility, and send a token")
	case rule.Public && rule.Tenant == nil:
		c.warnOfMode("concern", name,
			"send a token, or set anonymous in option (rkcy.v1.concern).visibility to show what is public to everyone")
	default:
		c.warnOfMode("concern", name, "send the token of a user who may see it")
	}
}

// logConcealed returns a context whose transactions log the real reason of an error that an end user gets only in part.
// It does so only in development, because the reason can quote anybody's data.
func (c *development) logConcealed(ctx context.Context, m *Method) context.Context {
	if !c.on {
		return ctx
	}
	return txnctx.WithConcealedFunc(ctx, func(message string) {
		c.warnings.logger.Warn("an end user has not been shown why a transaction failed", "method", m.ShortName, "reason", message)
	})
}

func (c *development) warnOfMode(kind, name, remedy string) {
	c.warnings.Once("a request without a token works only in development mode, and would fail with UNAUTHENTICATED (401)",
		kind, name, "remedy", remedy)
}

// Warnings logs the mistakes of an application that show only in its requests.
type Warnings struct {
	logger *slog.Logger
	logged sync.Map
}

// Once logs a mistake once for each method, route or Concern, which kind and name identify.
func (w *Warnings) Once(message, kind, name string, args ...any) {
	if _, logged := w.logged.Load([3]string{message, kind, name}); logged { // unlike a store, this allocates nothing
		return
	}
	if _, logged := w.logged.LoadOrStore([3]string{message, kind, name}, true); !logged {
		w.logger.With(kind, name).Warn(message, args...)
	}
}

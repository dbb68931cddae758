package node

import (
	"cmp"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Security holds the authentication and TLS settings that the edge and the portal share. The zero
// value has neither.
type Security struct {
	auth *auth.Authenticator // nil if the platform file configures no authentication
	dev  *devtoken.Issuer    // nil if the edge accepts no development tokens
	tls  reload.TLSFiles
	// onlyTokens is true if nothing but the application's own tokens identifies callers, so that nobody is staff.
	onlyTokens bool
}

// OpenSecurity creates the authenticator that f configures, if any. dev, if not nil, is the issuer of
// the development tokens that the edge accepts instead. The caller must call Close.
func OpenSecurity(f *platformv1.File, dev *devtoken.Issuer, now func() time.Time, logger *slog.Logger) (Security, error) {
	e := f.GetEdge()
	s := Security{
		dev: dev, tls: reload.TLSFiles{
			Cert: e.GetTls().GetCert(), Key: e.GetTls().GetKey(), CA: e.GetTls().GetClientCa(),
		},
	}
	switch a := e.GetAuth(); {
	case a.GetKeys() == "" && len(a.GetIssuers()) == 0:
		return s, nil
	case dev != nil:
		return Security{}, errors.New("development tokens cannot be combined with authentication; remove the development key, or edge.auth")
	}
	issuers, err := issuersOf(f)
	if err == nil {
		s.auth, err = auth.New(auth.Config{KeyFile: e.GetAuth().GetKeys(), Issuers: issuers, Clock: now, Logger: logger})
	}
	return s, err
}

// Apply adds TLS and the authentication of the platform file to a server's configuration.
func (s Security) Apply(c server.Config) server.Config {
	if s.auth != nil {
		c.Authenticator = s.auth
	}
	if s.onlyTokens {
		c.Authenticator = dispatch.NoStaff{}
	}
	c.TLSFiles = s.tls
	return c
}

// Portal is like Apply for the portal, which issues no development tokens.
func (s Security) Portal(c server.Config) server.Config {
	if s.dev == nil {
		return s.Apply(c)
	}
	if s.dev.Mode == devtoken.Development {
		// The wrapper hides development mode from the gateway, which does not know whether the application has accounts.
		c.Authenticator = struct{ dispatch.Authenticator }{s.dev}
	}
	pages := c.Wrap
	c.Wrap = func(api http.Handler) http.Handler {
		next := pages(api)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !s.dev.OpenLink(w, r) {
				next.ServeHTTP(w, r)
			}
		})
	}
	return s.Apply(c)
}

// Failures returns a failure for each issuer whose keys cannot be fetched.
func (s Security) Failures() []auth.Failure {
	if s.auth == nil {
		return nil
	}
	return s.auth.Failures()
}

// Close releases the authenticator.
func (s Security) Close() {
	if s.auth != nil {
		s.auth.Close()
	}
}

// Edge returns the configuration of the server of the edge role.
func (s Security) Edge(e *platformv1.Edge) server.Config {
	c := server.Config{GRPCAddr: e.GetGrpc()}
	c.Config = dispatch.Config{
		HTTPAddr:       e.GetHttp(),
		MaxInFlight:    int(e.GetMaxInFlight()),
		AllowedOrigins: e.GetAllowedOrigins(), TrustedProxies: e.GetTrustedProxies(),
		DrainDelay: drainDelay(e),
	}
	for _, i := range e.GetAuth().GetIssuers() {
		c.IssuerNames = append(c.IssuerNames, cmp.Or(i.GetName(), i.GetUrl()))
	}
	if s.dev != nil {
		c.Authenticator = s.dev
	}
	return s.Apply(c)
}

// warnWithoutTenants logs a warning for each Concern that no end user can see, because its rule requires a tenant
// and e takes none from the tokens.
func warnWithoutTenants(e *platformv1.Edge, concerns []rkcyimpl.Concern, rules *access.Rules, logger *slog.Logger) {
	issuers := e.GetAuth().GetIssuers()
	if len(issuers) == 0 || slices.ContainsFunc(issuers, func(i *platformv1.Issuer) bool { return i.GetTenantClaim() != "" }) {
		return
	}
	for _, c := range concerns {
		if rule := rules.Concern(c.Name); rule.Tenant != nil && rule.Members == nil {
			logger.Warn("end users cannot see a Concern whose visibility rule requires a tenant; "+
				"set tenant_claim in edge.auth.issuers, or give a Concern the option membership", "concern", c.Name)
		}
	}
}

func issuersOf(f *platformv1.File) (issuers []auth.Issuer, err error) {
	for _, i := range f.GetEdge().GetAuth().GetIssuers() {
		roles, permissions := map[string]auth.Role{}, map[string]string{}
		for value, grant := range i.GetRoles() {
			roles[value], permissions[value], err = auth.ParseGrant(grant)
			if err != nil {
				return nil, err
			}
		}
		issuers = append(issuers, auth.Issuer{
			URL: i.GetUrl(), Name: i.GetName(), JWKS: i.GetJwks(), RoleClaim: i.GetRoleClaim(), Roles: roles,
			Permissions: permissions, TenantClaim: i.GetTenantClaim(),
			// With the environment in the default, a token for staging is worthless in production.
			Audience: cmp.Or(i.GetAudience(), f.GetName()+"."+f.GetEnvironment()),
		})
	}
	return issuers, nil
}

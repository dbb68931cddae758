package node

import (
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// security holds the authentication and TLS settings that the edge and the portal share.
type security struct {
	auth *auth.Authenticator // nil if callers are not authenticated
	tls  edge.TLSConfig
}

// openSecurity creates an authenticator if the platform file configures one and the node serves an
// API.
func openSecurity(cfg *Config) (s security, err error) {
	e := cfg.Platform.GetEdge()
	s.tls = edge.TLSConfig{CertFile: e.GetTls().GetCert(), KeyFile: e.GetTls().GetKey(), ClientCAFile: e.GetTls().GetClientCa()}
	if !cfg.Platform.Authenticates() || !cfg.Roles.Edge && !cfg.Roles.Portal {
		return s, nil
	}
	jwt, err := jwtOf(e.GetAuth().GetJwt())
	if err != nil {
		return s, err
	}
	s.auth, err = auth.New(auth.Config{KeyFile: e.GetAuth().GetKeys(), JWT: jwt, Clock: cfg.Now, Logger: cfg.Logger})
	return s, err
}

// apply adds authentication and TLS to a server's configuration.
func (s security) apply(c edge.Config) edge.Config {
	if s.auth != nil {
		c.Authenticator = s.auth
	}
	c.TLS = s.tls
	return c
}

func (s security) close() {
	if s.auth != nil {
		s.auth.Close()
	}
}

func jwtOf(j *platformv1.Jwt) (auth.JWT, error) {
	out := auth.JWT{JWKS: j.GetJwks(), Audience: j.GetAudience(), Issuer: j.GetIssuer(), RoleClaim: j.GetRoleClaim(), TenantClaim: j.GetTenantClaim()}
	for name, text := range j.GetRoles() {
		role, err := auth.ParseRole(text)
		if err != nil {
			return out, err
		}
		if out.Roles == nil {
			out.Roles = map[string]auth.Role{}
		}
		out.Roles[name] = role
	}
	return out, nil
}

package node

import (
	"net/http"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// RequireAdmin returns an error if the node authenticates its callers or is in development mode, and r lacks the credentials of
// an admin. It is for rare requests: it loads the keys each time, so that a process without an edge needs them only when it is asked.
func (c Config) RequireAdmin(r *http.Request) error {
	s, err := OpenSecurity(c.Platform.File, c.DevTokens, time.Now, c.Logger)
	if err != nil {
		return err
	}
	defer s.Close()
	authenticator := s.Edge(c.Platform.GetEdge()).Authenticator
	if authenticator == nil {
		return nil
	}
	p, err := authenticator.Authenticate(r.Context(), auth.Credentials{
		Authorization: r.Header.Values("Authorization"), APIKey: r.Header.Values("X-Api-Key"),
	})
	if err == nil && p.Role < auth.Admin {
		return txn.Errorf(errcode.PermissionDenied, "this request requires the role %s; %s has the role %s", auth.Admin, p.ID(), p.Role)
	}
	return err
}

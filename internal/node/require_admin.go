package node

import (
	"log/slog"
	"net/http"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// RequireAdmin returns an error if f configures authentication, and r lacks the credentials of an admin. It is for rare
// requests: it loads the keys each time, so that a process without an edge needs them only when it is asked.
func RequireAdmin(f *platformv1.File, r *http.Request, logger *slog.Logger) error {
	s, err := OpenSecurity(f, nil, time.Now, logger)
	if err != nil || s.auth == nil {
		return err
	}
	defer s.Close()
	p, err := s.auth.Authenticate(r.Context(), auth.Credentials{
		Authorization: r.Header.Values("Authorization"), APIKey: r.Header.Values("X-Api-Key"),
	})
	if err == nil && p.Role < auth.Admin {
		return txn.Errorf(errcode.PermissionDenied, "this request requires the role %s; %s has the role %s", auth.Admin, p.ID(), p.Role)
	}
	return err
}

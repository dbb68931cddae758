package gateway

import (
	"bytes"
	"encoding/json"
	"net/http"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// development returns the issuer of development tokens if the edge is in development mode, and nil
// otherwise. No option other than the authenticator itself selects that mode, so an edge that
// authenticates its callers cannot be in it.
func (c Config) development() *devtoken.Issuer {
	if i, ok := c.Authenticator.(*devtoken.Issuer); ok && i.Open {
		return i
	}
	return nil
}

// open reports whether a caller without credentials has full access.
func (c Config) open() bool { return c.Authenticator == nil || c.development() != nil }

// serveToken issues a development token.
func (g *httpHandler) serveToken(w http.ResponseWriter, r *http.Request, body []byte) {
	if r.Method != http.MethodPost {
		notAllowed(w, r, []string{http.MethodPost})
		return
	}
	var in struct {
		User   string `json:"user"`
		Tenant string `json:"tenant"`
		Role   string `json:"role"`
	}
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	err := d.Decode(&in)
	if err != nil {
		fail(w, newStatus(codes.InvalidArgument, "", nil,
			`the body is not valid: %v; send {"user": "NAME"}, optionally with "tenant" and "role"`, err))
		return
	}
	p, token := auth.Principal{Name: in.User, Tenant: in.Tenant}, ""
	if in.Role != "" {
		p.Role, err = auth.ParseRole(in.Role)
	}
	if err == nil {
		token, err = g.cfg.development().Token(p)
	}
	if err != nil {
		fail(w, StatusOf(err))
		return
	}
	writeBody(w, http.StatusOK, "application/json", []byte(`{"token":"`+token+"\"}\n")) // a JWT needs no escaping
}

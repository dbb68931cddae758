package httpapi

import (
	"bytes"
	"encoding/json"
	"net/http"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// withDevTokens serves devtoken.Path in development mode, and passes all other requests to api. A page asks for its first
// token without credentials, so this precedes authentication.
func (g *Handler) withDevTokens(api http.Handler) http.Handler {
	issuer := g.Config.Development()
	if issuer == nil {
		return api
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != devtoken.Path {
			api.ServeHTTP(w, r)
			return
		}
		g.bounded(w, r, func(in received) { g.serveToken(w, r, issuer, in.body) })
	})
}

// serveToken issues a development token.
func (g *Handler) serveToken(w http.ResponseWriter, r *http.Request, issuer *devtoken.Issuer, body []byte) {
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
		fail(w, rpcstatus.New(codes.InvalidArgument, "", nil,
			`the body is not valid: %v; send {"user": "NAME"}, optionally with "tenant" and "role"`, err))
		return
	}
	// With accounts, a token for a user's name would be that user's session.
	needsKey := issuer.Mode != devtoken.Open && (in.Role != "" || len(g.Config.Tokens) > 0)
	if needsKey && !issuer.HasKey(dispatch.HTTPCredentials(r, g.sockets.Origins.cookiesOf(r))) {
		fail(w, rpcstatus.New(codes.Unauthenticated, "", nil,
			"only staff get a token with a role, or for an application that has its own login; %s", devtoken.Remedy))
		return
	}
	p, token := auth.Principal{Name: in.User, Tenant: in.Tenant}, ""
	if in.Role != "" {
		p.Role, p.Permissions, err = auth.ParseGrant(in.Role)
	}
	if err == nil {
		token, err = issuer.Token(p)
	}
	if err != nil {
		fail(w, rpcstatus.Of(err))
		return
	}
	writeBody(w, http.StatusOK, "application/json", []byte(`{"token":"`+token+"\"}\n")) // a JWT needs no escaping
}

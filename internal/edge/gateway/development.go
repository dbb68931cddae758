package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"

	"google.golang.org/grpc"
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

// isDevelopmentAdmin reports whether p has its role only because the edge is in development mode.
func (c *calls) isDevelopmentAdmin(p *auth.Principal) bool {
	return p.Role == auth.Admin && p.Name == "" && c.cfg.development() != nil
}

// applyDevelopment keeps development mode from hiding what a call without credentials would get in production. If the
// method is open to anonymous users, the caller becomes one. Otherwise the call runs as an admin, with a warning.
func (c *calls) applyDevelopment(r *RequestCtx) {
	m := r.method
	switch {
	case !c.isDevelopmentAdmin(&r.client.principal):
	case m.appliesRules: // a read depends on its Concern, and the admin API is meant for staff
	case m.anonymous:
		p := auth.Principal{Kind: auth.KindAnonymous}
		r.client = newClient(p, true, p.Caller(), r.conn.from)
		r.client.presented = &auth.Credentials{} // so that it replaces the admin in the context of an HTTP request
	case m.route:
		c.warnOfMode("route", m.shortName, "unless it is for staff, set Route.EndUsers and send a token, or set Route.Anonymous")
	case m.endUsers:
		c.warnOfMode("method", m.name[1:], "send a token, or set option (rkcy.edge.v1.method).anonymous to open it to everyone")
	default:
		c.warnOfMode("method", m.name[1:],
			"unless it is for staff, set option (rkcy.edge.v1.method).end_users and send a token, or set .anonymous to open it to everyone")
	}
}

// warnOfClosedConcern is like applyDevelopment for the request of a built-in read, list or subscription.
func (c *calls) warnOfClosedConcern(ctx context.Context, m *method, request any) {
	read, ok := request.(interface{ GetConcern() string })
	if !ok || !m.appliesRules || !m.anonymous {
		return
	}
	p, _ := auth.PrincipalFrom(ctx)
	if name := read.GetConcern(); c.isDevelopmentAdmin(&p) && c.cfg.Rules.Has(name) && !c.cfg.Rules.Concern(name).Anonymous {
		c.warnOfMode("concern", name,
			"send a token, or set public and anonymous in option (rkcy.v1.concern).visibility to show it to everyone")
	}
}

func (c *calls) warnOfMode(kind, name, remedy string) {
	c.warnOnce("a request without credentials works only in development mode, and would fail with UNAUTHENTICATED (401)",
		kind, name, "remedy", remedy)
}

// watchConcerns is the interceptor that calls warnOfClosedConcern for a stream.
func (c *calls) watchConcerns(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	return next(srv, &watchedStream{stream, c, c.methods[info.FullMethod]})
}

type watchedStream struct {
	grpc.ServerStream
	calls  *calls
	method *method
}

// RecvMsg implements grpc.ServerStream.
func (s *watchedStream) RecvMsg(request any) error {
	if err := s.ServerStream.RecvMsg(request); err != nil {
		return err
	}
	s.calls.warnOfClosedConcern(s.Context(), s.method, request)
	return nil
}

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

package accounts

import (
	"context"
	"encoding/json"
	"mime"
	"net/http"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	maxRequestBytes = 8 << 10

	refreshCookie = "rkcy-login"
	deviceCookie  = "rkcy-device"
	// deviceLifetime is the longest for which browsers keep a cookie.
	deviceLifetime = 400 * 24 * time.Hour
)

// request is the body of a request to any route. See docs/reference/accounts.md.
type request struct {
	// Cookies is true if RefreshToken and DeviceToken travel in cookies instead of the bodies.
	Cookies      bool   `json:"cookies"`
	RefreshToken string `json:"refresh_token"`
	DeviceToken  string `json:"device_token"`

	Email       string            `json:"email"`
	Name        string            `json:"name"`
	Password    string            `json:"password"`
	NewPassword string            `json:"new_password"`
	Details     map[string]string `json:"details"`
	Token       string            `json:"token"`
	Everywhere  bool              `json:"everywhere"`

	// address is the client's IPv4 address, or the /64 network of its IPv6 address, since one customer gets all of that.
	address string
}

// response is the body of a success.
type response struct {
	User         *User  `json:"user,omitempty"`
	AccessToken  string `json:"access_token,omitempty"`
	ExpiresIn    int    `json:"expires_in,omitempty"`
	RefreshToken string `json:"refresh_token,omitempty"`
	DeviceToken  string `json:"device_token,omitempty"`

	// loggedOut is true if the client is to forget its refresh token.
	loggedOut bool
}

// route returns the route of an operation. It is public, so the edge ignores an expired access token, and never repeats a
// stored outcome for an idempotency key. It does not set Password, which would charge for correct ones too.
func (s *server) route(name string, operation func(context.Context, *request) (*response, error)) service.Route {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		in, err := s.decode(w, r)
		if err != nil {
			edge.WriteError(w, r, err)
			return
		}
		out, err := operation(r.Context(), in)
		if err != nil {
			edge.WriteError(w, r, err)
			return
		}
		if in.Cookies {
			s.moveToCookies(w, out)
		}
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Cache-Control", "no-store")
		_ = json.NewEncoder(w).Encode(out) //nolint:gosec // the tokens are meant for this client
	})
	return service.Route{Pattern: "POST /auth/" + name, Public: true, Handler: func(txn.Runner) http.Handler { return handler }}
}

func (s *server) decode(w http.ResponseWriter, r *http.Request) (*request, error) {
	// No form can send this type, and a script on another site needs the edge's permission for it.
	if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); kind != "application/json" {
		return nil, txn.Errorf(errcode.InvalidArgument, "the Content-Type must be application/json")
	}
	in := &request{}
	decoder := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes))
	decoder.DisallowUnknownFields()
	if decoder.Decode(in) != nil { // the error may quote a password
		return nil, txn.Errorf(errcode.InvalidArgument,
			"the body must be a JSON object of at most %d bytes, with only the documented fields", maxRequestBytes)
	}
	if address, ok := edge.ClientAddr(r.Context()); ok {
		network, _ := address.Prefix(min(address.BitLen(), 64)) // the length is valid
		in.address = network.String()
	}
	if in.Cookies {
		// SameSite does not keep out a sibling domain, nor a request that logs the browser in to the attacker's account.
		if http.NewCrossOriginProtection().Check(r) != nil {
			return nil, newError(codes.PermissionDenied, errreason.Origin, "only a page from this origin may use cookies", 0)
		}
		in.RefreshToken = s.cookie(r, refreshCookie)
		in.DeviceToken = s.cookie(r, deviceCookie)
	}
	if !deviceForm.MatchString(in.DeviceToken) {
		in.DeviceToken = ""
	}
	return in, nil
}

// cookieName adds the prefix with which browsers accept a cookie only over HTTPS, and from no other host. Safari would
// then refuse it from localhost.
func (s *server) cookieName(name string) string {
	if s.host.DevelopmentDir != "" {
		return name
	}
	return "__Host-" + name
}

func (s *server) cookie(r *http.Request, name string) string {
	c, err := r.Cookie(s.cookieName(name))
	if err != nil {
		return ""
	}
	return c.Value
}

// moveToCookies takes the long-lived tokens out of a response, so that no script can read them.
func (s *server) moveToCookies(w http.ResponseWriter, out *response) {
	set := func(name, value string, lifetime time.Duration) {
		http.SetCookie(w, &http.Cookie{ //nolint:gosec // it is Secure except in development
			Name: s.cookieName(name), Value: value, Path: "/", MaxAge: int(lifetime.Seconds()),
			HttpOnly: true, Secure: s.host.DevelopmentDir == "", SameSite: http.SameSiteStrictMode,
		})
	}
	if out.RefreshToken != "" {
		set(refreshCookie, out.RefreshToken, idleLifetime)
	}
	if out.loggedOut {
		set(refreshCookie, "", -time.Second)
	}
	if out.DeviceToken != "" {
		set(deviceCookie, out.DeviceToken, deviceLifetime)
	}
	out.RefreshToken = ""
	out.DeviceToken = ""
}

package accounts

import (
	"context"
	"encoding/json"
	"mime"
	"net/http"
	"net/url"
	"time"

	"google.golang.org/grpc/codes"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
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
	flowCookie    = "rkcy-flow"
	// deviceLifetime is the longest for which browsers keep a cookie.
	deviceLifetime = 400 * 24 * time.Hour
)

// request is the body of a request to any route. See docs/reference/accounts.md.
type request struct {
	// Cookies is true if the next three tokens travel in cookies instead of the bodies.
	Cookies      bool   `json:"cookies"`
	RefreshToken string `json:"refresh_token"`
	DeviceToken  string `json:"device_token"`
	FlowToken    string `json:"flow_token"`

	Email       string            `json:"email"`
	Name        string            `json:"name"`
	Password    string            `json:"password"`
	NewEmail    string            `json:"new_email"`
	NewName     string            `json:"new_name"`
	NewPassword string            `json:"new_password"`
	Details     map[string]string `json:"details"`
	Token       string            `json:"token"`
	Everywhere  bool              `json:"everywhere"`
	Provider    string            `json:"provider"`
	Link        bool              `json:"link"`

	// address is the client's IPv4 address, or the /64 network of its IPv6 address, since one customer gets all of that.
	address string
	// page is the URL of the page that handles links.
	page string
}

// device returns the hash of the client's device token, or nil.
func (r *request) device() []byte {
	if r.DeviceToken == "" {
		return nil
	}
	return hashOf(r.DeviceToken)
}

// login returns the hashes of the client's refresh token, or nil.
func (r *request) login() *pb.PresentedToken {
	token, ok := parseRefreshToken(r.RefreshToken)
	if !ok {
		return nil
	}
	return token.presented()
}

// response is the body of a success.
type response struct {
	User         *userBody `json:"user,omitempty"`
	AccessToken  string    `json:"access_token,omitempty"`
	ExpiresIn    int       `json:"expires_in,omitempty"`
	RefreshToken string    `json:"refresh_token,omitempty"`
	DeviceToken  string    `json:"device_token,omitempty"`
	FlowToken    string    `json:"flow_token,omitempty"`

	ConfirmationSent bool   `json:"confirmation_sent,omitempty"`
	Notice           string `json:"notice,omitempty"`
	URL              string `json:"url,omitempty"`
	*optionsBody

	// loggedOut is true if the client is to forget its refresh token, and flowEnded if it is to forget its flow token.
	loggedOut, flowEnded bool
}

type userBody struct {
	User
	Providers []string `json:"providers"`
}

func bodyOf(user *pb.User) *userBody {
	return &userBody{User: userOf(user), Providers: append([]string{}, user.GetProviders()...)}
}

// optionsBody tells a page which forms to show.
type optionsBody struct {
	NamesOnly bool           `json:"names_only"`
	Mail      bool           `json:"mail"`
	Providers []providerBody `json:"providers"`
}

type providerBody struct {
	Name  string `json:"name"`
	Title string `json:"title"`
}

func (s *server) options(context.Context, *request) (*response, error) {
	options := &optionsBody{NamesOnly: s.cfg.NamesOnly, Mail: s.mailer.check() == nil, Providers: []providerBody{}}
	for _, p := range s.providers {
		options.Providers = append(options.Providers, providerBody{Name: p.Name, Title: p.Title})
	}
	return &response{optionsBody: options}, nil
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
		in.FlowToken = s.cookie(r, flowCookie)
	}
	in.page = s.pageFor(r)
	if !deviceForm.MatchString(in.DeviceToken) {
		in.DeviceToken = ""
	}
	return in, nil
}

// pageFor returns the URL of the page that handles links.
func (s *server) pageFor(r *http.Request) string {
	// A forged header could send a victim's link to the attacker, but a development edge accepts only local names.
	if s.cfg.LinkURL != "" || !s.inDevelopment() {
		return s.cfg.LinkURL
	}
	// The page may come from a development server that has its own port, and forwards requests to the edge.
	if origin, err := url.Parse(r.Header.Get("Origin")); err == nil && isLoopback(origin.Hostname()) {
		return origin.Scheme + "://" + origin.Host + "/"
	}
	return "http://" + r.Host + "/"
}

// cookieName adds the prefix with which browsers accept a cookie only over HTTPS, and from no other host. Safari would
// then refuse it from localhost. Cookies also ignore ports, so each project there needs names of its own.
func (s *server) cookieName(name string) string {
	if s.inDevelopment() {
		return name + "-" + s.project
	}
	return "__Host-" + name
}

func (s *server) cookie(r *http.Request, name string) string {
	c, err := r.Cookie(s.cookieName(name))
	if err != nil && s.inDevelopment() {
		c, err = r.Cookie(name) // from version 0.1.0
	}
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
			HttpOnly: true, Secure: !s.inDevelopment(), SameSite: http.SameSiteStrictMode,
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
	if out.FlowToken != "" {
		set(flowCookie, out.FlowToken, flowLifetime)
	}
	if out.flowEnded {
		set(flowCookie, "", -time.Second)
	}
	out.FlowToken = ""
	out.RefreshToken = ""
	out.DeviceToken = ""
}

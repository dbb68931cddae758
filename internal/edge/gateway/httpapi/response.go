package httpapi

import (
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// This file applies a method's option http_response. The status and the headers follow from the response or the error,
// so a stored result gets the same ones as the first, and nothing more has to be stored.

// HTTPCodeKey is the response header with which a method chooses its HTTP status. Package edge documents it.
const HTTPCodeKey = "x-http-code"

// maxOwnHeaderBytes limits a method's own headers. With over 4 KiB in all, nginx would answer 502 after the commit.
const maxOwnHeaderBytes = 2 << 10

// successStatus returns the HTTP status of a call of m that has succeeded, and has set the given headers.
func (g *Handler) successStatus(m *dispatch.Method, set metadata.MD) int {
	if chosen := g.chosenStatus(m, set); chosen != 0 && chosen < http.StatusBadRequest {
		return chosen
	}
	return m.Response.Status
}

// errorStatus is like successStatus for a call with the given request body that has failed with st.
func (g *Handler) errorStatus(m *dispatch.Method, set metadata.MD, body []byte, st *status.Status) int {
	if !isRefusal(st) || len(body) > 0 && !json.Valid(body) {
		return rpcstatus.HTTPCode(st)
	}
	if chosen := g.chosenStatus(m, set); chosen >= http.StatusBadRequest {
		return chosen
	}
	if declared := m.Response.Errors[rpcstatus.TxnCode(st.Code())]; declared != 0 {
		return declared
	}
	return rpcstatus.HTTPCode(st)
}

// isRefusal reports whether st is an ordinary refusal of a request. An application can choose the status only for those,
// because its clients will take that status to mean that nothing was done, and that a retry is useless.
func isRefusal(st *status.Status) bool {
	code, info := rpcstatus.TxnCode(st.Code()), outcome.Info(st)
	details := info.GetMetadata()
	switch {
	case info.GetDomain() == errreason.Domain && info.GetReason() != errcode.Name(code): // such as a failed If-Match
		return false
	case outcome.IsUnknown(st), errdetail.KeptEffects(details):
		return false
	case details[errdetail.Field] == "idempotency_key": // the key's first use may have committed
		return false
	}
	return httprule.CanChooseStatus(code)
}

// chosenStatus returns the status that a method has put into HTTPCodeKey, or 0 if there is none or it is not declared.
func (g *Handler) chosenStatus(m *dispatch.Method, set metadata.MD) int {
	values := set[HTTPCodeKey]
	if len(values) == 0 {
		return 0
	}
	chosen, _ := strconv.Atoi(values[len(values)-1])
	if chosen != m.Response.Status && !slices.Contains(m.Response.Others, chosen) {
		g.Warnings.Once("ignoring a status that the method has not declared; add it to http_response.other_statuses",
			"method", m.Name, "header", HTTPCodeKey)
		return 0
	}
	return chosen
}

// setOwnHeaders adds the headers that m has declared to the response for r. set has those that the call has set, which
// take precedence. response is in JSON, and is nil for a 304.
func (g *Handler) setOwnHeaders(to http.Header, r *http.Request, m *dispatch.Method, set metadata.MD, response []byte) {
	for name := range set {
		if dispatch.ReturnedHeaders[name] == "" && name != HTTPCodeKey && !m.Response.Declares(name) {
			g.Warnings.Once("HTTP clients do not get a header that the method has not declared; add it to http_response.headers",
				"method", m.Name, "header", name)
		}
	}
	room := maxOwnHeaderBytes
	for _, h := range m.Response.Headers {
		value := strings.Join(set.Get(h.Name), ", ")
		if value == "" {
			value = h.Expand(response)
		}
		if value == "" {
			continue
		}
		// A write has committed by now, so a bad header must not fail the request.
		if len(h.Name)+len(value) > room || !frame.Printable(value) {
			g.Warnings.Once("omitting a header; a method's headers must be printable ASCII, and at most 2 KiB in all",
				"method", m.Name, "header", h.Name)
			to.Del(h.Name) // SetReturned copies Location
			continue
		}
		room -= len(h.Name) + len(value)
		if h.Name == "Vary" {
			to.Add(h.Name, value) // CORS has added Origin
		} else {
			to.Set(h.Name, value)
		}
		if exposed := to.Get(exposeHeaders); exposed != "" { // the request is from an allowed origin
			to.Set(exposeHeaders, exposed+", "+h.Name)
		}
	}
	g.limitCaching(to, r)
}

const exposeHeaders = "Access-Control-Expose-Headers"

// limitCaching keeps a cache from passing the response for r to another caller, who may be allowed to see less or more.
func (g *Handler) limitCaching(h http.Header, r *http.Request) {
	p, identified := auth.PrincipalFrom(r.Context())
	private := identified && p.Kind != auth.KindAnonymous
	if h["Set-Cookie"] != nil { // a cache would hand out the cookie with the response
		private = true
		h.Set("Cache-Control", "no-store")
	}
	policy := strings.Join(h["Cache-Control"], ",") // a route can have several
	cacheable := policy != ""
	for name := range h {
		if !httprule.ControlsSharedCache(name) {
			continue
		}
		cacheable = true
		if private {
			delete(h, name)
		}
	}
	if cacheable {
		h.Add("Vary", "Authorization, X-Api-Key")
	}
	if cacheable && g.sockets.Origins.Cookies {
		h.Add("Vary", "Cookie")
	}
	if policy == "" {
		if dispatch.HeaderValue(h, "Etag") != "" {
			dispatch.SetHeaderValue(h, "Cache-Control", dispatch.CachePolicy)
		}
		return
	}
	if !private {
		return
	}
	// Vary is not enough: some CDNs ignore it, and an Authenticator may rely on a certificate.
	directives := []string{"private"}
	for d := range strings.SplitSeq(policy, ",") {
		d = strings.TrimSpace(d)
		if name, _, _ := strings.Cut(strings.ToLower(d), "="); name != "public" && name != "s-maxage" && name != "private" {
			directives = append(directives, d)
		}
	}
	h.Set("Cache-Control", strings.Join(directives, ", "))
}

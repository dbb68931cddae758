package dispatch

import (
	"net/http"
	"strings"
)

// MaxHeaderBytes limits the size of a request's headers over HTTP and gRPC.
const MaxHeaderBytes = 64 << 10

// OwnHeaders lists the request headers that the edge itself interprets, and may put into a transaction.
var OwnHeaders = []string{
	"Idempotency-Key", "Traceparent", "Tracestate", "X-Request-Id", "If-Match", "If-None-Match", "Prefer", "Rkcy-Reveal",
}

// perRequestKeys holds the metadata keys that apply to a single request. The requests in frames do not inherit them from
// their connection.
var perRequestKeys = map[string]bool{
	IdempotencyKey: true, IfMatchKey: true, IfNoneMatchKey: true, PreferKey: true, ExplainKey: true, RevealKey: true,
}

// ReturnedHeaders maps the response metadata keys that are passed to HTTP clients to their header names.
var ReturnedHeaders = map[string]string{
	TxnIDKey:    "Rkcy-Txn-Id",
	ReplayedKey: "Idempotent-Replayed",
	// The version of the instance that the request addressed.
	ETagKey: "Etag",
	// Set in response to a Prefer header.
	preferenceAppliedKey: "Preference-Applied",
	LocationKey:          "Location",
	// The trace that the request belongs to.
	"traceparent": "Traceparent",
}

// The methods of http.Header convert a name to its canonical spelling, which costs more than the lookup. The code that every
// request passes therefore uses these two functions.

// HeaderValue is http.Header.Get for a canonical name.
func HeaderValue(h http.Header, name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

// SetHeaderValue is http.Header.Set for a canonical name.
func SetHeaderValue(h http.Header, name, value string) { h[name] = []string{value} }

// SocketPath is the HTTP path of the WebSocket endpoint.
const SocketPath = "/v1/ws"

// HeaderTokens returns the comma-separated values of a header.
func HeaderTokens(h http.Header, name string) (out []string) {
	for _, line := range h.Values(name) {
		for t := range strings.SplitSeq(line, ",") {
			if t = strings.TrimSpace(t); t != "" {
				out = append(out, t)
			}
		}
	}
	return out
}

package edge

import (
	"context"
	"net/http"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/httpapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// WithErrorWriter returns a context in which write replaces the edge's format for the error of an HTTP request. If
// middleware (see Config.Wrap) passes that context on, this covers the errors of methods, those of [WriteError], and
// the edge's own refusals, such as an invalid token or an exceeded limit. Connect and gRPC-Web keep their formats, and
// so does a stream that has started.
//
// write gets the status that the edge would send, and the error as its client may see it. It must write both the
// status and the body. Headers such as Retry-After have been set.
func WithErrorWriter(ctx context.Context, write func(w http.ResponseWriter, status int, err *txn.Error)) context.Context {
	return httpapi.WithErrorWriter(ctx, write)
}

// WriteError responds to the request of a route with err, which must not be nil, as if a method had returned it. The
// edge chooses the status, logs what the caller must not see, and reports whether the request may have taken effect.
// The handler must write nothing else. If a part of a streamed response has been sent, the edge breaks the connection.
func WriteError(w http.ResponseWriter, r *http.Request, err error) { httpapi.WriteError(w, r, err) }

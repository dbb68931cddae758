package httpapi

import (
	"context"
	"errors"
	"net/http"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
)

type errorWriterKey struct{}

// WithErrorWriter implements edge.WithErrorWriter.
func WithErrorWriter(ctx context.Context, write dispatch.ErrorWriter) context.Context {
	return context.WithValue(ctx, errorWriterKey{}, write)
}

func errorWriterOf(ctx context.Context) dispatch.ErrorWriter {
	write, _ := ctx.Value(errorWriterKey{}).(dispatch.ErrorWriter)
	return write
}

type connWriterKey struct{}

// withMiddleware returns api within Config.Wrap.
func withMiddleware(wrap func(http.Handler) http.Handler, api http.Handler) http.Handler {
	wrapped := wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn, ok := r.Context().Value(connWriterKey{}).(http.ResponseWriter)
		if !ok { // the middleware has replaced the context
			conn = w
		}
		api.ServeHTTP(&appWriter{ResponseWriter: w, conn: conn, writeError: errorWriterOf(r.Context())}, r)
	}))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		wrapped.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), connWriterKey{}, w)))
	})
}

// appWriter is a ResponseWriter that comes from the application. Middleware commonly wraps the writer in a type without
// Flush or Unwrap, which would stall streams and disable the deadlines, so appWriter keeps a way to the connection.
type appWriter struct {
	http.ResponseWriter
	conn       http.ResponseWriter
	writeError dispatch.ErrorWriter // nil for the edge's own format
}

// Unwrap lets http.ResponseController reach the connection.
func (w *appWriter) Unwrap() http.ResponseWriter { return w.conn }

// Flush implements http.Flusher.
func (w *appWriter) Flush() { _ = w.FlushError() }

// FlushError is the method that http.ResponseController prefers to Flush.
func (w *appWriter) FlushError() error {
	err := http.NewResponseController(w.ResponseWriter).Flush()
	// If the middleware still holds the status back, a flush of the connection would send 200 in its place.
	if rec := recorderOf(w.conn); errors.Is(err, http.ErrNotSupported) && rec != nil && rec.Code != 0 {
		return http.NewResponseController(w.conn).Flush()
	}
	return err
}

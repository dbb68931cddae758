package dispatch

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// AccessLog logs one line per request. It never logs payloads, query strings or credentials.
type AccessLog struct {
	logger *slog.Logger
	level  slog.Level
	mode   telemetry.AccessLogMode
	seen   atomic.Uint64
}

func newAccessLog(mode string, logger *slog.Logger) (*AccessLog, error) {
	l := &AccessLog{logger: logger, level: slog.LevelInfo}
	var err error
	l.mode, err = telemetry.ParseAccessLogMode(mode)
	if err != nil {
		return nil, fmt.Errorf("AccessLog: %w", err)
	}
	if l.mode.Default {
		l.level = slog.LevelDebug
	}
	return l, nil
}

// enabled reports whether access logging is enabled at all.
func (l *AccessLog) enabled(ctx context.Context) bool {
	return (l.mode.Failed || l.mode.Every > 0) && l.logger.Enabled(ctx, l.level)
}

// shouldLog reports whether a finished request should be logged. It advances the sampling counter.
func (l *AccessLog) shouldLog(failed bool) bool {
	if failed {
		return l.mode.Failed
	}
	return l.mode.Every > 0 && (l.seen.Add(1)-1)%l.mode.Every == 0
}

// logEntry collects the fields of an HTTP request's log line while the request runs. Its setters do
// nothing on a nil entry; the entry is nil when logging is off.
type logEntry struct {
	mu        sync.Mutex
	protocol  string // protocol of a request to the connectServer, which is logged like a gRPC call
	txnID     string
	principal string
	end       codes.Code // final status of a stream or of a request to the connectServer, which the HTTP status does not show
}

type logEntryKey struct{}

// Begin attaches a new logEntry to ctx if logging is enabled.
func (l *AccessLog) Begin(ctx context.Context) context.Context {
	if !l.enabled(ctx) {
		return ctx
	}
	return context.WithValue(ctx, logEntryKey{}, &logEntry{})
}

func EntryOf(ctx context.Context) *logEntry {
	e, _ := ctx.Value(logEntryKey{}).(*logEntry)
	return e
}

func (e *logEntry) set(change func()) {
	if e != nil {
		e.mu.Lock()
		defer e.mu.Unlock()
		change()
	}
}

func (e *logEntry) SetProtocol(name string)       { e.set(func() { e.protocol = name }) }
func (e *logEntry) SetEnd(code codes.Code)        { e.set(func() { e.end = code }) }
func (e *logEntry) setPrincipal(p auth.Principal) { e.set(func() { e.principal = p.ID() }) }
func (e *logEntry) SetTransaction(id string) {
	if id != "" {
		e.set(func() { e.txnID = id })
	}
}

func TxnIDIn(st *status.Status) string {
	return outcome.Info(st).GetMetadata()[errdetail.TxnID]
}

func traceIDIn(traceparent string) string {
	if parts := strings.Split(traceparent, "-"); len(parts) == 4 {
		return parts[1]
	}
	return ""
}

// call logs a finished call, unless it is logged as an HTTP request.
func (l *AccessLog) call(r *RequestCtx) {
	conn := r.Conn
	if conn.Protocol == "" || !l.enabled(conn.Ctx) || !l.shouldLog(r.Status != nil) {
		return
	}
	e, name := &logEntry{txnID: lastValue(r.ResponseHeader, TxnIDKey)}, "/"+strings.TrimPrefix(r.Method, "/")
	if r.Target != nil {
		name = r.Target.Name
	}
	if who := cmp.Or(r.Client, conn.Client); who != nil {
		e.setPrincipal(who.principal)
	}
	e.SetTransaction(TxnIDIn(r.Status))
	l.write(conn.Ctx, e, len(r.Response), r.Start, conn.From, traceIDIn(lastValue(r.ResponseHeader, txnctx.HeaderTraceparent)),
		slog.String("protocol", conn.Protocol), slog.String("method", name), slog.String("code", r.Status.Code().String()))
}

// HTTP logs an HTTP request.
func (l *AccessLog) HTTP(w *Recorder, r *http.Request, start time.Time) {
	e := EntryOf(r.Context())
	if e == nil {
		return
	}
	code := w.Code
	if code == 0 { // nothing was written: net/http sends 200, unless the connection was upgraded
		code = http.StatusOK
		if r.URL.Path == SocketPath {
			code = http.StatusSwitchingProtocols
		}
	}
	e.mu.Lock()
	end, protocol := e.end, e.protocol
	e.mu.Unlock()
	if !l.shouldLog(code >= http.StatusBadRequest || end != codes.OK) {
		return
	}
	e.SetTransaction(w.Header().Get(ReturnedHeaders[TxnIDKey]))
	traceID := traceIDIn(w.Header().Get(ReturnedHeaders[txnctx.HeaderTraceparent]))
	line := []slog.Attr{
		slog.String("protocol", "http"), slog.String("method", r.Method), slog.String("path", r.URL.Path),
		slog.Int("code", code),
	}
	switch {
	case protocol != "" && (end != codes.OK || code < http.StatusBadRequest):
		// Otherwise connect-go rejected it, and only the HTTP status is known.
		line = []slog.Attr{slog.String("protocol", protocol), slog.String("method", r.URL.Path), slog.String("code", end.String())}
	case end != codes.OK:
		line = append(line, slog.String("ended", end.String()))
	}
	l.write(r.Context(), e, w.bytes, start, r.RemoteAddr, traceID, line...)
}

func (l *AccessLog) write(ctx context.Context, e *logEntry, bytes int, start time.Time, peer, traceID string, line ...slog.Attr) {
	e.mu.Lock()
	defer e.mu.Unlock()
	line = append(line, slog.Float64("ms", float64(time.Since(start).Round(time.Microsecond))/1e6), slog.Int("bytes", bytes),
		slog.String("peer", peer))
	for _, a := range []struct{ name, value string }{{"txn_id", e.txnID}, {"principal", e.principal}, {"trace_id", traceID}} {
		if a.value != "" {
			line = append(line, slog.String(a.name, a.value))
		}
	}
	l.logger.LogAttrs(ctx, l.level, "request", line...)
}

// Recorder records the status and size of a response, and adds the default headers.
type Recorder struct {
	http.ResponseWriter
	Code  int
	bytes int
	// Trace is the request's traceparent. It is echoed in the response unless the handler sets one.
	Trace string
	Entry *logEntry
}

func (w *Recorder) WriteHeader(code int) {
	if w.Code == 0 && code >= 200 {
		w.Code = code
		h := w.Header()
		SetHeaderValue(h, "X-Content-Type-Options", "nosniff")
		if HeaderValue(h, "Cache-Control") == "" {
			SetHeaderValue(h, "Cache-Control", "no-store")
		}
		if w.Trace != "" && w.Header().Get(ReturnedHeaders[txnctx.HeaderTraceparent]) == "" {
			w.Header().Set(ReturnedHeaders[txnctx.HeaderTraceparent], w.Trace)
		}
	}
	w.ResponseWriter.WriteHeader(code)
}

func (w *Recorder) Write(p []byte) (int, error) {
	if w.Code == 0 {
		w.WriteHeader(http.StatusOK)
	}
	n, err := w.ResponseWriter.Write(p)
	w.bytes += n
	return n, err
}

// Unwrap lets http.ResponseController reach the connection.
func (w *Recorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Flush implements http.Flusher.
func (w *Recorder) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

package httpapi

import (
	"bytes"
	"context"
	"net/http"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

const contentTypeLines = "application/x-ndjson"

// serveSubscription serves a subscription over HTTP as newline-delimited JSON.
func (g *Handler) serveSubscription(w http.ResponseWriter, r *http.Request, m *dispatch.Method, decode func(any) error) {
	if st := checkRequest(r); st != nil {
		fail(w, st)
		return
	}
	if r.Method == http.MethodHead { // the client would not read the stream, so it would never end
		w.Header().Set("Content-Type", contentTypeLines)
		w.WriteHeader(http.StatusOK)
		return
	}
	ctx := r.Context()
	timeout, st := timeoutIn(r.Header, 0)
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	if st == nil {
		// No body is expected. Read it anyway, so that a client that announces one and never sends
		// it times out.
		_, _, st = g.readBody(w, r, 0)
	}
	if st != nil {
		fail(w, st)
		return
	}
	g.serveLines(ctx, w, r, m, decode)
}

// serveLines writes a stream as newline-delimited JSON. Each message is a {"result": …} line; an
// error after the response has started is a final {"error": …} line.
func (g *Handler) serveLines(ctx context.Context, w http.ResponseWriter, r *http.Request, m *dispatch.Method, decode func(any) error) {
	out := &lineStream{
		LocalStream: dispatch.NewLocalStream(ctx, dispatch.HTTPOrigin("http", frame.JSON, r),
			dispatch.MetadataOf(r.Header, true), m, decode),
		w: w, control: http.NewResponseController(w), sendTimeout: g.Config.SlowReader, memory: g.Memory,
	}
	// Clear the server's request deadlines, because a stream can be silent for a long time. They
	// would end an HTTP/2 stream when they expire, and an HTTP/1.1 stream at its next write.
	_ = out.control.SetReadDeadline(time.Time{})
	_ = out.control.SetWriteDeadline(time.Time{})
	defer out.setWriteDeadline() // limits the writes that net/http makes after we return
	err := g.Stream(dispatch.EnclosedConn(out.Context()), m, out)
	if out.failed {
		panic(http.ErrAbortHandler) // a line may be partly written
	}
	st := status.New(codes.OK, "")
	if err != nil {
		st = rpcstatus.Complete(rpcstatus.Of(err))
	}
	dispatch.EntryOf(r.Context()).SetEnd(st.Code())
	switch {
	case err == nil:
		_ = out.begin() // an empty stream is not an error
	case !out.begun:
		fail(w, st)
	default:
		if text, err := protojson.Marshal(st.Proto()); err == nil {
			_ = out.line("error", text)
		}
	}
}

// lineStream writes a stream as newline-delimited JSON. Only the stream's handler uses it.
type lineStream struct {
	*dispatch.LocalStream
	w           http.ResponseWriter
	control     *http.ResponseController
	sendTimeout time.Duration
	memory      *dispatch.Memory
	begun       bool
	failed      bool
}

// SendHeader implements grpc.ServerStream.
func (l *lineStream) SendHeader(metadata.MD) error { return l.begin() }

// begin sends the response headers, unless they were already sent.
func (l *lineStream) begin() error {
	if l.begun {
		return nil
	}
	l.begun = true
	h := l.w.Header()
	h.Set("Content-Type", contentTypeLines)
	h.Set("Cache-Control", "no-store")
	h.Set("X-Accel-Buffering", "no") // stop proxies from buffering the stream
	l.setWriteDeadline()
	l.w.WriteHeader(http.StatusOK)
	return l.flush()
}

// setWriteDeadline sets the write deadline that disconnects a slow reader. flush clears it.
func (l *lineStream) setWriteDeadline() {
	_ = l.control.SetWriteDeadline(time.Now().Add(l.sendTimeout))
}

func (l *lineStream) flush() error {
	err := l.control.Flush()
	l.failed = l.failed || err != nil
	if err == nil {
		_ = l.control.SetWriteDeadline(time.Time{})
	}
	return err
}

// SendMsg implements grpc.ServerStream.
func (l *lineStream) SendMsg(m any) error {
	if err := l.Ctx.Err(); err != nil {
		return err
	}
	return l.memory.Send(l.Ctx, frame.JSON, m, func(text []byte) error {
		if err := l.begin(); err != nil {
			return err
		}
		return l.line("result", text)
	})
}

func (l *lineStream) line(name string, text []byte) error {
	l.setWriteDeadline()
	var b bytes.Buffer
	b.Grow(len(name) + len(text) + 8)
	b.WriteString(`{"` + name + `":`)
	b.Write(text)
	b.WriteString("}\n")
	if _, err := l.w.Write(b.Bytes()); err != nil {
		l.failed = true
		return err
	}
	return l.flush()
}

package httpapi

import (
	"context"
	"net/http"
	"slices"
	"sync"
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

// A stream of events sends comments, so that its client sees it open, and proxies keep it open. Until the first one, a
// method that fails can still choose the status.
const firstComment, commentInterval = time.Second, 15 * time.Second

// streamType returns the content type of the stream that answers r.
func streamType(r *http.Request) string {
	for _, accepted := range dispatch.HeaderTokens(r.Header, "Accept") {
		if dispatch.IsEventStream(accepted) {
			return dispatch.EventStream
		}
	}
	return contentTypeLines
}

// serveSubscription serves a subscription over HTTP.
func (g *Handler) serveSubscription(w http.ResponseWriter, r *http.Request, m *dispatch.Method, decode func(any) error) {
	if st := checkRequest(r); st != nil {
		fail(w, st)
		return
	}
	if r.Method == http.MethodHead { // the client would not read the stream, so it would never end
		w.Header().Set("Content-Type", streamType(r))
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
		_, _, st = g.readBody(w, r, dispatch.ClientOf(ctx, r.RemoteAddr), 0)
	}
	if st != nil {
		fail(w, st)
		return
	}
	g.serveLines(ctx, w, r, m, decode)
}

// serveLines writes a stream as newline-delimited JSON or, if the client asks for them, as server-sent events.
func (g *Handler) serveLines(ctx context.Context, w http.ResponseWriter, r *http.Request, m *dispatch.Method, decode func(any) error) {
	out := &lineStream{
		LocalStream: dispatch.NewLocalStream(ctx, dispatch.HTTPOrigin("http", frame.JSON, r),
			dispatch.MetadataOf(r.Header, true), m, decode),
		w: w, control: http.NewResponseController(w), sendTimeout: g.Config.SlowReader, memory: g.Memory, contentType: streamType(r),
	}
	// Clear the server's request deadlines, because a stream can be silent for a long time. They
	// would end an HTTP/2 stream when they expire, and an HTTP/1.1 stream at its next write.
	_ = out.control.SetReadDeadline(time.Time{})
	_ = out.control.SetWriteDeadline(time.Time{})
	defer out.setWriteDeadline() // limits the writes that net/http makes after we return
	stopComments := out.startComments()
	defer stopComments() // after a panic
	err := g.Stream(dispatch.EnclosedConn(out.Context()), m, out)
	stopComments()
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
		_ = out.write() // an empty stream is not an error
	case !out.begun:
		fail(w, st)
	default:
		if text, err := protojson.Marshal(st.Proto()); err == nil {
			_ = out.send(`{"error":`, "event: error\ndata: ", text)
		}
	}
}

// lineStream writes a stream as lines of JSON, or as server-sent events.
type lineStream struct {
	*dispatch.LocalStream
	contentType string
	sendTimeout time.Duration
	memory      *dispatch.Memory

	// mu guards the rest while there are comments, which come from a timer.
	mu            sync.Mutex
	w             http.ResponseWriter
	control       *http.ResponseController
	begun, failed bool
}

// startComments keeps a stream of events open until stop is called, which waits for any comment.
func (l *lineStream) startComments() (stop func()) {
	if l.contentType != dispatch.EventStream {
		return func() {}
	}
	stopped := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		for wait := firstComment; ; wait = commentInterval {
			select {
			case <-stopped:
				return
			case <-time.After(wait):
				_ = l.write([]byte(":\n")) // net/http ends the request's context if that fails
			}
		}
	})
	return sync.OnceFunc(func() {
		close(stopped)
		running.Wait()
	})
}

// SendHeader implements grpc.ServerStream.
func (l *lineStream) SendHeader(metadata.MD) error { return l.write() }

// SendMsg implements grpc.ServerStream.
func (l *lineStream) SendMsg(m any) error {
	if err := l.Ctx.Err(); err != nil {
		return err
	}
	return l.memory.Send(l.Ctx, frame.JSON, m, func(text []byte) error { return l.send(`{"result":`, "data: ", text) })
}

// send writes JSON, which has no line break, after the given start of a line or of an event.
func (l *lineStream) send(line, event string, text []byte) error {
	if l.contentType == dispatch.EventStream {
		return l.write([]byte(event), text, []byte("\n\n"))
	}
	return l.write([]byte(line), text, []byte("}\n"))
}

// write sends the response headers, unless they were already sent, and then the pieces.
func (l *lineStream) write(pieces ...[]byte) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.setWriteDeadline()
	if !l.begun {
		l.begun = true
		h := l.w.Header()
		h.Set("Content-Type", l.contentType)
		h.Set("Cache-Control", "no-store")
		h.Set("X-Accel-Buffering", "no") // stop proxies from buffering the stream
		l.w.WriteHeader(http.StatusOK)
	}
	if len(pieces) > 0 {
		_, err = l.w.Write(slices.Concat(pieces...))
	}
	if err == nil {
		err = l.control.Flush()
	}
	if err != nil {
		l.failed = true
		return err
	}
	_ = l.control.SetWriteDeadline(time.Time{})
	return nil
}

// setWriteDeadline sets the write deadline that disconnects a slow reader.
func (l *lineStream) setWriteDeadline() {
	_ = l.control.SetWriteDeadline(time.Now().Add(l.sendTimeout))
}

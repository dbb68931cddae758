package client

import (
	"context"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

const (
	// largeBytes is the size above which a message would delay the other calls on a stream.
	largeBytes = 16 << 10
	// frameBytes limits the size of a frame, unless the edge's limit is lower.
	frameBytes = 32 << 10
	// queuedFrames limits the frames that wait for an edge that is not reading.
	queuedFrames = 128
	// idBase is the base in which the numbers of calls are written as request IDs.
	idBase = 36
)

// shared is a stream that carries the unary calls to one edge. See docs/design/edge.md#the-call-stream.
//
// It is opening, open, retired or broken, and takes calls only while it is open.
type shared struct {
	// opener has the credentials with which the stream is opened.
	opener []frame.Field
	// retire ends the open state. The stream closes after its last call.
	retire context.CancelFunc
	end    context.CancelFunc // closes the stream; set by start
	wake   chan struct{}      // wakes the writer

	mu       sync.Mutex
	open     bool
	private  bool // it takes only calls with the opener's credentials
	bypassed bool // it takes no calls, because they are authenticated only as plain calls
	maxFrame int
	maxCalls int
	lastID   uint64
	waiting  map[uint64]*waiter
	large    map[string]bool // the methods that have returned a large response
	frames   [][]byte        // the unsent frames
	items    int             // number of requests and cancellations in the last frame
	spare    []byte          // the buffer of a frame that has been sent

	silentTicks int // see tick
	// expiry calls expire at expiresAt, unless that is zero. A timer for each call would double the cost of its wait.
	expiry    *time.Timer
	expiresAt time.Time
}

// waiter is what a call needs to wait on a stream. Calls reuse waiters.
type waiter struct {
	done     chan struct{} // receives one value, from whoever removes the waiter from shared.waiting
	response frame.Encoded // empty if the call has ended without one
	broken   error
	deadline time.Time // zero if the context of the call has it
	body     []byte    // the encoded request
	item     []byte    // the encoded envelope
}

func newWaiter() *waiter { return &waiter{done: make(chan struct{}, 1)} }

// errOverloaded rejects a call that would exceed the edge's limit for a stream. Sending it anyway would only lengthen the
// queue in which it waits for the same answer.
var errOverloaded = func() error {
	st, _ := status.New(codes.ResourceExhausted,
		"this client has as many calls in flight as the edge accepts; nothing was sent, try again later").
		WithDetails( // fails only for the code OK
			&errdetails.ErrorInfo{Reason: errreason.Overloaded, Domain: errreason.Domain},
			&errdetails.RetryInfo{RetryDelay: durationpb.New(time.Second)})
	return st.Err()
}()

// send queues a request, and returns its number. Without an error, 0 means that the request needs a plain call.
func (s *shared) send(r *frame.Request, w *waiter) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case !s.open || s.bypassed || s.large[r.Method] || s.private && !s.isOpener(r.Header):
		return 0, nil
	case len(s.waiting) >= s.maxCalls:
		return 0, errOverloaded
	case len(s.frames) >= queuedFrames:
		return 0, nil
	}
	s.lastID++
	var digits [16]byte
	numbered := *r
	numbered.ID = string(strconv.AppendUint(digits[:0], s.lastID, idBase))
	w.item = frame.AppendRequest(w.item[:0], &numbered)
	if len(w.item) > s.maxFrame {
		return 0, nil
	}
	s.waiting[s.lastID] = w
	s.expireAt(w.deadline)
	s.queue(w.item)
	return s.lastID, nil
}

// isOpener reports whether header has exactly the opener's credentials.
func (s *shared) isOpener(header []frame.Field) bool {
	n := 0
	for _, f := range header {
		if slices.Contains(s.opener, f) {
			n++
		} else if frame.IsCredential(f.Name) {
			return false
		}
	}
	return n == len(s.opener)
}

// queue appends an item to the last unsent frame, or to a new one. s.mu must be held.
func (s *shared) queue(item []byte) {
	if n := len(s.frames); n == 0 || s.items == frame.MaxItems || len(s.frames[n-1])+len(item) > s.maxFrame {
		s.frames, s.spare, s.items = append(s.frames, s.spare), nil, 0
		select {
		case s.wake <- struct{}{}:
		default:
		}
	}
	last := &s.frames[len(s.frames)-1]
	*last = append(*last, item...)
	s.items++
}

// wait returns the response to a call, or the status of gRPC for a call that has none.
func (s *shared) wait(ctx context.Context, id uint64, w *waiter) (frame.Encoded, error) {
	select {
	case <-w.done:
	case <-ctx.Done():
		s.mu.Lock()
		s.abandon(id, ctx.Err())
		s.mu.Unlock()
		<-w.done
	}
	response, err := w.response, w.broken
	w.response, w.broken = frame.Encoded{}, nil
	return response, err
}

// abandon ends a call with the error of a context, and cancels it at the edge, unless it has ended. s.mu must be held.
func (s *shared) abandon(id uint64, cause error) {
	w := s.waiting[id]
	if w == nil {
		return
	}
	delete(s.waiting, id)
	s.queue(frame.AppendCancel(nil, strconv.FormatUint(id, idBase)))
	s.endIfUnused()
	w.broken = status.FromContextError(cause).Err()
	w.done <- struct{}{}
}

// expireAt makes expire run by the given deadline, unless that is zero. s.mu must be held.
func (s *shared) expireAt(deadline time.Time) {
	if deadline.IsZero() || !s.expiresAt.IsZero() && !deadline.Before(s.expiresAt) {
		return
	}
	s.expiresAt = deadline
	wait := max(time.Until(deadline), time.Millisecond) // in an outage, one sweep ends many calls
	if s.expiry == nil {
		s.expiry = time.AfterFunc(wait, s.expire)
		return
	}
	s.expiry.Reset(wait)
}

// expire ends the calls whose deadline has passed.
func (s *shared) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expiresAt = time.Time{}
	now := time.Now()
	for id, w := range s.waiting {
		if w.deadline.IsZero() || w.deadline.After(now) {
			s.expireAt(w.deadline)
		} else {
			s.abandon(id, context.DeadlineExceeded)
		}
	}
}

// avoid makes further calls of a method bypass the stream.
func (s *shared) avoid(method string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.large[method] = true
}

// bypass makes all further calls bypass the stream. Unlike a retired stream, it is not replaced before its time.
func (s *shared) bypass() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bypassed = true
}

// start opens the stream for calls, unless the edge's response header lacks its limits.
func (s *shared) start(header metadata.MD, end context.CancelFunc) bool {
	maxFrame, _ := strconv.Atoi(strings.Join(header[frame.MaxBytesKey], ","))
	maxCalls, _ := strconv.Atoi(strings.Join(header[frame.MaxCallsKey], ","))
	if maxFrame <= 0 || maxCalls <= 0 {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open, s.private, s.end = true, len(header[frame.SameCredentialsKey]) > 0, end
	s.maxFrame, s.maxCalls = min(maxFrame, frameBytes), maxCalls
	s.waiting, s.large = map[uint64]*waiter{}, map[string]bool{}
	return true
}

// stop makes the stream refuse new calls. If broken is not nil, the waiting calls fail with it.
func (s *shared) stop(broken error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open = false
	s.endIfUnused()
	if broken == nil {
		return
	}
	for id, w := range s.waiting {
		delete(s.waiting, id)
		w.broken = broken
		w.done <- struct{}{}
	}
}

// endIfUnused closes a retired stream that has no calls left. s.mu must be held.
func (s *shared) endIfUnused() {
	if !s.open && len(s.waiting) == 0 {
		s.end()
		if s.expiry != nil {
			s.expiry.Stop()
		}
	}
}

// write sends frames until ctx ends or the stream breaks.
func (s *shared) write(ctx context.Context, stream grpc.ClientStream) {
	var frames [][]byte
	var raw frame.Raw
	for {
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}
		// The scheduler runs a goroutine that was just woken before all others, so each frame would have one call.
		// Let the callers that are already runnable add theirs.
		runtime.Gosched()
		s.mu.Lock()
		frames, s.frames = s.frames, frames[:0]
		if s.spare == nil {
			s.spare, raw = raw[:0], nil
		}
		s.mu.Unlock()
		for i := range frames {
			raw, frames[i] = frames[i], nil
			if stream.SendMsg(&raw) != nil {
				return // the reader gets the cause
			}
		}
	}
}

// read delivers responses until the stream ends, and then fails the calls that are left.
func (s *shared) read(stream grpc.ClientStream) {
	var raw frame.Raw
	var answered []*waiter
	var err error
	for err == nil {
		if err = stream.RecvMsg(&raw); err != nil {
			break
		}
		s.mu.Lock()
		s.silentTicks = 0
		err = frame.Responses(raw, func(text []byte, r frame.Encoded) {
			id, _ := strconv.ParseUint(string(text), idBase, 64) // no call has the number 0
			if w := s.waiting[id]; w != nil {
				delete(s.waiting, id)
				w.response = r
				answered = append(answered, w)
			}
		})
		s.endIfUnused()
		s.mu.Unlock()
		for _, w := range answered {
			w.done <- struct{}{}
		}
		answered = answered[:0]
	}
	// The status of the stream says nothing about its calls, so its code and details must not reach them.
	s.stop(status.Errorf(codes.Unavailable, "the stream has ended: %s", status.Convert(err).Message()))
}

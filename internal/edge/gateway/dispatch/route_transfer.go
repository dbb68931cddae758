package dispatch

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// minRate is the number of bytes that earn a transfer another second.
	minRate = 8 << 10
	// maxUploadMemory is what an end user's upload counts toward its memory at most. The edge cannot tell how much the
	// handler keeps, so this only limits the number of large uploads.
	maxUploadMemory = 512 << 10
	// freeWait is how long a transfer may wait for its client while it holds a connection to the database. After that, it
	// needs one of the edge's SlowHolders.
	freeWait = time.Second
	// SlowHolders is a third of an edge's connections for queries. Lists keep the rest.
	SlowHolders = 2
)

// TransferConfig describes the connection of a Transfer.
type TransferConfig struct {
	Writer http.ResponseWriter
	// Rest is the part of the request that has yet to be read, or nil.
	Rest io.Reader
	// Timeout limits a pause in the transfer, and the time for which it holds a connection to the database.
	Timeout time.Duration
	// Check, if not nil, repeats Config.CheckCall, so that a ban ends the transfer.
	Check func() error
	// SlowHolders has the capacity SlowHolders, and is shared by all transfers.
	SlowHolders chan struct{}
	// Request is the reservation of the HTTP request. Subscription is an empty one for the same caller, which can replace it.
	Request      *admission.Reservation
	Subscription admission.Reservation
	// Draining is closed when the edge stops.
	Draining <-chan struct{}
}

// Transfer moves the bytes of a route that streams. Such a call has no deadline. It ends instead when it falls behind
// minRate by its timeout, when its credentials end, or when it holds a connection to the database for too long.
//
// The first failure cancels the call's context, interrupts its I/O, and becomes its error. A Transfer is safe for
// concurrent use.
type Transfer struct {
	cfg     TransferConfig
	control *http.ResponseController
	cancel  context.CancelCauseFunc
	// pay charges for bytes, and waits while the caller's budget is low.
	pay func(n int) error
	// using is held for reading during I/O. The handler may outlast its request, and must then not reach the connection.
	using sync.RWMutex
	// writing keeps heartbeats apart from the handler's writes, and guards the next two fields.
	writing sync.Mutex
	// takesComment is true if a stream of events has begun, and is not in the middle of a line.
	takesComment, inLine bool

	mu  sync.Mutex
	err error
	// receiving is true until the whole request has been read, and sending from the header of the response on.
	receiving, sending, closed bool
	// watchdog fails the transfer at the deadline.
	watchdog *time.Timer
	deadline time.Time
	received int
	memory   admission.Reservation
	// sendsEvents is set by becomeSubscription, before the first write.
	sendsEvents bool
	// queries counts the connections to the database that the handler holds. waited is its time in I/O meanwhile.
	queries      int
	waited       time.Duration
	isSlowHolder bool
}

// NewTransfer returns the transfer of the request with the context ctx, and the context for its call. The caller must
// call Close.
func NewTransfer(ctx context.Context, cfg TransferConfig) (context.Context, *Transfer) {
	t := &Transfer{cfg: cfg, control: http.NewResponseController(cfg.Writer), receiving: cfg.Rest != nil}
	ctx, t.cancel = context.WithCancelCause(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deadline = time.Now().Add(cfg.Timeout)
	t.watchdog = time.AfterFunc(cfg.Timeout, func() {
		_ = t.fail(txn.Errorf(errcode.DeadlineExceeded, "the transfer has stalled, or is too slow"))
	})
	context.AfterFunc(ctx, func() { _ = t.failure(ctx) })
	return ctx, t
}

// attach charges the transfer to the caller of ctx, which is the context of the handler.
func (t *Transfer) attach(ctx context.Context) {
	account := budget.From(ctx)
	t.pay = func(n int) error {
		_ = account.Spend(ctx, budget.Streamed(n)) // it fails only if ctx has ended
		return t.failure(ctx)
	}
	if ClientOf(ctx, "").untrusted {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.memory = admission.EmptyFrom(ctx)
	}
}

// Err returns the error with which the transfer has failed, or nil.
func (t *Transfer) Err() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.err
}

// failure is like Err, but first fails the transfer if ctx has ended.
func (t *Transfer) failure(ctx context.Context) error {
	if cause := CredentialsError(ctx); cause != nil {
		return t.fail(txn.Errorf(errcode.Unauthenticated, "%s", cause))
	}
	if ctx.Err() != nil {
		return t.fail(ctx.Err())
	}
	return t.Err()
}

// fail ends the transfer, and returns its first error.
func (t *Transfer) fail(err error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err != nil {
		return t.err
	}
	t.err = err
	t.cancel(err)
	if t.closed { // the connection may serve another request by now
		return err
	}
	if t.receiving {
		_ = t.control.SetReadDeadline(time.Now())
	}
	if t.sending { // otherwise the client can still get the error
		_ = t.control.SetWriteDeadline(time.Now())
	}
	return err
}

// Read implements io.Reader for the rest of the request.
func (t *Transfer) Read(p []byte) (n int, err error) {
	if t.cfg.Rest == nil {
		return 0, io.EOF
	}
	failure := t.use(func() (int, error) {
		n, err = t.cfg.Rest.Read(p)
		if err != nil && !errors.Is(err, io.EOF) {
			return n, BodyError(err).Err()
		}
		return n, t.noteReceived(n, err != nil)
	})
	if failure != nil {
		return 0, failure
	}
	return n, err
}

func (t *Transfer) noteReceived(n int, last bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.received += n
	if last && t.receiving {
		t.receiving = false
		t.deadline = time.Now().Add(t.cfg.Timeout) // the write must not get only what a slow client has left
	}
	return t.memory.Resize(admission.Bytes, min(t.received, maxUploadMemory)).Err()
}

// begin calls sendHeader, unless the transfer has failed.
func (t *Transfer) begin(sendHeader func()) error {
	return t.use(func() (int, error) {
		t.mu.Lock()
		err := t.err
		t.sending = err == nil
		t.mu.Unlock()
		if err == nil {
			sendHeader()
		}
		return 0, err
	})
}

func (t *Transfer) write(p []byte, flush bool) error {
	t.writing.Lock()
	defer t.writing.Unlock()
	if len(p) > 0 {
		t.inLine = p[len(p)-1] != '\n'
	}
	t.takesComment = t.sendsEvents && !t.inLine
	return t.send(p, flush)
}

func (t *Transfer) send(p []byte, flush bool) error {
	return t.use(func() (int, error) {
		n, err := t.cfg.Writer.Write(p)
		if err == nil && flush {
			err = t.control.Flush()
		}
		if err != nil && !errors.Is(err, http.ErrNotSupported) {
			return n, txn.Errorf(errcode.Cancelled, "the response cannot be sent%s", staffnote.New("%v", err))
		}
		return n, nil
	})
}

// use runs an operation on the connection, and charges for the bytes that it has moved.
func (t *Transfer) use(operation func() (n int, _ error)) error {
	t.using.RLock()
	defer t.using.RUnlock()
	if err := t.Err(); err != nil {
		return err
	}
	if t.cfg.Check != nil {
		if err := t.cfg.Check(); err != nil {
			return t.fail(err)
		}
	}
	endWait := t.beginWait()
	defer endWait()
	n, err := operation()
	t.extend(n)
	if paid := t.pay(n); err == nil {
		err = paid
	}
	if err != nil {
		return t.fail(err)
	}
	return nil
}

// extend moves the deadline after n bytes. Time cannot be saved up, so no pause is longer than the timeout.
func (t *Transfer) extend(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err != nil {
		return
	}
	left := min(time.Until(t.deadline)+time.Duration(n)*time.Second/minRate, t.cfg.Timeout)
	if t.sendsEvents && n > 0 {
		left = t.cfg.Timeout
	}
	t.deadline = time.Now().Add(left)
	t.watchdog.Reset(left)
	_ = t.control.SetWriteDeadline(t.deadline.Add(WriteGrace))
}

// holdConnection implements txnctx.QueryHook.
func (t *Transfer) holdConnection() (released func()) {
	limit := time.AfterFunc(t.cfg.Timeout, func() { t.failHolder(errcode.DeadlineExceeded, "the transfer has taken too long") })
	t.mu.Lock()
	defer t.mu.Unlock()
	t.queries++
	return func() {
		limit.Stop()
		t.mu.Lock()
		defer t.mu.Unlock()
		t.queries--
		if t.queries > 0 {
			return
		}
		t.waited = 0
		if t.isSlowHolder {
			t.isSlowHolder = false
			<-t.cfg.SlowHolders
		}
	}
}

// beginWait is called before I/O, and returns the function to call after it. It enforces freeWait.
func (t *Transfer) beginWait() (end func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queries == 0 || t.isSlowHolder {
		return func() {}
	}
	began := time.Now()
	timer := time.AfterFunc(freeWait-t.waited, func() {
		if !t.becomeSlowHolder() {
			t.failHolder(errcode.ResourceExhausted, "too many slow transfers are running; try again later")
		}
	})
	return func() {
		timer.Stop()
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.queries > 0 {
			t.waited += time.Since(began)
		}
	}
}

// becomeSlowHolder reports whether the transfer may go on waiting for its client.
func (t *Transfer) becomeSlowHolder() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queries == 0 || t.isSlowHolder {
		return true
	}
	select {
	case t.cfg.SlowHolders <- struct{}{}:
		t.isSlowHolder = true
	default:
	}
	return t.isSlowHolder
}

func (t *Transfer) failHolder(code errcode.Code, message string) {
	_ = t.fail(txn.Errorf(code, "%s%s", message,
		staffnote.New("the route holds a connection to the database for too long; query a page at a time, and send it after the query")))
}

// Close waits for any I/O, and returns the connection to the caller. sending reports whether the response has begun,
// and receiving whether a part of the request is unread.
func (t *Transfer) Close() (sending, receiving bool) {
	if !t.using.TryLock() { // a goroutine of the handler is still at work
		_ = t.fail(context.Canceled)
		t.using.Lock()
	}
	defer t.using.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	if t.err == nil {
		t.err = context.Canceled
		_ = t.control.SetWriteDeadline(time.Now().Add(t.cfg.Timeout + WriteGrace)) // for the last piece
	}
	if t.receiving { // net/http reads on before it closes the connection
		_ = t.control.SetReadDeadline(time.Now().Add(Grace))
	}
	t.cancel(nil)
	t.watchdog.Stop()
	t.memory.Release()
	t.cfg.Subscription.Release()
	return t.sending, t.receiving
}

// BodyError returns the status for an error in reading the body of a request.
func BodyError(err error) *status.Status {
	if st, ok := status.FromError(err); ok {
		return st
	}
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return rpcstatus.TooLarge(tooLarge.Limit)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return rpcstatus.New(codes.InvalidArgument, "", nil, "the body did not arrive in time")
	}
	cause := err
	if network, ok := errors.AsType[*net.OpError](err); ok { // its text has the addresses of the edge and of its proxy
		cause = network.Err
	}
	return rpcstatus.New(codes.InvalidArgument, "", nil, "the body could not be read: %v", cause)
}

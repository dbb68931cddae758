package dispatch

import (
	"context"
	"log/slog"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const (
	// SmallBytes is the size up to which a response is always sent.
	SmallBytes = admission.SmallBytes
	// Copies estimates how often a message is in memory while it is decoded, masked and encoded again.
	Copies = 4
)

// Untrusted reports whether the client's requests count toward its memory.
func (c *Client) Untrusted() bool { return c.untrusted }

// Memory reserves admission.Bytes for messages: unsent responses, and the requests of end users. See
// docs/design/edge.md#memory.
type Memory struct {
	*admission.Table
	MaxRequest, MaxResponse int
	logger                  *slog.Logger
}

// ReserveResponse admits a response of n bytes, or returns the status to send instead.
func (m *Memory) ReserveResponse(who *Client, n int) (admission.Reservation, *status.Status) {
	switch {
	case n <= SmallBytes:
		return admission.Reservation{}, nil
	case n > m.MaxResponse:
		return admission.Reservation{}, responseTooLarge(int64(m.MaxResponse))
	}
	return m.Reserve(who.Account, admission.Cost{admission.Bytes: n})
}

func responseTooLarge(limit int64) *status.Status {
	return rpcstatus.New(codes.ResourceExhausted, errreason.TooLarge, map[string]string{errdetail.LimitBytes: strconv.FormatInt(limit, 10)},
		"the response would be larger than %d bytes, the limit; ask for less at once", limit)
}

// admitResponse reserves the memory for the response of a successful call, or returns the status to send instead.
func (m *Memory) admitResponse(r *RequestCtx) *status.Status {
	if r.Conn.Discards {
		r.Response = nil
	}
	if len(r.Response) <= SmallBytes {
		return nil
	}
	r.reservation.Force(admission.Bytes, 0) // the response replaces the request, and the copies from which it was made
	reader := r.Client
	if r.Conn.Reader != nil {
		reader = r.Conn.Reader
	}
	unsent, st := m.ReserveResponse(reader, len(r.Response))
	if st != nil && !r.Target.ReadOnly {
		return rpcstatus.Unfinished(st) // a plain rejection would claim that the call had no effect
	}
	r.Unsent = &unsent
	if r.Conn.written != nil {
		context.AfterFunc(r.Conn.written, unsent.Release)
	}
	return st
}

// Reserve takes the memory for n more bytes of the response to the unary call with the context ctx. A method whose
// caller chooses the size of the response calls it as that grows, on the method's own goroutine, and returns its error.
func Reserve(ctx context.Context, n int) error {
	call, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream)
	if !ok {
		return nil
	}
	r, weight := call.r, 1
	if r.Client.untrusted {
		weight = Copies
	}
	r.collected += n
	if limit := call.maxResponse / weight; r.collected > limit {
		return responseTooLarge(int64(limit)).Err()
	}
	return r.reservation.Grow(admission.Bytes, weight*n).Err()
}

// Send encodes a message of the stream with the context ctx, and reserves its memory until write returns.
func (m *Memory) Send(ctx context.Context, codec frame.Codec, message any, write func([]byte) error) error {
	data, err := EncodeAny(codec, message, m.logger)
	if err != nil {
		return err
	}
	if len(data) > SmallBytes {
		reservation, st := m.ReserveResponse(ClientOf(ctx, connectionOf(ctx)), len(data))
		if st != nil {
			return st.Err()
		}
		defer reservation.Release()
	}
	return write(data)
}

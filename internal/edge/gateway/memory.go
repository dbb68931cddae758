package gateway

import (
	"context"
	"log/slog"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

const (
	// smallBytes is the size up to which a response is always sent.
	smallBytes = admission.SmallBytes
	// copies estimates how often a message is in memory while it is decoded, masked and encoded again.
	copies = 4
)

// memory reserves admission.Bytes for messages: unsent responses, and the requests of end users. See
// docs/design/edge.md#memory.
type memory struct {
	*admission.Table
	maxRequest, maxResponse int
	logger                  *slog.Logger
}

// reserveResponse admits a response of n bytes, or returns the status to send instead.
func (m *memory) reserveResponse(who *client, n int) (admission.Reservation, *status.Status) {
	switch {
	case n <= smallBytes:
		return admission.Reservation{}, nil
	case n > m.maxResponse:
		return admission.Reservation{}, responseTooLarge(m.maxResponse)
	}
	return m.Reserve(who.account, admission.Cost{admission.Bytes: n})
}

func responseTooLarge(limit int) *status.Status {
	return newStatus(codes.ResourceExhausted, errreason.TooLarge, map[string]string{errdetail.LimitBytes: strconv.Itoa(limit)},
		"the response would be larger than %d bytes, the limit of this edge; ask for less at once", limit)
}

// admitResponse reserves the memory for the response of a successful call, or returns the status to send instead.
func (m *memory) admitResponse(r *RequestCtx) *status.Status {
	if r.conn.discards {
		r.Response = nil
	}
	if len(r.Response) <= smallBytes {
		return nil
	}
	r.reservation.Force(admission.Bytes, 0) // the response replaces the request, and the copies from which it was made
	reader := r.client
	if r.conn.reader != nil {
		reader = r.conn.reader
	}
	unsent, st := m.reserveResponse(reader, len(r.Response))
	if st != nil && !r.method.readOnly {
		return unfinished(st) // a plain rejection would claim that the call had no effect
	}
	r.unsent = &unsent
	if r.conn.written != nil {
		context.AfterFunc(r.conn.written, unsent.Release)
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
	if r.client.untrusted {
		weight = copies
	}
	r.collected += n
	if limit := call.maxResponse / weight; r.collected > limit {
		return responseTooLarge(limit).Err()
	}
	return r.reservation.Grow(admission.Bytes, weight*n).Err()
}

// send encodes a message of the stream with the context ctx, and reserves its memory until write returns.
func (m *memory) send(ctx context.Context, codec frame.Codec, message any, write func([]byte) error) error {
	data, err := encodeAny(codec, message, m.logger)
	if err != nil {
		return err
	}
	if len(data) > smallBytes {
		reservation, st := m.reserveResponse(clientOf(ctx, connectionOf(ctx)), len(data))
		if st != nil {
			return st.Err()
		}
		defer reservation.Release()
	}
	return write(data)
}

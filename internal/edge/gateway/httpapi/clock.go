package httpapi

import (
	"context"
	"net/http"
	"time"

	"connectrpc.com/connect"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Clock implements rkcy.edge.v1.ClockService. It needs no credentials and no admission.
type Clock struct {
	edgev1.UnimplementedClockServiceServer
	Now func() time.Time
}

// GetTime implements edgev1.ClockServiceServer.
func (c Clock) GetTime(context.Context, *edgev1.GetTimeRequest) (*edgev1.GetTimeResponse, error) {
	return &edgev1.GetTimeResponse{UnixMs: c.Now().UnixMilli()}, nil
}

// handler serves GetTime on the HTTP port.
func (c Clock) handler() http.Handler {
	const maxBytes = 1 << 10 // the request is empty
	return http.MaxBytesHandler(connect.NewUnaryHandlerSimple(edgev1.ClockService_GetTime_FullMethodName, c.GetTime,
		withBoundedGzip(maxBytes), connect.WithIdempotency(connect.IdempotencyNoSideEffects)), maxBytes)
}

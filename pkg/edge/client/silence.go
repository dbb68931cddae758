package client

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// A call may wait for a long time at a healthy edge, so the client pings the edge to tell a slow call from a frozen process or
// a lost host. gRPC's own pings do not suffice: they are at least 10 s apart, and a proxy answers them by itself.

// errNoPong ends the calls that wait at an edge that has not answered a ping.
var errNoPong = status.Error(codes.Unavailable, "a ping was not answered in time")

// ticksPerSilence is the number of times that a stream is checked within Config.MaxSilence.
const ticksPerSilence = 5

// watch breaks the stream once calls have waited for about maxSilence without any frame from the edge. It returns
// then, or when ctx ends.
func (s *shared) watch(ctx context.Context, maxSilence time.Duration) {
	// Counting ticks instead of time keeps a client that was frozen itself from blaming the edge.
	ticker := time.NewTicker(max(maxSilence/ticksPerSilence, time.Millisecond))
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		if s.tick() >= ticksPerSilence {
			s.stop(errNoPong)
			return
		}
	}
}

// tick returns the number of ticks for which calls have waited since the edge's last frame. It pings the edge at the
// second, so a busy stream and an idle one carry no pings.
func (s *shared) tick() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting) == 0 {
		s.silentTicks = 0
		return 0
	}
	s.silentTicks++
	if s.silentTicks == 2 {
		s.queue(frame.AppendCancel(nil, "0")) // no call has this number, so the edge responds at once
	}
	return s.silentTicks
}

// watchPlain returns a context for a plain call on conn. Its cause is errNoPong once the call has waited for maxSilence,
// and the edge has not answered a ping during the second half of that time. The caller must call stop.
func watchPlain(ctx context.Context, conn *grpc.ClientConn, maxSilence time.Duration) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	done := make(chan struct{})
	timer := time.AfterFunc(maxSilence/2, func() { // most calls end before this, and need no goroutine
		defer close(done)
		for ctx.Err() == nil {
			round, end := context.WithTimeoutCause(ctx, maxSilence/2, errNoPong)
			_, err := edgev1.NewClockServiceClient(conn).GetTime(round, &edgev1.GetTimeRequest{})
			<-round.Done()
			end()
			if status.Code(err) == codes.DeadlineExceeded { // any other error is an answer, or ends the call too
				cancel(context.Cause(round))
			}
		}
	})
	return ctx, func() {
		cancel(nil)
		if !timer.Stop() {
			<-done
		}
	}
}

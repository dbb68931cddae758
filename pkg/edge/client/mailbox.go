package client

import (
	"errors"
	"sync"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// These limits apply to the queued parts of one stream. A single part may be of any size.
const (
	waitingParts = 64
	waitingBytes = 4 << 20
)

// errBehind reports that a stream's queue overflowed. It is returned after the queued parts have
// been delivered, so the stream can resume after them.
var errBehind = errors.New("the stream's receiver has fallen behind")

// slowReader is the reason with which an edge ends a stream that the client does not read.
const slowReader = "SLOW_READER"

// isBehind reports whether a stream ended because its receiver was too slow.
func isBehind(err error) bool {
	if errors.Is(err, errBehind) {
		return true
	}
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok && info.GetReason() == slowReader {
			return true
		}
	}
	return false
}

// mailbox queues the incoming frames of one request. Adding a frame never blocks, so a slow
// receiver cannot stall the connection's reader.
type mailbox struct {
	wake chan struct{} // capacity 1

	mu     sync.Mutex
	frames []*edgev1.ServerFrame
	bytes  int
	over   bool // the queue overflowed; later frames are dropped
}

func newMailbox() *mailbox { return &mailbox{wake: make(chan struct{}, 1)} }

// put queues a frame. It returns false for the frame that overflows the queue, so that the caller
// can cancel the stream.
func (m *mailbox) put(f *edgev1.ServerFrame) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.over {
		return true
	}
	size := proto.Size(f)
	if f.GetPart() != nil && len(m.frames) > 0 && (len(m.frames) >= waitingParts || m.bytes+size > waitingBytes) {
		m.over = true
	} else {
		m.frames = append(m.frames, f)
		m.bytes += size
	}
	select {
	case m.wake <- struct{}{}:
	default:
	}
	return !m.over
}

// take returns the next frame, or nil if the queue is empty. over reports that the queue is empty
// and has overflowed, so no more frames will arrive.
func (m *mailbox) take() (f *edgev1.ServerFrame, over bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.frames) == 0 {
		return nil, m.over
	}
	f, m.frames[0] = m.frames[0], nil
	m.frames = m.frames[1:]
	m.bytes -= proto.Size(f)
	return f, false
}

package dispatch

import (
	"context"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
)

// EventStream is the content type of server-sent events.
const EventStream = "text/event-stream"

// IsEventStream reports whether a content type, which may have parameters, is EventStream.
func IsEventStream(contentType string) bool {
	name, _, _ := strings.Cut(contentType, ";")
	return strings.EqualFold(strings.TrimSpace(name), EventStream)
}

// becomeSubscription lifts the minimum rate for a stream of events. Such a stream can last for days, so it gives up its
// place among the requests for one among the subscriptions, and a stopping edge does not wait for it. ctx is the context
// of the handler.
func (t *Transfer) becomeSubscription(ctx context.Context) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err != nil { // Close may have released the reservations
		return t.err
	}
	if st := t.cfg.Subscription.Grow(admission.Subscriptions, 1); st != nil {
		return st.Err()
	}
	t.cfg.Request.Release()
	t.sendsEvents = true
	go func() {
		select {
		case <-t.cfg.Draining:
			_ = t.fail(reconnect().Err())
		case <-ctx.Done():
		}
	}()
	return nil
}

// heartbeat sends a comment if the transfer is a stream of events that has begun, and is not in the middle of a line. t
// may be nil.
func (t *Transfer) heartbeat() {
	if t == nil {
		return
	}
	t.writing.Lock()
	defer t.writing.Unlock()
	if t.takesComment {
		_ = t.send([]byte(":\n"), true) // a failure ends the handler's context
	}
}

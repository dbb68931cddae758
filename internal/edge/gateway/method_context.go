package gateway

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// methodContext is the context of a hand-written method that may write. Such a method can run several transactions, and
// a client must not be able to choose how many. The context therefore ends with the client's only until the method
// begins to write. From then on, it ends at its own deadline, or when the server cuts its requests off.
type methodContext struct {
	// Context has the values of the client's context, and never ends.
	context.Context //nolint:containedctx // this type is a context
	// end is done when this context is, and its cause is this context's error.
	end context.Context //nolint:containedctx // this type is a context
	// clientDeadline is the deadline of the client's context, or the zero time.
	clientDeadline time.Time
	// detach stops following the client's context. It returns false if that has ended, or if it was called before.
	detach func() bool
}

// newMethodContext returns a context whose deadline is the client's, but at least the default timeout away.
func (c *calls) newMethodContext(client context.Context) (_ *methodContext, release func()) {
	m := &methodContext{Context: context.WithoutCancel(client)}
	m.clientDeadline, _ = client.Deadline()
	end, cancel := context.WithCancelCause(m.Context)
	end, stop := context.WithTimeout(end, max(c.cfg.DefaultTimeout, time.Until(m.clientDeadline)))
	m.end, m.detach = end, context.AfterFunc(client, func() { cancel(client.Err()) })
	go func() {
		select {
		case <-c.cutOff:
			cancel(nil)
		case <-end.Done():
		}
	}()
	return m, func() {
		m.detach()
		stop()
	}
}

func (m *methodContext) Deadline() (time.Time, bool) { return m.end.Deadline() }

func (m *methodContext) Done() <-chan struct{} { return m.end.Done() }

func (m *methodContext) Err() error { return context.Cause(m.end) }

// contextFor returns the context in which to run a step of a request. It must be called for every step that may write.
func (o *requestOptions) contextFor(ctx context.Context, step txn.Step) (context.Context, context.CancelFunc) {
	m := o.method
	if m == nil || step.ReadOnly() {
		return ctx, func() {}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.detached:
	case step.Final && !m.clientDeadline.IsZero(): // the only write, so the client cannot leave the method half done
		return context.WithDeadline(ctx, m.clientDeadline)
	case m.detach():
		o.detached = true
	default:
		<-m.Done() // the client has left, so the step must not be submitted
		return m, func() {}
	}
	return ctx, func() {}
}

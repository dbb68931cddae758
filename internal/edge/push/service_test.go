package push_test

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
)

// eventStream is a server stream that passes sent events to a channel.
type eventStream[E any] struct {
	grpc.ServerStream
	ctx    context.Context //nolint:containedctx // the stream's Context method returns this field
	events chan *E
}

func (s eventStream[E]) Context() context.Context { return s.ctx }

func (s eventStream[E]) Send(e *E) error {
	select {
	case s.events <- e:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s eventStream[E]) SendMsg(m any) error {
	if p, ok := m.(*gateway.Prepared); ok {
		m = p.Message()
	}
	return s.Send(m.(*E))
}

func newService(t testing.TB, log *fakeLog, change func(*push.Config)) *push.Service {
	t.Helper()
	cfg := push.Config{
		InstanceType: func(string) protoreflect.FullName { return "google.protobuf.StringValue" },
		Current:      func(context.Context, string, string) (uint64, []byte, error) { return 0, nil, nil },
	}
	if change != nil {
		change(&cfg)
	}
	s := push.New(cfg)
	s.Start(log)
	t.Cleanup(s.Close)
	return s
}

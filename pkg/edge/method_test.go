package edge_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// handWritten is an edge with one hand-written method, on top of an owner.
type handWritten struct {
	*owner
	runner txn.Runner
	conn   *grpc.ClientConn
	// ended receives the error of each call of the method.
	ended chan error
}

func startHandWritten(t *testing.T, method func(ctx context.Context, h *handWritten) error) *handWritten {
	t.Helper()
	if err := registerLab(); err != nil {
		t.Fatal(err)
	}
	h := &handWritten{owner: newOwner(t), ended: make(chan error, 1)}
	h.runner = gateway.Runner{Runner: h.owner}
	call := func(ctx context.Context, in any) (any, error) {
		err := method(ctx, h)
		h.ended <- err
		return in, err
	}
	desc := &grpc.ServiceDesc{ServiceName: "lab.edge.v1.Lab", HandlerType: (*any)(nil), Methods: []grpc.MethodDesc{{
		MethodName: "Echo",
		Handler: func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
			in := &wrapperspb.StringValue{}
			if err := decode(in); err != nil {
				return nil, err
			}
			return intercept(ctx, in, &grpc.UnaryServerInfo{FullMethod: "/lab.edge.v1.Lab/Echo"}, call)
		},
	}}}
	h.conn = startServices(t, edge.Config{}, gateway.Service{Register: func(r grpc.ServiceRegistrar) { r.RegisterService(desc, h) }}).conn()
	return h
}

// call calls the method with the given headers, and returns the response's headers.
func (h *handWritten) call(ctx context.Context, headers ...string) (md metadata.MD, err error) {
	ctx = metadata.AppendToOutgoingContext(ctx, headers...)
	err = h.conn.Invoke(ctx, "/lab.edge.v1.Lab/Echo", &wrapperspb.StringValue{}, &wrapperspb.StringValue{}, grpc.Header(&md))
	return md, err
}

func touch(key string) txn.TypedStep[*rpgv1.Player] {
	return rpgv1.PlayerUpdate(&rpgv1.Player{Id: key}, txn.AllFields)
}

func (h *handWritten) do(ctx context.Context, step txn.TypedStep[*rpgv1.Player]) error {
	_, err := txn.Do(ctx, h.runner, step)
	return err
}

func TestRespondAsyncAppliesOnlyToTheFinalTransaction(t *testing.T) {
	for _, final := range []bool{false, true} {
		h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
			if err := h.do(ctx, touch("a")); err != nil {
				return err
			}
			second := touch("b")
			second.Step.Final = final
			return h.do(ctx, second)
		})
		md, err := h.call(t.Context(), edge.PreferKey, "respond-async")
		if pending := len(md.Get(edge.LocationKey)) > 0; err != nil || h.count() != 2 || pending != final {
			t.Errorf("final %v: %d transactions, and the response %v, %v", final, h.count(), md, err)
		}
	}
}

func TestClientCannotStopMethodBetweenItsWrites(t *testing.T) {
	do := func(ctx context.Context, h *handWritten) error { return h.do(ctx, touch("a")) }
	submit := func(ctx context.Context, h *handWritten) error {
		_, err := txn.Submit(ctx, h.runner, touch("a"))
		return err
	}
	for name, c := range map[string]struct {
		first  func(context.Context, *handWritten) error
		prefer string // if empty, the client cancels its call instead
	}{"timeout": {do, "wait=1"}, "cancellation": {do, ""}, "cancellation after Submit": {submit, ""}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			client, cancel := context.WithCancel(t.Context())
			defer cancel()
			h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
				if err := c.first(ctx, h); err != nil {
					return err
				}
				if c.prefer == "" {
					cancel()
				}
				select { // I/O between the writes, for longer than the client waits
				case <-ctx.Done():
					return ctx.Err()
				case <-time.After(1100 * time.Millisecond):
				}
				return h.do(ctx, touch("b").Final())
			})
			_, _ = h.call(client, edge.PreferKey, c.prefer)
			if err := <-h.ended; err != nil || h.count() != 2 {
				t.Errorf("the method ran %d transactions: %v", h.count(), err)
			}
		})
	}
}

func TestClientStopsMethodBeforeItsFirstWrite(t *testing.T) {
	t.Parallel()
	h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
		<-ctx.Done()
		return h.do(ctx, touch("a"))
	})
	if _, err := h.call(t.Context(), edge.PreferKey, "wait=1"); status.Code(err) != codes.DeadlineExceeded || h.count() > 0 {
		t.Errorf("the method ran %d transactions: %v", h.count(), err)
	}
}

// If-Match must not let a client choose one of a method's writes.
func TestConditionDecidesAboutAllWrites(t *testing.T) {
	for name, c := range map[string]struct {
		method func(context.Context, *handWritten) error
		want   codes.Code
	}{
		"the method continues after an error": {func(ctx context.Context, h *handWritten) error {
			return errors.Join(h.do(ctx, touch("a")), h.do(ctx, touch("b")))
		}, codes.FailedPrecondition},
		"the method submits its first write": {func(ctx context.Context, h *handWritten) error {
			if _, err := txn.Submit(ctx, h.runner, touch("b")); err != nil {
				return err
			}
			return h.do(ctx, touch("a"))
		}, codes.InvalidArgument},
	} {
		h := startHandWritten(t, c.method)
		h.set("a", 3)
		h.set("b", 2)
		if _, err := h.call(t.Context(), edge.IfMatchKey, `"2"`); status.Code(err) != c.want || h.version("a") != 3 || h.version("b") != 2 {
			t.Errorf("%s: versions %d and %d: %v", name, h.version("a"), h.version("b"), err)
		}
	}
}

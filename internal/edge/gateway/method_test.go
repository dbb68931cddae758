package gateway_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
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
	h.runner = dispatch.Runner{Runner: h.owner}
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
	h.conn = startServices(t, edge.Config{}, dispatch.Service{Register: func(r grpc.ServiceRegistrar) {
		r.RegisterService(desc,
			h)
	}}).conn()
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
			step := touch("b")
			step.Step.Final = final
			return h.do(ctx, step)
		})
		md, err := h.call(t.Context(), edge.PreferKey, "respond-async")
		if pending := len(md.Get(edge.LocationKey)) > 0; err != nil || h.count() != 1 || pending != final {
			t.Errorf("final %v: %d transactions, and the response %v, %v", final, h.count(), md, err)
		}
	}
}

func TestClientStopsMethodBeforeItsWrite(t *testing.T) {
	t.Parallel()
	h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
		<-ctx.Done()
		return h.do(ctx, touch("a"))
	})
	if _, err := h.call(t.Context(), edge.PreferKey, "wait=1"); status.Code(err) != codes.DeadlineExceeded || h.count() > 0 {
		t.Errorf("the method ran %d transactions: %v", h.count(), err)
	}
}

func (h *handWritten) submit(ctx context.Context, step txn.TypedStep[*rpgv1.Player]) error {
	_, err := txn.Submit(ctx, h.runner, step.Final())
	return err
}

// A retry of this method would succeed, although nothing was stored under its new secret.
func TestMethodCannotSubmitStepThatIsNotFinal(t *testing.T) {
	for _, headers := range [][]string{nil, {edge.IdempotencyKey, "k"}} {
		h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
			secret := txn.NewID().String()
			_, err := txn.Submit(ctx, h.runner, touch(secret))
			return err
		})
		_, err := h.call(t.Context(), headers...)
		if status.Code(err) != codes.Internal || !strings.Contains(err.Error(), "Final") || h.count() > 0 {
			t.Errorf("headers %v: the method ran %d transactions: %v", headers, h.count(), err)
		}
	}
}

func TestSecondWriteOfMethodIsRefused(t *testing.T) {
	for name, method := range map[string]func(context.Context, *handWritten) error{
		"another write": func(ctx context.Context, h *handWritten) error {
			return errors.Join(h.do(ctx, touch("a")), h.do(ctx, touch("b")))
		},
		"the same write": func(ctx context.Context, h *handWritten) error {
			return errors.Join(h.do(ctx, touch("a")), h.do(ctx, touch("a")))
		},
		"Submit": func(ctx context.Context, h *handWritten) error {
			return errors.Join(h.submit(ctx, touch("a")), h.submit(ctx, touch("b")))
		},
		"after a rejection": func(ctx context.Context, h *handWritten) error {
			_ = h.do(ctx, touch("a").Require(&txn.Precondition{Exists: true}))
			return h.do(ctx, touch("b"))
		},
		"with its own key": func(ctx context.Context, h *handWritten) error {
			own, err := txn.WithIdempotency(ctx, "own", nil)
			return errors.Join(err, h.do(ctx, touch("a")), h.do(own, touch("b")))
		},
		"concurrently": func(ctx context.Context, h *handWritten) error {
			other := make(chan error)
			go func() { other <- h.do(ctx, touch("b")) }()
			return errors.Join(h.do(ctx, touch("a")), <-other)
		},
	} {
		for _, headers := range [][]string{nil, {edge.IdempotencyKey, "k"}} {
			h := startHandWritten(t, method)
			_, err := h.call(t.Context(), headers...)
			if status.Code(err) != codes.Internal || !strings.Contains(err.Error(), "use a saga") || h.count() != 1 {
				t.Errorf("%s, headers %v: the method ran %d transactions: %v", name, headers, h.count(), err)
			}
			if !strings.Contains(status.Convert(err).Message(), "(rkcy.v1.function).read_only") {
				t.Errorf("%s, headers %v: the error lacks the remedy for a function that only reads: %v", name, headers, err)
			}
		}
	}
}

func TestMethodMayRepeatWriteAfterTransientFailure(t *testing.T) {
	h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
		expired, cancel := context.WithTimeout(ctx, 0)
		defer cancel()
		if h.do(expired, touch("a")) == nil {
			t.Error("a transaction ran after its deadline")
		}
		return h.do(ctx, touch("a"))
	})
	if _, err := h.call(t.Context(), edge.IdempotencyKey, "k"); err != nil || h.count() != 1 {
		t.Errorf("the method ran %d transactions: %v", h.count(), err)
	}
}

func TestSubmitRefusesCondition(t *testing.T) {
	h := startHandWritten(t, func(ctx context.Context, h *handWritten) error { return h.submit(ctx, touch("a")) })
	if _, err := h.call(t.Context(), edge.IfMatchKey, `"2"`); status.Code(err) != codes.InvalidArgument || h.count() > 0 {
		t.Errorf("the method ran %d transactions: %v", h.count(), err)
	}
}

func TestConditionDoesNotApplyToReadAfterWrite(t *testing.T) {
	h := startHandWritten(t, func(ctx context.Context, h *handWritten) error {
		return errors.Join(h.do(ctx, touch("a")), h.do(ctx, rpgv1.PlayerRead("a")))
	})
	h.set("a", 2)
	if _, err := h.call(t.Context(), edge.IfMatchKey, `"2"`); err != nil || h.version("a") != 3 {
		t.Errorf("version %d: %v", h.version("a"), err)
	}
}

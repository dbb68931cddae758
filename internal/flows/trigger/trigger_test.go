package trigger

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	edgeserver "github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// callAfterLostResponse makes a call whose first attempt has an unknown outcome, and whose second fails with last.
func callAfterLostResponse(t *testing.T, last error) (ids string, _ error) {
	t.Helper()
	errs := make(chan error, 2)
	errs <- txn.Errorf(errcode.Unavailable, "lost").With(errdetail.Outcome, errdetail.OutcomeUnknown)
	errs <- last
	fail := func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) { return nil, <-errs }
	server, err := edge.NewServer(edge.Config{Interceptors: []grpc.UnaryServerInterceptor{fail}}, nil,
		service.Definition{Register: func(r grpc.ServiceRegistrar, _ txn.Runner) {
			edgev1.RegisterReadServiceServer(r, edgev1.UnimplementedReadServiceServer{})
		}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Close)
	r := &Runner{
		Server: (*edgeserver.Server)(server).Gateway(), State: func() *registry.State { return &registry.State{} }, Now: time.Now,
		Logger: slog.New(slog.DiscardHandler),
	}
	return r.callOnce(t.Context(), auth.Principal{Kind: auth.KindSource, Name: "s", Role: auth.Submitter}, false, time.Now(),
		&edgev1.Envelope{Method: edgev1.ReadService_Read_FullMethodName})
}

// A dead letter would invite an operator to repeat a request that has taken effect.
func TestCommittedErrorIsSuccess(t *testing.T) {
	committed := txn.Errorf(errcode.FailedPrecondition, "committed").
		With(errdetail.TxnID, "t1").With(errdetail.Outcome, errdetail.OutcomeKept)
	if ids, err := callAfterLostResponse(t, committed); err != nil || ids != "t1" {
		t.Errorf("got %q, %v", ids, err)
	}
}

func TestRejectionAfterUnknownOutcomeIsUncertain(t *testing.T) {
	rejection := func() *txn.Error { return txn.Errorf(errcode.PermissionDenied, "no") }
	for want, last := range map[rkcyv1.Disposition]error{
		rkcyv1.Disposition_DISPOSITION_UNCERTAIN: rejection(),
		rkcyv1.Disposition_DISPOSITION_ABORTED:   rejection().With(errdetail.TxnID, "t1"), // the recorded outcome
		rkcyv1.Disposition_DISPOSITION_UNDOING:   rejection().With(errdetail.TxnID, "t1").With(errdetail.Saga, errdetail.SagaCompensated),
	} {
		ids, err := callAfterLostResponse(t, last)
		if got := dispositionOf(err, ids); got != want {
			t.Errorf("got %v for %v, want %v", got, err, want)
		}
	}
}

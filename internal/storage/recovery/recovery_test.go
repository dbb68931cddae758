package recovery

import (
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestPendingTransactionsMustFitMessageLimit(t *testing.T) {
	limit := txnlimit.RecordBytes(kafka.MinMessageBytes)
	failure := &rkcyv1.Error{Message: strings.Repeat("x", 1000)}
	pending := func(id uuid.UUID, payload, result int) *rkcyv1.SuspendedVisit {
		return &rkcyv1.SuspendedVisit{Visit: &rkcyv1.Visit{
			Txn: &rkcyv1.Transaction{Id: id[:], Call: &rkcyv1.Step{Payload: make([]byte, payload)}},
			Saga: &rkcyv1.Saga{Undo: failure, Steps: []*rkcyv1.Step{
				{Result: &rkcyv1.StepResult{Value: make([]byte, result)}}, {Result: &rkcyv1.StepResult{Error: failure}},
			}},
		}}
	}
	fits, large := uuid.Must(uuid.NewV7()), uuid.Must(uuid.NewV7())
	p := &Plan{config: &rkcyv1.PlatformConfig{
		MaxMessageBytes: kafka.MinMessageBytes, IdempotencyCoordinator: "order",
		Concerns: []*rkcyv1.ConcernConfig{{Name: "order", Partitions: 1}},
	}}
	all := []*rkcyv1.SuspendedVisit{pending(fits, limit-100, 0), pending(large, limit/2, limit/2)}
	_, err := p.initialState(&rkcyv1.IdempotencyBounds{}, all, nil)
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "have more: "+large.String()+";") {
		t.Errorf("got %v, want FAILED_PRECONDITION with only the ID %s", err, large)
	}
	calls := map[string]*rkcyv1.CallCursor{"unknown": {}}
	if _, err := p.initialState(&rkcyv1.IdempotencyBounds{}, nil, calls); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("with the calls of an unknown Concern: got %v, want FAILED_PRECONDITION", err)
	}
	p.cfg.DiscardPending = true
	if _, err := p.initialState(&rkcyv1.IdempotencyBounds{}, all, calls); err != nil {
		t.Errorf("with DiscardPending: %v", err)
	}
}

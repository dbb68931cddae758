package node

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Run implements txn.Runner. A token is verified for every request, so the read of its session must not wait for Kafka. A
// direct read does not, and yet sees every revocation that has been acknowledged.
func (r serviceRunner) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	isPlainRead := step.Command == txn.CommandRead && !step.AsCaller && step.Precondition == nil && txnlimit.CheckKey(step.Key) == nil
	if !isPlainRead || !dispatch.IsVerifying(ctx) {
		return r.Runner.Run(ctx, step)
	}
	instance, err := r.reader.One(ctx, step.Concern, step.Key)
	if err != nil {
		return nil, err
	}
	if instance.GetVersion() == 0 {
		return nil, txn.Errorf(errcode.NotFound, "%s %q does not exist", step.Concern, step.Key)
	}
	return &txn.Result{Value: instance.GetValue(), Version: instance.GetVersion()}, nil
}

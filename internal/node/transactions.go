package node

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// transactions implements adminv1.TransactionServiceServer. It asks the edges that may
// know a transaction before it reads the log, and can tell what its steps were.
type transactions struct {
	*admin.Service
	results *peers.Results
	push    *push.Service
}

// GetTransaction implements adminv1.TransactionServiceServer.
func (t transactions) GetTransaction(ctx context.Context, in *adminv1.GetTransactionRequest) (*adminv1.TransactionStatus, error) {
	id, err := txn.ParseID(in.GetId())
	if err != nil {
		return nil, err
	}
	if out := t.results.Status(ctx, id); out != nil {
		return t.withSteps(ctx, in, out, nil)
	}
	out, err := t.Service.GetTransaction(ctx, in)
	return t.withSteps(ctx, in, out, err)
}

// WaitTransaction implements adminv1.TransactionServiceServer.
func (t transactions) WaitTransaction(ctx context.Context, in *adminv1.WaitTransactionRequest) (*adminv1.TransactionStatus, error) {
	id, err := txn.ParseID(in.GetId())
	if err != nil {
		return nil, err
	}
	out, err := t.results.Wait(ctx, id, func(ctx context.Context) (*adminv1.TransactionStatus, error) {
		return t.Service.WaitTransaction(ctx, in)
	})
	return t.withSteps(ctx, in, out, err)
}

// CancelTransaction implements adminv1.TransactionServiceServer.
func (t transactions) CancelTransaction(ctx context.Context, in *adminv1.CancelTransactionRequest) (*adminv1.TransactionStatus, error) {
	out, err := t.Service.CancelTransaction(ctx, in)
	return t.withSteps(ctx, in, out, err)
}

// RetryTransaction implements adminv1.TransactionServiceServer.
func (t transactions) RetryTransaction(ctx context.Context, in *adminv1.RetryTransactionRequest) (*adminv1.TransactionStatus, error) {
	out, err := t.Service.RetryTransaction(ctx, in)
	return t.withSteps(ctx, in, out, err)
}

// withSteps adds what the steps were, if that is asked for. Where it cannot be had, the
// results stay as they are: how the transaction ended is known all the same.
func (t transactions) withSteps(ctx context.Context, in interface{ GetSteps() bool }, out *adminv1.TransactionStatus, err error) (*adminv1.TransactionStatus, error) {
	if err != nil || !in.GetSteps() || len(out.GetResults()) == 0 {
		return out, err
	}
	id, err := txn.ParseID(out.GetId())
	if err != nil {
		return nil, err
	}
	if steps, err := t.push.Steps(ctx, id); err == nil && len(steps) > 0 {
		return &adminv1.TransactionStatus{Id: out.GetId(), State: out.GetState(), Attempts: out.GetAttempts(), Steps: steps}, nil
	}
	return out, nil
}

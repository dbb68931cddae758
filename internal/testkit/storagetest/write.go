package storagetest

import (
	"context"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
)

// Write applies batches to a target as the next cut number of the log that the target is bound to.
// It leaves the applied offsets and the frontier as they are, so it is for tests that run no storage
// worker.
func Write(ctx context.Context, target storageapi.Target, batches ...storageapi.Batch) error {
	at, err := target.Position(ctx)
	if err != nil {
		return err
	}
	next := at
	next.CutNumber, next.Applied = at.CutNumber+1, nil
	return target.Apply(ctx, storageapi.Update{From: at.CutNumber, To: next, Batches: batches})
}

// WriteAll is like Write, but fails if the target has a rejected row afterwards. Loads return the
// changes of such rows, so reading an instance back does not prove that its row was written.
func WriteAll(ctx context.Context, target storageapi.Target, batches ...storageapi.Batch) error {
	if err := Write(ctx, target, batches...); err != nil {
		return err
	}
	return checkNoRejectedRows(ctx, target)
}

func checkNoRejectedRows(ctx context.Context, target storageapi.Target) error {
	rejected, err := target.RejectedRows(ctx)
	if len(rejected) > 0 {
		return fmt.Errorf("the target has rejected %d rows, for example %v", len(rejected), rejected[0])
	}
	return err
}

package repartition

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestFailureBeforeCommitPointSaysThatNothingChanged(t *testing.T) {
	for want, failure := range map[string]error{
		"UNAVAILABLE: nothing was changed, try again: context deadline exceeded": context.DeadlineExceeded,
		"DEADLINE_EXCEEDED: nothing was changed, try again: late":                txn.Errorf(errcode.DeadlineExceeded, "late"),
		"ABORTED: nothing was changed, try again: evicted":                       txn.Errorf(errcode.Aborted, "evicted"),
		"FAILED_PRECONDITION: nothing was changed: too much":                     txn.Errorf(errcode.FailedPrecondition, "too much"),

		"DATA_LOSS: nothing was changed: read player: corrupt": fmt.Errorf("read player: %w", txn.Errorf(errcode.DataLoss, "corrupt")),
	} {
		if got := errUnchanged(failure); got.Error() != want || !errors.Is(got, failure) {
			t.Errorf("got %q, want %q with its cause", got, want)
		}
	}
}

package dispatch

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// The platform is blamed only for errors that no client can provoke.
func TestBlameForErrors(t *testing.T) {
	unavailable, internal := txn.Errorf(errcode.Unavailable, "no"), txn.Errorf(errcode.Internal, "no")
	ofHandler := func(e *txn.Error) *txn.Error { return e.With(errdetail.Command, "Buy") }
	ofLoad := func(e *txn.Error) *txn.Error { return ofHandler(e).With(errdetail.ErrorID, txn.NewID().String()) }
	for name, c := range map[string]struct {
		err     error
		hurried bool
		want    blame
	}{
		"brokers":              {unavailable, false, blamePlatform},
		"database":             {ofLoad(unavailable), true, blamePlatform},
		"missing column":       {ofLoad(internal), false, blamePlatform},
		"incomplete index":     {ofHandler(unavailable).With(errdetail.Backfill, "by_name"), false, blamePlatform},
		"stored response":      {internal.With(errdetail.ErrorID, "018f0000-0000-7000-8000-000000000000"), false, blameUnclear},
		"short deadline":       {unavailable, true, blameUnclear},
		"slow query":           {txn.Errorf(errcode.Unavailable, "%w", context.DeadlineExceeded), false, blameUnclear},
		"timeout":              {txn.Errorf(errcode.DeadlineExceeded, "no"), false, blameUnclear},
		"cancellation":         {context.Canceled, true, blameUnclear},
		"panic":                {ofHandler(internal), false, blameUnclear},
		"handler's own error":  {ofHandler(unavailable), false, blameUnclear},
		"method's own status":  {status.Error(codes.Unavailable, "no"), false, blameOthers},
		"method's own error":   {errors.New("no"), false, blameOthers},
		"compensated saga":     {unavailable.With(errdetail.Saga, errdetail.SagaCompensated), false, blameOthers},
		"read at another node": {unavailable.With(errdetail.NotOwner, "true"), false, blameOthers},
		"invalid input":        {txn.Errorf(errcode.InvalidArgument, "no"), false, blameOthers},
	} {
		if got := blameFor(c.err, c.hurried); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

package rpcstatus

import (
	"log/slog"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

func TestEndUserReadsOnlyTheApplicationsUnavailable(t *testing.T) {
	ctx := txn.WithCaller(t.Context(), txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true})
	for want, err := range map[string]error{
		"the market is closed":       txnstate.ApplicationError(txn.Errorf(errcode.Unavailable, "the market is closed")),
		"the service is unavailable": txn.Errorf(errcode.Unavailable, "partition 7 has no owner"),
		"internal error":             txnstate.ApplicationError(txn.Errorf(errcode.Internal, "a bug")),
	} {
		if got := (Mapper{}).endUserStatus(ctx, Of(err)).Message(); got != want {
			t.Errorf("%v is shown as %q, want %q", err, got, want)
		}
	}
}

func TestEveryInternalErrorIsLoggedUnderItsID(t *testing.T) {
	ctx := txn.WithCaller(t.Context(), txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true})
	for _, c := range []struct {
		err error
		// want is the ID, unless any will do.
		want string
	}{
		{err: txnsubmit.ErrSecondWrite(txn.Step{Function: "f"})},
		{err: status.Error(codes.DataLoss, "gone")},
		{err: txn.Errorf(errcode.Internal, "no").With(errdetail.ErrorID, "of-a-processor"), want: "of-a-processor"},
	} {
		var log strings.Builder
		st := Mapper{Logger: slog.New(slog.NewTextHandler(&log, nil))}.ClientStatus(ctx, "/a/B", c.err)
		id := outcome.Info(st).GetMetadata()[errdetail.ErrorID]
		if id == "" || c.want != "" && id != c.want || !strings.Contains(log.String(), "error_id="+id) {
			t.Errorf("%v: the client gets the ID %q, and the log has %s", c.err, id, log.String())
		}
	}
}

package gateway

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestEndUserReadsOnlyTheApplicationsUnavailable(t *testing.T) {
	ctx := txn.WithCaller(t.Context(), txn.Caller{ID: "jwt:ann", Name: "ann", EndUser: true})
	for want, err := range map[string]error{
		"the market is closed":       protocol.ApplicationError(txn.Errorf(errcode.Unavailable, "the market is closed")),
		"the service is unavailable": txn.Errorf(errcode.Unavailable, "partition 7 has no owner"),
		"internal error":             protocol.ApplicationError(txn.Errorf(errcode.Internal, "a bug")),
	} {
		if got := (errorMapper{}).endUserStatus(ctx, StatusOf(err)).Message(); got != want {
			t.Errorf("%v is shown as %q, want %q", err, got, want)
		}
	}
}

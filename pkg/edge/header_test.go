package edge_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/grpcapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/httpapi"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// The constants are written as literals, so that the documentation shows their values.
func TestConstantsMatchTheImplementation(t *testing.T) {
	for _, c := range [][2]any{
		{edge.IdempotencyKey, dispatch.IdempotencyKey},
		{edge.TxnIDKey, dispatch.TxnIDKey},
		{edge.ReplayedKey, dispatch.ReplayedKey},
		{edge.OutcomeKey, grpcapi.OutcomeKey},
		{edge.ExplainKey, dispatch.ExplainKey},
		{edge.RevealKey, dispatch.RevealKey},
		{edge.ETagKey, dispatch.ETagKey},
		{edge.IfMatchKey, dispatch.IfMatchKey},
		{edge.IfNoneMatchKey, dispatch.IfNoneMatchKey},
		{edge.PreferKey, dispatch.PreferKey},
		{edge.LocationKey, dispatch.LocationKey},
		{edge.HTTPCodeKey, httpapi.HTTPCodeKey},
		{edge.SocketPath, dispatch.SocketPath},
		{auth.KindAnonymous, txnctx.AnonymousID},
	} {
		if c[0] != c[1] {
			t.Errorf("a constant is %v, but the implementation uses %v", c[0], c[1])
		}
	}
}

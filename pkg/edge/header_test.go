package edge_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// The constants are written as literals, so that the documentation shows their values.
func TestConstantsMatchTheImplementation(t *testing.T) {
	for _, c := range [][2]any{
		{edge.IdempotencyKey, gateway.IdempotencyKey},
		{edge.TxnIDKey, gateway.TxnIDKey},
		{edge.ReplayedKey, gateway.ReplayedKey},
		{edge.OutcomeKey, gateway.OutcomeKey},
		{edge.ExplainKey, gateway.ExplainKey},
		{edge.ETagKey, gateway.ETagKey},
		{edge.IfMatchKey, gateway.IfMatchKey},
		{edge.IfNoneMatchKey, gateway.IfNoneMatchKey},
		{edge.PreferKey, gateway.PreferKey},
		{edge.LocationKey, gateway.LocationKey},
		{edge.HTTPCodeKey, gateway.HTTPCodeKey},
		{edge.SocketPath, gateway.SocketPath},
		{auth.KindAnonymous, txnctx.AnonymousID},
	} {
		if c[0] != c[1] {
			t.Errorf("a constant is %v, but the implementation uses %v", c[0], c[1])
		}
	}
}

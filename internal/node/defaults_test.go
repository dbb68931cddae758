package node_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// The defaults of the platform file match the defaults of each package.
func TestDefaultsAgree(t *testing.T) {
	file, processor, server := &platformv1.File{}, processor.Config{}.WithDefaults(), server.Config{}.WithDefaults()
	for name, values := range map[string][]any{
		"workers":            {int(file.GetProcessor().GetWorkers()), processor.Workers},
		"idempotency_window": {quantity.Duration(file.GetIdempotencyWindow()), processor.IdempotencyWindow()},
		"cache_bytes":        {quantity.Size(file.GetProcessor().GetCacheBytes()), processor.CacheBytes},
		"max_message_bytes":  {int(quantity.Size(file.GetKafka().GetMaxMessageBytes())), defaults.MessageBytes},
		"max_in_flight":      {int(file.GetEdge().GetMaxInFlight()), server.MaxInFlight},
		"request timeout": {server.DefaultTimeout,
			txnsubmit.Config{}.WithDefaults().DefaultTimeout, client.Config{}.WithDefaults().Timeout},
		"session timeout":     {node.Config{}.WithDefaults().SessionTimeout, processor.SessionTimeout},
		"load timeout":        {processor.LoadTimeout, pg.Config{}.WithDefaults().LoadTimeout},
		"HTTP address":        {file.GetEdge().GetHttp(), defaults.HTTPAddr},
		"address of the edge": {file.GetEdge().GetGrpc(), edgecmd.DefaultAddr, defaults.GRPCAddr},
	} {
		for _, v := range values[1:] {
			if v != values[0] {
				t.Errorf("%s has the defaults %v", name, values)
			}
		}
	}
}

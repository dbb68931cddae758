package node

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newPush returns the push service. It rejects calls until startPush has been called.
func (e *edgeRole) newPush() *push.Service {
	types, db := e.cfg.Application.Types(), e.database
	lists := livelist.Config{
		Database:  query.Live{Target: db.Target},
		Positions: db.Positions,
		Storage: func(concern string) (*rkcyv1.ConcernConfig, string, error) {
			return topology.StorageOf(e.published(), concern)
		},
	}
	return push.New(push.Config{
		Logger:       e.cfg.Logger,
		Rules:        e.rules,
		Members:      e.members,
		InstanceType: types.InstanceName,
		Lists:        lists,
		Run: func(ctx context.Context, step txn.Step, why rkcyv1.LiveRun) (*txn.Result, *rkcyv1.ReadSet, error) {
			client, err := e.runner.Client()
			if err != nil {
				return nil, nil, err
			}
			return client.RunLive(ctx, step, why)
		},
		OpenQuery: func(ctx context.Context, in *edgev1.SubscribeQueryRequest) (*dispatch.Query, error) {
			return e.gateway.OpenQuery(ctx, in) // the gateway is created after its services
		},
	})
}

// startPush connects the push service to the log, until stop is called.
func (e *edgeRole) startPush(router *topology.Router) (stop func(), err error) {
	log, err := kafkalog.Open(kafkalog.Config{Kafka: e.cfg.log(), Router: router})
	if err != nil {
		return nil, err
	}
	e.push.Start(log)
	return func() {
		e.push.Close()
		log.Close()
	}, nil
}

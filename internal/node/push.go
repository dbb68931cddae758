package node

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/edge/push"
	"github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newPush returns the push service. It rejects calls until startPush has been called.
func (e *edgeRole) newPush() *push.Service {
	types, db := e.cfg.Application.Types(), e.database
	lists := live.Config{
		Database: query.Live{Target: db.Target},
		Storage: func(concern string) (*rkcyv1.ConcernConfig, string, error) {
			return topology.StorageOf(e.published(), concern)
		},
	}
	return push.New(push.Config{
		Logger:       e.cfg.Logger,
		Rules:        e.rules,
		Members:      e.reads.Members(),
		InstanceType: types.InstanceName,
		Lists:        lists,
		Current: func(ctx context.Context, concern, key string) (uint64, []byte, error) {
			instance, err := reads.ThroughLog(ctx, &e.runner, concern, key)
			return instance.GetVersion(), instance.GetValue(), err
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

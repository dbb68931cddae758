package admin

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// statusAPI serves the health of the platform.
type statusAPI struct{ *Config }

// GetStatus implements adminv1.PlatformServiceServer.
func (s *statusAPI) GetStatus(ctx context.Context, in *adminv1.GetStatusRequest) (*adminv1.PlatformStatus, error) {
	return healthcheck.Status(ctx, s.checkerConfig(), in.GetDeep())
}

// Problems returns the problems that GetStatus would, given the state of the platform topic; see healthcheck.Problems. If
// state is nil, it reads the topic.
func (s *statusAPI) Problems(ctx context.Context, state *registry.State) ([]*rkcyv1.Problem, error) {
	cfg := s.checkerConfig()
	if state != nil {
		cfg.State = func(context.Context) (*registry.State, error) { return state, nil }
	}
	return healthcheck.Problems(ctx, cfg)
}

// StorageLags returns the lag of each storage target; see healthcheck.StorageLags.
func (s *statusAPI) StorageLags(ctx context.Context) (map[string]time.Duration, error) {
	return healthcheck.StorageLags(ctx, s.checkerConfig())
}

func (s *statusAPI) checkerConfig() healthcheck.Config {
	cfg := healthcheck.Config{
		Log: s.Log, Router: s.Router, Program: s.Program, State: s.state, Primary: s.Primary, CheckFile: s.CheckFile, Now: s.Now,
	}
	for _, d := range s.Databases {
		cfg.Databases = append(cfg.Databases, d.Database)
	}
	return cfg
}

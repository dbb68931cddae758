package node

import (
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/member"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/monitor"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// process is the state that all roles of a node share: its identity, and its connections to the rest of the platform.
// It knows no role. Its fields do not change once a component has started.
type process struct {
	cfg Config
	// id identifies the node in the platform topic and in the cluster.
	id      string
	targets targetSet
	// rules holds the application's visibility rules, which all services share.
	rules *access.Rules
	// guard watches the position of the primary target, that is, how far the database has applied the log. Its
	// Target field is nil if the node has not opened that target.
	guard *writer.Guard
	// member is set by Node.Run.
	member   *member.Member
	versions *generation.Tracker
	peers    *peers.Peers
	// failedTasks counts the failures of components and of maintenance.
	failedTasks monitor.TaskFailures
}

// newProcess opens the storage targets, which the caller must close.
func newProcess(cfg Config) (p *process, err error) {
	cfg.rejections, cfg.pool = &kafka.Rejections{}, &kafka.Pool{}
	p = &process{
		cfg: cfg, id: uuid.NewString(), versions: generation.NewTracker(), rules: cfg.Application.Rules(),
		peers: peers.New(cfg.Cluster, cfg.Logger),
	}
	p.targets, err = openTargets(&p.cfg)
	if err != nil {
		return nil, err
	}
	p.guard = &writer.Guard{Log: cfg.log(), Published: p.published, Target: p.targets[cfg.Platform.Primary().GetName()]}
	return p, nil
}

// published returns the latest configuration that the node has read.
func (p *process) published() *rkcyv1.PlatformConfig { return p.versions.Version().GetConfig() }

// currentConfig implements query.Database.Published.
func (p *process) currentConfig() (*rkcyv1.PlatformConfig, <-chan struct{}) {
	v, changed := p.versions.Current()
	return v.GetConfig(), changed
}

// readState reads the state of the published platform, waiting for at most StartTimeout.
func (p *process) readState(ctx context.Context) (*registry.State, error) {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.StartTimeout)
	defer cancel()
	warning := time.AfterFunc(3*time.Second, func() {
		p.cfg.Logger.WarnContext(ctx, "waiting for the brokers", "kafka", p.cfg.Platform.GetKafka().GetBootstrap())
	})
	defer warning.Stop()
	s, err := registry.Published(ctx, p.cfg.log(), p.cfg.Platform.Names())
	if err != nil {
		return nil, err
	}
	return s, member.CheckTopics(ctx, p.cfg.log(), s.Current)
}

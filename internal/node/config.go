package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/edge/resultcache"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Roles says which parts of the platform a node runs.
type Roles struct {
	Processor, Storage, Edge, Portal, Admin bool
}

// AllRoles returns every role that does the work of a platform, which is all but
// the portal.
func AllRoles() Roles { return Roles{Processor: true, Storage: true, Edge: true} }

// Config configures a Node.
type Config struct {
	Application Application
	// Platform is the platform file, with the addresses of all servers.
	Platform platformfile.Config
	Roles    Roles
	// Concerns are those that the processor and the storage workers of the node
	// serve, each with the Concerns of its unique fields. Empty: all.
	Concerns []string
	// Targets are the storage targets that the storage workers of the node write
	// to. Empty: all.
	Targets []string
	// Portal configures the portal, where that is a role.
	Portal PortalConfig
	// Cluster says how the node takes part in the cluster.
	Cluster peers.Config
	// Store says where the edge keeps what it would have to ask the log for, and how
	// much of it.
	Store resultcache.StoreConfig
	// SessionTimeout is how long a group member may be silent before others
	// take over. Default 6 s.
	SessionTimeout time.Duration
	// StateRecords is how many records a state partition may have before its owner
	// shortens it. Default 20,000.
	StateRecords int
	// StartTimeout bounds how long Run waits for the brokers when it starts.
	// Default 15 s.
	StartTimeout time.Duration
	// SendTimeout bounds how long a record waits for its acknowledgement. Default
	// 30 s; a commit waits for 10 s at most.
	SendTimeout time.Duration
	// OpenTarget opens a storage target. Default: PostgreSQL at the target's DSN.
	OpenTarget func(*platformv1.Target) (Target, error)
	// Now is the clock of transactions, for tests. Default time.Now.
	Now func() time.Time
	// TracerProvider and MeterProvider, where set, are told of all that the node
	// does. They are not closed.
	TracerProvider trace.TracerProvider
	MeterProvider  metric.MeterProvider
	Logger         *slog.Logger
}

// WithDefaults returns the configuration with zero values replaced.
func (c Config) WithDefaults() Config {
	if c.SessionTimeout == 0 {
		c.SessionTimeout = defaults.SessionTimeout
	}
	if c.StartTimeout == 0 {
		c.StartTimeout = 15 * time.Second
	}
	if c.Store.MemoryBytes == 0 {
		c.Store.MemoryBytes = 16 << 20
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.OpenTarget == nil {
		c.OpenTarget = c.openPostgres
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	return c
}

// Validate reports every fault of the configuration.
func (c Config) Validate() error {
	faults := []error{c.Application.Validate(), c.Platform.Validate(), c.checkServers(), c.checkSelection(), c.Portal.validate()}
	faults = append(faults, c.Cluster.Validate(), c.Store.Check())
	if c.SessionTimeout < 0 || c.SessionTimeout > time.Hour {
		faults = append(faults, fmt.Errorf("a session timeout of %v is not possible; it is more than 0 and an hour at most, and %v is usual", c.SessionTimeout, defaults.SessionTimeout))
	}
	if c.Roles == (Roles{}) {
		faults = append(faults, errors.New("no role to run"))
	}
	if c.Roles.Edge && c.Application.Services == nil {
		faults = append(faults, errors.New("the application has no edge services"))
	}
	if c.Platform.Primary() == nil {
		faults = append(faults, errors.New("there is no primary storage target"))
	}
	return errors.Join(faults...)
}

// log returns how to reach the brokers.
func (c Config) log() kafka.Config {
	log := Stream(c.Platform, clientID(c.Application.Name), c.Logger)
	log.SendTimeout = c.SendTimeout
	return log
}

// Stream returns the configuration of Kafka clients that a platform file leads
// to.
func Stream(p platformfile.Config, client string, logger *slog.Logger) kafka.Config {
	return kafka.Config{
		Bootstrap: p.GetKafka().GetBootstrap(), ClientID: client, Security: p.Security(), Extra: p.GetKafka().GetExtra(), Logger: logger,
	}
}

// Target is a storage target as a node uses it: written to by its storage
// workers, read by its processors. Safe for concurrent use.
type Target interface {
	storage.Target
	storage.Inbox
	query.Target
	processor.Loader
	processor.Follower
	// CheckSchema returns an error unless the tables are as the mappings want
	// them: with errcode.Unavailable while the database is away.
	CheckSchema(ctx context.Context) error
	// CompleteValues sees to it that values of unique fields count that rows had before the
	// platform was there. It may take long, and errors are like those of CheckSchema.
	CompleteValues(ctx context.Context) error
	// Close is called when the node has ended.
	Close()
}

// openPostgres opens a database.
func (c Config) openPostgres(t *platformv1.Target) (Target, error) {
	return pg.Open(pg.Config{DSN: t.GetDsn(), Mappings: c.Application.Mappings(), Logger: c.Logger.With("target", t.GetName())})
}

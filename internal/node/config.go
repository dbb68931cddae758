package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/edge/store"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Roles selects the components that a node runs; see the package documentation.
type Roles struct {
	Processor, Storage, Edge, Portal, Admin bool
}

// AllRoles returns the roles that a complete platform needs: processor, storage and edge.
func AllRoles() Roles { return Roles{Processor: true, Storage: true, Edge: true} }

// Config configures a Node.
type Config struct {
	Application Application
	// Platform is the platform file, with the addresses of all servers.
	Platform platformfile.Config
	Roles    Roles
	// WarnUnauthenticated makes it a problem in the node's status if its callers are not authenticated.
	WarnUnauthenticated bool
	// ErrWithoutTokens, if not nil, is the error of New unless the services' own tokens make the edge authenticate.
	ErrWithoutTokens error
	// Concerns names the Concerns that the node's processor and change handlers serve. Their index
	// Concerns are included. Empty means all. A storage worker always writes
	// all Concerns.
	Concerns []string
	// Targets names the storage targets that the node's storage workers write to. Empty means all.
	Targets []string
	// Portal configures the portal role.
	Portal PortalConfig
	// DevTokens, if set, issues the development tokens that the edge accepts. The platform file must then
	// configure no authentication.
	DevTokens *devtoken.Issuer
	// DevelopmentDir is service.Host.DevelopmentDir.
	DevelopmentDir string
	// Cluster configures gossip and the tunnel.
	Cluster peers.Config
	// Store configures the edge's store.
	Store store.Config
	// SessionTimeout is how long a group member may be silent before others take over. The default
	// is 6 s.
	SessionTimeout time.Duration
	// Zone is the broker.rack of the brokers that are closest to this process, or "". Its workers commit to
	// partitions that are led there.
	Zone string
	// Lease is processor.Config.Lease, which only tests set.
	Lease time.Duration
	// StateRecords is the number of records above which the owner of a state partition writes a
	// snapshot and deletes the older records. The default is 20,000.
	StateRecords int
	// StartTimeout bounds how long Run waits for the brokers at startup. The default is 15 s.
	StartTimeout time.Duration
	// SendTimeout bounds the wait for the acknowledgement of a record. The default is 30 s. A
	// commit waits for at most 20 s.
	SendTimeout time.Duration
	// LoadTimeout bounds a read of instances from the database. The default is 2 s.
	LoadTimeout time.Duration
	// HandlerTimeout bounds the run of a command handler or a function. The default is 30 s.
	HandlerTimeout time.Duration
	// OpenTarget opens a storage target. The default opens PostgreSQL at the target's DSN.
	OpenTarget func(*platformv1.Target) (Target, error)
	// Now returns the current time as transactions see it. Tests can replace it. The default is
	// time.Now.
	Now func() time.Time
	// TracerProvider, if set, receives the spans of the node. The node does not close it.
	TracerProvider trace.TracerProvider
	// MeterProvider, if set, receives the metrics of the node. The node does not close it.
	MeterProvider metric.MeterProvider
	Logger        *slog.Logger

	// rejections is shared by all producers of the node. New sets it.
	rejections *kafka.Rejections
	// pool holds the Kafka clients that the components of the node share. New sets it.
	pool *kafka.Pool
}

// WithDefaults returns the configuration with defaults in place of zero values.
func (c Config) WithDefaults() Config {
	if c.SessionTimeout == 0 {
		c.SessionTimeout = defaults.SessionTimeout
	}
	if c.StartTimeout == 0 {
		c.StartTimeout = 15 * time.Second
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

// WithTestTimeouts returns the configuration with generous values for those timeouts that are not set, and that a busy
// machine could otherwise exceed. A test of a timeout sets a short one.
func (c Config) WithTestTimeouts() Config {
	c.StartTimeout = cmp.Or(c.StartTimeout, time.Minute)
	// A load that does time out must still be reported before the default deadline of its transaction.
	c.LoadTimeout = cmp.Or(c.LoadTimeout, 20*time.Second)
	return c
}

// Validate returns an error that lists every problem with the configuration.
func (c Config) Validate() error {
	errs := []error{c.Application.Validate(), c.Platform.Validate(), c.checkServers(), c.checkSelection(), c.Portal.validate()}
	errs = append(errs, c.Cluster.Validate(), c.checkExternalCommands())
	if c.SessionTimeout < 0 || c.SessionTimeout > time.Hour {
		errs = append(errs, fmt.Errorf("session timeout %v is out of range; it must be positive and at most 1h (the default is %v)",
			c.SessionTimeout, defaults.SessionTimeout))
	}
	if c.Roles == (Roles{}) {
		errs = append(errs, errors.New("no role to run; enable at least one in Roles"))
	}
	if c.Roles.Processor { // processor.workers is not published, so no update need have seen it
		errs = append(errs, c.Platform.CheckWorkers(nil))
	}
	if c.Roles.Edge && len(c.Application.Services) == 0 {
		errs = append(errs, errors.New("the application has no edge services; set Application.Services or disable the edge role"))
	}
	if c.Platform.Primary() == nil {
		errs = append(errs, errors.New("there is no primary storage target; set role: primary on one target"))
	}
	return errors.Join(errs...)
}

// checkExternalCommands rejects a limit for a command that makes no external calls. A misspelled name would leave the
// other service exposed to the default.
func (c Config) checkExternalCommands() error {
	var errs []error
	for _, k := range c.Application.AllConcerns() {
		var external []string
		for _, command := range k.Commands {
			if command.External != nil {
				external = append(external, command.Name)
			}
		}
		limited := slices.Sorted(maps.Keys(c.Platform.MaxCalls(k.Name)))
		errs = append(errs, checkNames("external command", "the Concern "+k.Name, limited, external))
	}
	return errors.Join(errs...)
}

// log returns the configuration of the node's Kafka clients.
func (c Config) log() kafka.Config {
	log := Stream(c.Platform, clientID(c.Application.Name), c.Logger)
	log.SendTimeout, log.Rejections, log.Pool = c.SendTimeout, c.rejections, c.pool
	return log
}

// Stream returns the configuration of a Kafka client for the brokers in a platform file.
func Stream(p platformfile.Config, client string, logger *slog.Logger) kafka.Config {
	return kafka.Config{
		Bootstrap: p.GetKafka().GetBootstrap(), ClientID: client, Security: p.Security(), Extra: p.GetKafka().GetExtra(), Logger: logger,
	}
}

// Target is a storage target that a node's storage workers write to and its processor reads from.
// It must be safe for concurrent use.
type Target interface {
	writer.IndexedTarget
	query.Target
	processor.Loader
	processor.TableScanner
	// Load is LoadWithDeleted without the deleted versions.
	Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error)
	// Bind makes reads fail if the database belongs to another log, or has diverged from this one.
	Bind(log storageapi.Log)
	// CheckSchema returns an error if the tables do not match the mappings. The code is
	// errcode.Unavailable if the database is unreachable.
	CheckSchema(ctx context.Context) error
	// LockedTables describes each table that another session keeps from being written.
	LockedTables(ctx context.Context) ([]string, error)
	// Close is called after the node has stopped.
	Close()
}

func (c Config) openPostgres(t *platformv1.Target) (Target, error) {
	return pg.Open(pg.Config{
		DSN: t.GetDsn(), Mappings: c.Application.Mappings(), Signatures: c.Application.Signatures(),
		LoadTimeout: c.LoadTimeout, Logger: c.Logger.With("target", t.GetName()),
	})
}

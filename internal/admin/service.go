package admin

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Service. Only Log and Router are always needed.
type Config struct {
	Log kafka.Config
	// Program is the name of the application's executable, for the commands in remedies.
	Program string
	// Router knows the published version. It is kept up to date by its owner.
	Router *topology.Router
	// Types decode the records of an application. Without them its messages are shown
	// as bytes.
	Types Types
	// Databases are the storage targets.
	Databases []Database
	// Read makes the configuration of a platform file that is to be published, or says
	// why it does not fit the application.
	Read func(file string) (platformfile.Config, error)
	// Repartition runs an update that changes numbers of partitions. nil: it is refused.
	Repartition func(ctx context.Context, u *rollout.Update, author string) (*rkcyv1.PlatformVersion, *adminv1.Repartition, error)
	// Author names who acts, for the audit log. Default: the client id.
	Author func(context.Context) string
	// Now is the clock. Default: time.Now.
	Now func() time.Time
	// History has the transactions that have ended; nil: it cannot be asked. Named returns the
	// instances that a name stands for: those with that key, of a Concern or any, and what
	// follows from a unique value.
	History *history.Table
	Named   func(ctx context.Context, concern, name string) ([]history.Instance, error)
	// List gives each instance of a page of the primary database, and returns the token of the
	// next one, and the index that is missing; nil: it cannot be asked.
	List func(ctx context.Context, in *adminv1.ListInstancesRequest, each func(key string, instance *rkcyv1.Instance)) (next, missingIndex string, err error)
	// MaxFeed is how many records of a partition of the change feed are read for one
	// answer. Default: all.
	MaxFeed int64
}

// Database is a storage target that can be asked.
type Database struct {
	Target string
	// Primary is the one that cache misses are read from.
	Primary bool
	// Load returns an instance; nil if there is no row.
	Load func(ctx context.Context, concern, key string) (*rkcyv1.Instance, error)
	// Address without its password. Empty: callers must not know where it is.
	Address string
	// Problems says what somebody should look at, in words. An error means that the database
	// does not answer. nil: it cannot be asked.
	Problems func(ctx context.Context, published *rkcyv1.PlatformConfig) ([]string, error)
}

// Service implements adminv1.PlatformServiceServer.
// It is safe for concurrent use; every call opens connections of its own.
type Service struct {
	adminv1.UnimplementedPlatformServiceServer
	Config
	catalog catalog
	feed    changeFeed
}

// New returns a service. It talks to nobody yet.
func New(cfg Config) *Service {
	if cfg.Author == nil {
		cfg.Author = func(context.Context) string { return cfg.Log.ClientID }
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	s := &Service{Config: cfg, catalog: catalog{cfg.Router}}
	s.feed = changeFeed{&s.Config, s.catalog}
	return s
}

// state reads the platform topic.
func (s *Service) state(ctx context.Context) (*registry.State, error) {
	state, err := registry.Read(ctx, s.Log, s.Router.Names())
	if err == nil && state.Current == nil {
		err = txn.Errorf(errcode.NotFound, "no platform configuration has been published")
	}
	return state, err
}

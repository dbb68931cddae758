package admin

import (
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Service. Log and Router are required.
type Config struct {
	Log kafka.Config
	// Program is the name of the application's executable. It appears in the command lines that
	// errors and problems suggest.
	Program string
	// Router provides the published configuration. The caller keeps it up to date.
	Router *topology.Router
	// Types decodes the application's messages. Without it they are shown as bytes.
	Types Types
	// Databases lists the storage targets.
	Databases []Database
	// Matches reports whether row equals the committed state of an instance, ignoring the fields that
	// the table does not store. committed is nil if the instance does not exist, and row is nil if
	// there is no row. The default is proto.Equal.
	Matches func(concern, key string, committed, row *rkcyv1.Instance) bool
	// Read parses a platform file and checks it against the application. It is required for
	// UpdatePlatform.
	Read func(file string) (platformfile.Config, error)
	// Repartition applies an update that changes partition counts. If it is nil, such updates are
	// rejected.
	Repartition func(ctx context.Context, u *rollout.Update, author string) (*rkcyv1.PlatformVersion, *adminv1.Repartition, error)
	// CheckRelease, if set, compares the program with the running one and with the data, for a dry run of an update.
	CheckRelease func(context.Context, *registry.State) *adminv1.ReleaseCheck
	// CallWarnings, if set, describes the pending calls that the program cannot run, for an update that is no dry run.
	CallWarnings func(context.Context) []string
	// CheckFile, if set, compares the platform file and the program with the published version, for a deep status.
	CheckFile func(context.Context) []*rkcyv1.Problem
	// Author returns the caller's name for the audit log. The default returns Log.ClientID.
	Author func(context.Context) string
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
	// History holds the finished transactions. It is nil if the primary database is not configured.
	History *history.Table
	// HistoryOff is true if storage.history is 0s.
	HistoryOff bool
	// Calls holds the scheduled calls. It is nil if the primary database is not configured.
	Calls logreader.Calls
	// Primary is the name of the primary storage target.
	Primary string
	// Named returns the instances that a search key refers to. It searches the given Concern, or
	// all Concerns if concern is empty. It is required if History is set.
	Named func(ctx context.Context, concern, name string) ([]history.Instance, error)
	// List reads one page of instances from the primary database, and passes every instance to the
	// callback. It returns the rest of the response, except for the fields of the table.
	// List is nil if the primary database is not configured.
	List func(
		ctx context.Context, in *adminv1.ListInstancesRequest, each func(key string, instance *rkcyv1.Instance),
	) (*adminv1.ListInstancesResponse, error)
	// Connect returns a runner for the transactions of one request, and a function that closes it. It is required for
	// editing instances.
	Connect func(context.Context) (runner txn.Runner, disconnect func(), err error)
	// MaxFeed limits the number of offsets that one request reads from a storage partition. It reads fewer if they
	// hold more than changesPerOffset changes on average. The default is no limit.
	MaxFeed int64
}

// Database provides access to one storage target.
type Database struct {
	healthcheck.Database
	// Primary is set for the target from which processors load instances.
	Primary bool
	// Load returns an instance, or nil if the database has no row for it.
	Load func(ctx context.Context, concern, key string) (*rkcyv1.Instance, error)
}

// Service implements adminv1.PlatformServiceServer. It is safe for concurrent use. It holds
// connections only while it serves a call.
//
// Each embedded type serves the methods for one part of the platform's state, and reaches another part only through
// its own fields.
type Service struct {
	// Unlike the Unimplemented server, this interface has no methods that would clash with those of the parts.
	adminv1.UnsafePlatformServiceServer
	Config
	*AuditLog
	*versionAPI
	*transactionAPI
	*instanceAPI
	*editAPI
	*deadLetterAPI
	*controlAPI
	*topicAPI
	*statusAPI
}

var _ adminv1.PlatformServiceServer = (*Service)(nil)

// New returns a Service. It does not connect to anything.
func New(cfg Config) *Service {
	if cfg.Author == nil {
		cfg.Author = func(context.Context) string { return cfg.Log.ClientID }
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Matches == nil {
		cfg.Matches = func(_, _ string, committed, row *rkcyv1.Instance) bool { return proto.Equal(committed, row) }
	}
	s := &Service{Config: cfg}
	c, names := &s.Config, catalog{cfg.Router}
	s.AuditLog = &AuditLog{c}
	s.versionAPI = &versionAPI{c}
	s.transactionAPI = &transactionAPI{Config: c, catalog: names, audit: s.AuditLog}
	s.instanceAPI = &instanceAPI{Config: c, catalog: names, feed: changeFeed{c, names}, transactions: s.transactionAPI}
	s.editAPI = &editAPI{Config: c, catalog: names, audit: s.AuditLog}
	s.deadLetterAPI = &deadLetterAPI{Config: c, catalog: names, audit: s.AuditLog}
	s.controlAPI = &controlAPI{Config: c, catalog: names, audit: s.AuditLog}
	s.topicAPI = &topicAPI{Config: c, catalog: names, audit: s.AuditLog}
	s.statusAPI = &statusAPI{c}
	return s
}

// state reads the platform topic. It returns an error if no version has been published.
func (c *Config) state(ctx context.Context) (*registry.State, error) {
	state, err := registry.Read(ctx, c.Log, c.Router.Names())
	if err == nil && state.Current == nil {
		err = txn.Errorf(errcode.NotFound, "no platform configuration has been published")
	}
	return state, err
}

// command returns a command line of the application, quoted for use in an error.
func (c *Config) command(args string) string {
	return `"` + strings.TrimSpace(c.Program+" "+args) + `"`
}

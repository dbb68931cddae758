package push

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/edge/livequery"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// lookupTimeout bounds the read of an instance.
const lookupTimeout = 15 * time.Second

// Log is the source of all events. Its methods must be safe for concurrent use.
type Log interface {
	logreader.Log
	// Changes returns the partition that holds an instance's changes. It returns a txn.Error for an
	// unknown Concern. Its result changes only together with the Concern's storage topic in the Layout.
	Changes(concern, key string) (logrecord.TopicPartition, error)
}

// Config configures a Service.
type Config struct {
	// InstanceType returns the name of a Concern's message, or "" if the Concern does not exist.
	InstanceType func(concern string) protoreflect.FullName
	// Rules decides what end users see.
	Rules *access.Rules
	// Members is nil unless the rules follow memberships.
	Members *memberships.Cache
	// Run runs the transactions of live queries.
	Run livequery.Runner
	// OpenQuery is the method of the edge's gateway.
	OpenQuery func(context.Context, *edgev1.SubscribeQueryRequest) (*dispatch.Query, error)
	// Lists configures the live lists. Its Rules and Logger are ignored in favor of those of this Config. The
	// feeds use its Positions too.
	Lists  livelist.Config
	Logger *slog.Logger
}

// Service implements edgev1.PushServiceServer. Its methods are safe for concurrent
// use.
type Service struct {
	edgev1.UnimplementedPushServiceServer
	cfg  Config
	hubs atomic.Pointer[hubs]
}

type hubs struct {
	feeds   *changefeed.Set
	queries *livequery.Hub
	lists   *livelist.Hub
	probe   *stream.Probe
	bases   bases
}

// New returns a service that rejects calls until Start is called.
func New(cfg Config) *Service {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.Lists.Rules, cfg.Lists.Logger = cfg.Rules, cfg.Logger
	return &Service{cfg: cfg}
}

// Start connects the service to the log, which is read only on demand. It must be called once.
func (s *Service) Start(log Log) {
	h := &hubs{probe: stream.NewProbe(func(ctx context.Context) error {
		partitions := log.Layout().Partitions(logreader.KindStorage)
		_, err := log.End(ctx, partitions[:min(1, len(partitions))])
		return err
	})}
	h.feeds = changefeed.NewSet(log, s.cfg.Lists.Positions, s.cfg.Logger, func(feed *changefeed.Feed, batch []logrecord.Record) {
		h.queries.Take(feed, batch)
	})
	h.queries = livequery.New(livequery.Config{Run: s.cfg.Run, Feeds: h.feeds, Topic: func(concern string) (string, error) {
		at, err := log.Changes(concern, "")
		return at.Topic, err
	}})
	h.lists = livelist.New(s.cfg.Lists, h.feeds)
	s.hubs.Store(h)
}

// QueryStats returns the statistics of the live queries.
func (s *Service) QueryStats() livequery.Stats {
	if h := s.hubs.Load(); h != nil {
		return h.queries.Stats()
	}
	return livequery.Stats{}
}

// QueryDelay returns the longest time for which a live query has been waiting to show a change.
func (s *Service) QueryDelay() time.Duration {
	if h := s.hubs.Load(); h != nil {
		return h.queries.Delay()
	}
	return 0
}

// Close stops reading the log. Streams that are still running fail.
func (s *Service) Close() {
	if h := s.hubs.Load(); h != nil {
		h.lists.Close()
		h.queries.Close()
		h.feeds.Close()
		h.probe.Close()
	}
}

// Service returns the description with which an edge registers s.
func (s *Service) Service() service.Definition {
	return service.Definition{
		Register: func(r grpc.ServiceRegistrar, _ txn.Runner) { edgev1.RegisterPushServiceServer(r, s) },
		OpenAPI:  edgev1.PushOpenAPI,
	}
}

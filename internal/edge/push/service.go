package push

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/logreader"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/edge/members"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// lookupTimeout bounds an offset lookup or a read of an instance.
	lookupTimeout = 15 * time.Second
	// scanPermits limits concurrent scans of the log.
	scanPermits = 4
	// catchUpTimeout bounds a subscription's scan of the log, including the wait for a permit. It can
	// be short because the client can resubscribe from the current state.
	catchUpTimeout = 10 * time.Second
)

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
	Members *members.Cache
	// Current reads an instance, regardless of the caller. The result must reflect every transaction
	// committed before the call. Version 0 means that the instance does not exist.
	Current func(ctx context.Context, concern, key string) (version uint64, value []byte, err error)
	// Lists configures the live lists. Its Rules and Logger are ignored in favor of those of this Config.
	Lists live.Config
	// MessagesPerSecond limits the total message rate across all subscribers of one instance. Above
	// the limit, changes are coalesced and each event reports how many were skipped. Default 2000.
	MessagesPerSecond int
	Logger            *slog.Logger
}

// Service implements edgev1.PushServiceServer. Its methods are safe for concurrent
// use.
type Service struct {
	edgev1.UnimplementedPushServiceServer
	cfg  Config
	hubs atomic.Pointer[hubs]
}

type hubs struct {
	instances  *instances
	lists      *live.Hub
	heartbeats *heartbeats
}

// New returns a service that rejects calls until Start is called.
func New(cfg Config) *Service {
	if cfg.MessagesPerSecond == 0 {
		cfg.MessagesPerSecond = 2000
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.Lists.Rules, cfg.Lists.Logger = cfg.Rules, cfg.Logger
	return &Service{cfg: cfg}
}

// Start connects the service to the log, which is read only on demand. It must be called once.
func (s *Service) Start(log Log) {
	h := newInstances(log, s.cfg)
	s.hubs.Store(&hubs{instances: h, lists: live.New(s.cfg.Lists, h.feeds), heartbeats: newHeartbeats(log)})
}

// Close stops reading the log. Streams that are still running fail.
func (s *Service) Close() {
	if h := s.hubs.Load(); h != nil {
		h.lists.Close()
		h.instances.feeds.Close()
		h.heartbeats.close()
	}
}

func (s *Service) started() (*hubs, error) {
	if h := s.hubs.Load(); h != nil {
		return h, nil
	}
	return nil, txn.Errorf(errcode.Unavailable, "the edge is starting; try again")
}

// Service returns the description with which an edge registers s.
func (s *Service) Service() service.Definition {
	return service.Definition{
		Register: func(r grpc.ServiceRegistrar, _ txn.Runner) { edgev1.RegisterPushServiceServer(r, s) },
		OpenAPI:  edgev1.PushOpenAPI,
	}
}

// message wraps a serialized message in an Any.
func message(name protoreflect.FullName, value []byte) *anypb.Any {
	return &anypb.Any{TypeUrl: "type.googleapis.com/" + string(name), Value: value}
}

package push

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Config configures a Service.
type Config struct {
	// ResultType names the message that a command returns, "" where it is not known.
	ResultType func(concern, command string) protoreflect.FullName
	// InstanceType names the message of a Concern, "" where there is no such Concern.
	InstanceType func(concern string) protoreflect.FullName
	// Current reads an instance: whatever was committed before is seen. Version 0: it
	// does not exist.
	Current func(ctx context.Context, concern, key string) (version uint64, value []byte, err error)
	// Kept is how long the log has outcomes. Default 1 h.
	Kept time.Duration
	// MessagesPerSecond is how many messages the subscribers of one instance get
	// together; with more of them, each gets fewer, and is told how many changes were
	// left out. Default 2000.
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
	transactions *transactions
	instances    *instances
}

// New returns a service that refuses, until it is started.
func New(cfg Config) *Service {
	if cfg.Kept == 0 {
		cfg.Kept = time.Hour
	}
	if cfg.MessagesPerSecond == 0 {
		cfg.MessagesPerSecond = 2000
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	return &Service{cfg: cfg}
}

// Start makes it read a log, when somebody wants to know. It is called once.
func (s *Service) Start(log Log) {
	s.hubs.Store(&hubs{
		transactions: newTransactions(log, s.cfg.Kept, s.cfg.Logger),
		instances:    newInstances(log, s.cfg, s.cfg.Logger),
	})
}

// Close ends the reading. Streams end by themselves, before.
func (s *Service) Close() {
	if h := s.hubs.Load(); h != nil {
		h.transactions.end()
		h.instances.end()
	}
}

func (s *Service) started() (*hubs, error) {
	if h := s.hubs.Load(); h != nil {
		return h, nil
	}
	return nil, txn.Errorf(errcode.Unavailable, "the edge is starting; try again")
}

// Service returns what an edge serves.
func (s *Service) Service() edge.Service {
	return edge.Service{
		Register: func(r grpc.ServiceRegistrar) { edgev1.RegisterPushServiceServer(r, s) },
		OpenAPI:  edgev1.PushOpenAPI,
	}
}

// message makes an Any of a serialized message.
func message(name protoreflect.FullName, value []byte) *anypb.Any {
	return &anypb.Any{TypeUrl: "type.googleapis.com/" + string(name), Value: value}
}

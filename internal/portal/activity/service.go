package activity

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/history"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// ServiceConfig configures a Service.
type ServiceConfig struct {
	Journal *Journal
	Types   admin.Types
	// History has what the journal does not remember any more; nil: nobody has.
	History *history.Table
	// About answers GetPortal, but for the time.
	About func(context.Context) *adminv1.Portal
}

// Service implements adminv1.ActivityServiceServer. Until Start it refuses every
// request with errcode.Unavailable. Safe for concurrent use.
type Service struct {
	adminv1.UnimplementedActivityServiceServer
	started atomic.Pointer[ServiceConfig]
}

// Start makes the service answer.
func (s *Service) Start(cfg ServiceConfig) { s.started.Store(&cfg) }

func (s *Service) config() (*ServiceConfig, error) {
	if cfg := s.started.Load(); cfg != nil {
		return cfg, nil
	}
	return nil, txn.Errorf(errcode.Unavailable, "it is starting; try again")
}

// GetPortal implements adminv1.ActivityServiceServer.
func (s *Service) GetPortal(ctx context.Context, _ *adminv1.GetPortalRequest) (*adminv1.Portal, error) {
	cfg, err := s.config()
	if err != nil {
		return nil, err
	}
	out := cfg.About(ctx)
	out.NowMs = time.Now().UnixMilli()
	return out, nil
}

// ListActivity implements adminv1.ActivityServiceServer.
func (s *Service) ListActivity(ctx context.Context, in *adminv1.ListActivityRequest) (out *adminv1.ListActivityResponse, err error) {
	cfg, err := s.config()
	if err != nil {
		return nil, err
	}
	f, err := newFilter(in, time.Now())
	if err != nil {
		return nil, err
	}
	cfg.Journal.read(ctx, func(m *memory, loading bool) {
		if m == nil {
			m = newMemory(1, time.Now(), nil)
		}
		out = m.list(f)
		out.Loading = loading
	})
	return out, nil
}

// GetThroughput implements adminv1.ActivityServiceServer.
func (s *Service) GetThroughput(ctx context.Context, _ *adminv1.GetThroughputRequest) (out *adminv1.Throughput, err error) {
	cfg, err := s.config()
	if err != nil {
		return nil, err
	}
	cfg.Journal.read(ctx, func(m *memory, loading bool) {
		if m == nil {
			m = newMemory(1, time.Now(), nil)
		}
		out = m.throughput(time.Now())
		out.Loading = loading
	})
	return out, nil
}

// TraceTransaction implements adminv1.ActivityServiceServer.
func (s *Service) TraceTransaction(ctx context.Context, in *adminv1.TraceTransactionRequest) (*adminv1.TransactionTrace, error) {
	cfg, err := s.config()
	if err != nil {
		return nil, err
	}
	id, err := txn.ParseID(in.GetId())
	if err != nil {
		return nil, err
	}
	return cfg.trace(ctx, id)
}

// traceID returns the id in a W3C traceparent, "" if it is none.
func traceID(parent string) string {
	parts := strings.Split(parent, "-")
	if len(parts) < 4 || len(parts[1]) != 32 || strings.Trim(parts[1], "0123456789abcdef") != "" || strings.Trim(parts[1], "0") == "" {
		return ""
	}
	return parts[1]
}

package activity

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// ServiceConfig configures a Service.
type ServiceConfig struct {
	Journal *Journal
	Types   admin.Types
	// History is searched for transactions that are no longer in the journal. May be nil.
	History *history.Table
	// About returns the response to GetPortal. The service fills in the current time.
	About func(context.Context) *adminv1.Portal
}

// Service implements adminv1.ActivityServiceServer. It rejects every request with
// errcode.Unavailable until Start is called. It is safe for concurrent use.
type Service struct {
	adminv1.UnimplementedActivityServiceServer
	started atomic.Pointer[ServiceConfig]
}

// Start configures the service and makes it accept requests.
func (s *Service) Start(cfg ServiceConfig) { s.started.Store(&cfg) }

func (s *Service) config() (*ServiceConfig, error) {
	if cfg := s.started.Load(); cfg != nil {
		return cfg, nil
	}
	return nil, txn.Errorf(errcode.Unavailable, "the portal is starting; try again")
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
			m = newMemory(txnlog.NewLayout(), 1, time.Now(), nil)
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
			m = newMemory(txnlog.NewLayout(), 1, time.Now(), nil)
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

// traceID returns the trace ID in a W3C traceparent header, or "" if the header is invalid.
func traceID(parent string) string {
	parts := strings.Split(parent, "-")
	if len(parts) < 4 || len(parts[1]) != 32 || strings.Trim(parts[1], "0123456789abcdef") != "" || strings.Trim(parts[1], "0") == "" {
		return ""
	}
	return parts[1]
}

package admin

import (
	"context"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Deferred allows gRPC services to be registered before the Service that implements them has been
// created. Until Start is called, they reject every request. It is safe for concurrent use.
type Deferred struct {
	// ErrStarting returns the error for a request that arrives before Start.
	ErrStarting func() error

	service atomic.Pointer[Service]
}

// Start makes the registered services use s. Only the first call has an effect.
func (d *Deferred) Start(s *Service) { d.service.CompareAndSwap(nil, s) }

// Service returns the Service that was passed to Start. Before Start, it returns the error from
// ErrStarting.
func (d *Deferred) Service() (*Service, error) {
	if s := d.service.Load(); s != nil {
		return s, nil
	}
	return nil, d.ErrStarting()
}

// Register returns a function that registers the gRPC service desc. For each request, impl returns
// the implementation that handles it.
func (d *Deferred) Register(desc *grpc.ServiceDesc, impl func(*Service) any) func(grpc.ServiceRegistrar, txn.Runner) {
	wrapped := *desc
	wrapped.Methods, wrapped.Streams = slices.Clone(desc.Methods), slices.Clone(desc.Streams)
	for i, m := range desc.Methods {
		wrapped.Methods[i].Handler = func(
			_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
		) (any, error) {
			s, err := d.Service()
			if err == nil {
				return m.Handler(impl(s), ctx, decode, intercept)
			}
			if intercept == nil {
				return nil, err
			}
			reject := func(context.Context, any) (any, error) { return nil, err }
			return intercept(ctx, nil, &grpc.UnaryServerInfo{FullMethod: "/" + desc.ServiceName + "/" + m.MethodName}, reject)
		}
	}
	for i, m := range desc.Streams {
		wrapped.Streams[i].Handler = func(_ any, stream grpc.ServerStream) error {
			s, err := d.Service()
			if err != nil {
				return err
			}
			return m.Handler(impl(s), stream)
		}
	}
	return func(r grpc.ServiceRegistrar, _ txn.Runner) { r.RegisterService(&wrapped, nil) }
}

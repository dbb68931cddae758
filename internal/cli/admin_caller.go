package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/node"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// caller is a function that invokes the RPC m with the given request, and calls each() for every response.
// For a streaming RPC, it also calls began() once the stream is established.
type caller func(ctx context.Context, m protoreflect.MethodDescriptor, in proto.Message, began func(), each func(proto.Message) error) error

// within returns a caller that gives each call a time limit.
func (c caller) within(limit time.Duration) caller {
	return func(
		ctx context.Context, m protoreflect.MethodDescriptor, in proto.Message, began func(), each func(proto.Message) error,
	) error {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return c(ctx, m, in, began, each)
	}
}

// call runs the callback with a caller for the admin services. If --edge is set, the caller sends
// requests to that edge; otherwise it invokes the services in this process.
func (f *platformFlags) call(
	cmd *cobra.Command, app node.Application, m protoreflect.MethodDescriptor, do func(context.Context, caller) error,
) error {
	if f.edge != "" {
		return f.atEdge(cmd, app, do)
	}
	return f.withPlatform(cmd, app, func(ctx context.Context, l *platformAccess) error {
		s, done, err := l.admin()
		if err != nil {
			return err
		}
		defer done()
		ask := func(ctx context.Context) error { return do(ctx, local(&adminv1.PlatformService_ServiceDesc, s)) }
		if m.IsStreamingServer() {
			return l.withLiveRouter(ctx, ask)
		}
		return ask(ctx)
	})
}

// atEdge runs the callback with a caller that sends requests to an edge.
func (f *platformFlags) atEdge(cmd *cobra.Command, app node.Application, do func(context.Context, caller) error) error {
	return edgecmd.Ask(cmd, edgeConfig(app), func(ctx context.Context, conn grpc.ClientConnInterface, asked edgecmd.Asked) error {
		f.json = asked.JSON
		if f.reveal {
			ctx = metadata.AppendToOutgoingContext(ctx, dispatch.RevealKey, mime.BEncoding.Encode("utf-8", revealReason))
		}
		return do(ctx, func(
			ctx context.Context, m protoreflect.MethodDescriptor, in proto.Message, began func(),
			each func(proto.Message) error,
		) error {
			if !m.IsStreamingServer() {
				var cancel context.CancelFunc
				ctx, cancel = asked.Within(ctx)
				defer cancel()
			}
			err := remote(ctx, conn, m, in, began, each)
			if err == nil {
				return nil
			}
			if status.Code(err) == codes.InvalidArgument { // use the same exit code as without --edge
				return &edgecmd.ExitError{Code: edgecmd.ExitUsage, Err: asked.Error(err)}
			}
			return asked.Error(err)
		})
	})
}

// local returns a caller that invokes service directly.
func local(desc *grpc.ServiceDesc, service any) caller {
	return func(
		ctx context.Context, m protoreflect.MethodDescriptor, in proto.Message, began func(), each func(proto.Message) error,
	) error {
		for _, own := range desc.Methods {
			if own.MethodName == string(m.Name()) {
				out, err := own.Handler(service, ctx, func(to any) error { return copyMessage(to, in) }, nil)
				if err != nil {
					return err
				}
				return each(out.(proto.Message))
			}
		}
		for _, own := range desc.Streams {
			if own.StreamName == string(m.Name()) {
				return own.Handler(service, &localStream{ctx: ctx, in: in, began: sync.OnceFunc(began), each: each})
			}
		}
		return fmt.Errorf("%s is not implemented by the in-process service", m.FullName())
	}
}

func copyMessage(to any, from proto.Message) error {
	proto.Merge(to.(proto.Message), from)
	return nil
}

// localStream is the server stream of a streaming method that is invoked in-process.
type localStream struct {
	grpc.ServerStream
	ctx   context.Context //nolint:containedctx // required by grpc.ServerStream
	in    proto.Message
	began func()
	each  func(proto.Message) error
}

func (s *localStream) Context() context.Context { return s.ctx }
func (s *localStream) RecvMsg(to any) error     { return copyMessage(to, s.in) }

func (s *localStream) SendHeader(metadata.MD) error {
	s.began()
	return nil
}

func (s *localStream) SendMsg(m any) error {
	return s.each(m.(proto.Message))
}

// remote invokes the RPC m over conn, and calls each() for every response. For a streaming RPC, it also
// calls began() once the stream is established.
func remote(
	ctx context.Context, conn grpc.ClientConnInterface, m protoreflect.MethodDescriptor, in proto.Message, began func(),
	each func(proto.Message) error,
) error {
	name := fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name())
	if !m.IsStreamingServer() {
		out := edgecmd.NewMessage(m.Output())
		if err := conn.Invoke(ctx, name, in, out); err != nil {
			return err
		}
		return each(out)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, name)
	if err != nil {
		return err
	}
	if err := errors.Join(s.SendMsg(in), s.CloseSend()); err != nil {
		return err
	}
	if _, err := s.Header(); err != nil {
		return err
	}
	began()
	for {
		out := edgecmd.NewMessage(m.Output())
		if err := s.RecvMsg(out); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := each(out); err != nil {
			return err
		}
	}
}

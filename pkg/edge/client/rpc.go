package client

import (
	"context"
	"errors"
	"io"
	"math"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// rpc is the gRPC transport.
type rpc struct {
	cfg  Config
	conn *grpc.ClientConn
}

func newRPC(cfg Config, addr string) (*rpc, error) {
	security := insecure.NewCredentials()
	if cfg.TLS != nil {
		security = credentials.NewTLS(cfg.TLS)
	}
	conn, err := grpc.NewClient("dns:///"+addr, grpc.WithTransportCredentials(security),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: cfg.KeepAlive, Timeout: cfg.KeepAlive}), grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return nil, err
	}
	return &rpc{cfg: cfg, conn: conn}, nil
}

func (r *rpc) close() { _ = r.conn.Close() }

// outgoing returns a context with md and the client's credentials as outgoing metadata.
func (r *rpc) outgoing(ctx context.Context, md metadata.MD) context.Context {
	if md == nil {
		md, _ = metadata.FromOutgoingContext(ctx)
	}
	md = metadata.Join(md, credentialsOf(r.cfg))
	return metadata.NewOutgoingContext(ctx, md)
}

func credentialsOf(cfg Config) metadata.MD {
	md := metadata.MD{}
	if cfg.APIKey != "" {
		md.Set(apiKeyKey, cfg.APIKey)
	}
	if cfg.Token != nil {
		if token, err := cfg.Token(); err == nil { // without a token, the edge rejects the request
			md.Set("authorization", "Bearer "+token)
		}
	}
	return md
}

func (r *rpc) invoke(ctx context.Context, method string, in, out proto.Message, md metadata.MD) (header metadata.MD, err error) {
	err = r.conn.Invoke(r.outgoing(ctx, md), method, in, out, grpc.Header(&header))
	return header, err
}

func (r *rpc) stream(ctx context.Context, method string, in proto.Message, take func([]byte) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := r.conn.NewStream(r.outgoing(ctx, nil), &grpc.StreamDesc{ServerStreams: true}, method)
	if err != nil {
		return err
	}
	if err := s.SendMsg(in); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if err := s.CloseSend(); err != nil {
		return err
	}
	output, err := outputOf(method)
	if err != nil {
		return err
	}
	for {
		m := output.New().Interface()
		err := s.RecvMsg(m)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		raw, err := proto.Marshal(m)
		if err == nil {
			err = take(raw)
		}
		if err != nil {
			return err
		}
	}
}

// outputOf returns the response type of a method.
func outputOf(method string) (protoreflect.MessageType, error) {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(dotted(method)))
	if err != nil {
		return nil, err
	}
	m, ok := d.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, errors.New(method + " is not a method")
	}
	return protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
}

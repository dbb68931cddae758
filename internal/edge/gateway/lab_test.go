package gateway_test

import (
	"context"
	"sync"
	"testing"

	"github.com/bufbuild/protocompile"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// lab is a service with features that the rpg service lacks: internal methods and streams.
const lab = `
syntax = "proto3";
package lab.edge.v1;
import "google/api/annotations.proto";
import "google/protobuf/wrappers.proto";
import "rkcy/edge/v1/options.proto";
service Lab {
  rpc Echo(google.protobuf.StringValue) returns (google.protobuf.StringValue) {
    option (google.api.http) = {post: "/v1/lab/Echo", body: "*"};
  }
  rpc Secret(google.protobuf.StringValue) returns (google.protobuf.StringValue) {
    option (google.api.http) = {post: "/v1/lab/Secret", body: "*"};
    option (rkcy.edge.v1.method).internal = true;
  }
  rpc Watch(google.protobuf.StringValue) returns (stream google.protobuf.StringValue);
  rpc SecretWatch(google.protobuf.StringValue) returns (stream google.protobuf.StringValue) {
    option (rkcy.edge.v1.method).internal = true;
  }
}
`

// registerLab registers the descriptor, as generated code would.
var registerLab = sync.OnceValue(func() error { return registerProto("lab/edge/v1/lab.proto", lab) })

// registerProto compiles a .proto file and registers its descriptor.
func registerProto(path, source string) error {
	compiler := protocompile.Compiler{Resolver: protocompile.CompositeResolver{
		&protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(map[string]string{path: source})},
		protocompile.ResolverFunc(func(path string) (protocompile.SearchResult, error) {
			desc, err := protoregistry.GlobalFiles.FindFileByPath(path)
			return protocompile.SearchResult{Desc: desc}, err
		}),
	}}
	files, err := compiler.Compile(context.Background(), path)
	if err != nil {
		return err
	}
	raw, err := proto.Marshal(protodesc.ToFileDescriptorProto(files[0]))
	if err != nil {
		return err
	}
	file := &descriptorpb.FileDescriptorProto{}
	if err := proto.Unmarshal(raw, file); err != nil {
		return err
	}
	fd, err := protodesc.NewFile(file, protoregistry.GlobalFiles)
	if err != nil {
		return err
	}
	return protoregistry.GlobalFiles.RegisterFile(fd)
}

// labCalls implements the lab service and counts its calls.
type labCalls struct {
	mu    sync.Mutex
	calls map[string]int
}

func (l *labCalls) called(method string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.calls == nil {
		l.calls = map[string]int{}
	}
	l.calls[method]++
}

func (l *labCalls) count(method string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.calls[method]
}

// service returns the lab service.
func (l *labCalls) service(t testing.TB) dispatch.Service {
	t.Helper()
	if err := registerLab(); err != nil {
		t.Fatal(err)
	}
	unary := func(name string) grpc.MethodDesc {
		return grpc.MethodDesc{MethodName: name, Handler: func(
			srv any, ctx context.Context, decode func(any) error, interceptor grpc.UnaryServerInterceptor,
		) (any, error) {
			in := &wrapperspb.StringValue{}
			if err := decode(in); err != nil {
				return nil, err
			}
			return interceptor(ctx, in, &grpc.UnaryServerInfo{Server: srv, FullMethod: "/lab.edge.v1.Lab/" + name},
				func(context.Context, any) (any, error) {
					l.called(name)
					return in, nil
				})
		}}
	}
	streams := func(name string) grpc.StreamDesc {
		return grpc.StreamDesc{StreamName: name, ServerStreams: true, Handler: func(_ any, stream grpc.ServerStream) error {
			in := &wrapperspb.StringValue{}
			if err := stream.RecvMsg(in); err != nil {
				return err
			}
			l.called(name)
			return stream.SendMsg(in)
		}}
	}
	desc := &grpc.ServiceDesc{
		ServiceName: "lab.edge.v1.Lab",
		HandlerType: (*any)(nil),
		Methods:     []grpc.MethodDesc{unary("Echo"), unary("Secret")},
		Streams:     []grpc.StreamDesc{streams("Watch"), streams("SecretWatch")},
		Metadata:    "lab/edge/v1/lab.proto",
	}
	return dispatch.Service{Register: func(r grpc.ServiceRegistrar) { r.RegisterService(desc, l) }}
}

// A service without a descriptor is rejected, because the edge cannot tell which of its methods are
// internal.
func TestServiceWithoutDescriptor(t *testing.T) {
	desc := &grpc.ServiceDesc{ServiceName: "no.such.Service", HandlerType: (*any)(nil)}
	_, err := newServer(edge.Config{}, dispatch.Service{Register: func(r grpc.ServiceRegistrar) { r.RegisterService(desc, 0) }})
	if err == nil {
		t.Error("accepted")
	}
}

// The lab's methods have the options that the other tests assume.
func TestLabMarksItsMethods(t *testing.T) {
	if err := registerLab(); err != nil {
		t.Fatal(err)
	}
	d, err := protoregistry.GlobalFiles.FindDescriptorByName("lab.edge.v1.Lab")
	if err != nil {
		t.Fatal(err)
	}
	methods := d.(protoreflect.ServiceDescriptor).Methods()
	for name, want := range map[protoreflect.Name]bool{"Echo": false, "Secret": true, "Watch": false, "SecretWatch": true} {
		if o := proto.GetExtension(methods.ByName(name).Options(), edgev1.E_Method).(*edgev1.MethodOptions); o.GetInternal() != want {
			t.Errorf("%s: internal is %v", name, o.GetInternal())
		}
	}
}

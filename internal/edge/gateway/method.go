package gateway

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// method is a method of a registered service, with the options from its .proto file.
type method struct {
	name          string // /package.Service/Method
	shortName     string // Method
	impl          any
	unary         grpc.MethodHandler // nil for a streaming method
	stream        grpc.StreamHandler
	info          *grpc.StreamServerInfo
	input, output protoreflect.MessageType
	role          auth.Role // minimum role of a caller that is not an end user
	endUsers      bool      // end users may call it
	anonymous     bool      // so may anonymous users
	appliesRules  bool      // it is a method of the platform, which applies the visibility rules itself
	takesPassword bool      // its request has a field for a password
	internal      bool      // clients may not call it
	tunneled      bool      // other edges may call it
	readOnly      bool      // it has no side effects
	subscription  bool      // the method is a subscription: a stream with no deadline
	route         bool      // it stands for a Route, and is not in the methodTable
	rules         []*httprule.Rule
	paths         []*regexp.Regexp // path pattern of each rule
	mask          *httprule.Mask
	response      *httprule.Response

	fastPath    *fastPath // nil if every call needs runHandler
	spanOptions []trace.SpanStartOption
	labels      [][]metric.RecordOption // by status code; nil if the method is not measured
	traffic     methodTraffic

	// overGRPC serves a gRPC call of the method.
	overGRPC grpc.StreamHandler
	// inProcess serves a call of a streaming method within an HTTP request or on a WebSocket.
	inProcess grpc.StreamHandler
}

// methodTable maps full method names to methods. It does not change after New returns.
type methodTable map[string]*method

// registrar collects the methods that services register.
type registrar struct {
	rules    *access.Rules
	methods  methodTable
	services []*grpc.ServiceDesc
	impls    []any
	errs     []error
}

// RegisterService implements grpc.ServiceRegistrar.
func (r *registrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(desc.ServiceName))
	service, ok := d.(protoreflect.ServiceDescriptor)
	if err != nil || !ok { // without the descriptor, we cannot tell which methods are internal
		r.errs = append(r.errs, fmt.Errorf("service %s: its .proto file is not known to this program: %w", desc.ServiceName, err))
		return
	}
	if slices.ContainsFunc(r.services, func(s *grpc.ServiceDesc) bool { return s.ServiceName == desc.ServiceName }) {
		r.errs = append(r.errs, fmt.Errorf("service %s is registered twice", desc.ServiceName)) // gRPC would exit the process
		return
	}
	r.errs = append(r.errs, r.rules.CheckMemberships(service.ParentFile()))
	r.services, r.impls = append(r.services, desc), append(r.impls, impl)
	add := func(name string, unary grpc.MethodHandler, stream grpc.StreamHandler) {
		described := service.Methods().ByName(protoreflect.Name(name))
		if described == nil {
			r.errs = append(r.errs, fmt.Errorf("service %s: its .proto file has no method %s", desc.ServiceName, name))
			return
		}
		m, err := newMethod(described)
		r.errs = append(r.errs, err)
		m.impl, m.unary, m.stream = impl, unary, stream
		r.methods[m.name] = m
	}
	for _, m := range desc.Methods {
		add(m.MethodName, m.Handler, nil)
	}
	for _, m := range desc.Streams {
		add(m.StreamName, nil, m.Handler)
	}
}

// serve registers the methods with a gRPC server. It registers unary methods as streams too, so
// that limits apply before the request is read.
func (r *registrar) serve(server *grpc.Server, receiveTimeout time.Duration) {
	for i, desc := range r.services {
		streams := *desc
		streams.Methods, streams.Streams = nil, nil
		for _, m := range r.methods {
			if !strings.HasPrefix(m.name, "/"+desc.ServiceName+"/") {
				continue
			}
			streams.Streams = append(streams.Streams, grpc.StreamDesc{
				StreamName: m.name[len(desc.ServiceName)+2:], ServerStreams: m.info.IsServerStream, ClientStreams: m.info.IsClientStream,
				Handler: func(srv any, stream grpc.ServerStream) error {
					if isBuiltin(m.name) { // endWithServer wraps the stream
						return fitError(m.overGRPC(srv, stream))
					}
					call := newRemoteStream(stream)
					if !m.info.IsClientStream { // a client stream may be silent for any length of time
						call.receiveTimeout = receiveTimeout
					}
					return fitError(m.overGRPC(srv, call))
				},
			})
		}
		server.RegisterService(&streams, r.impls[i])
	}
}

// platformPackages lists the protobuf packages of the platform's own services. The gateway does not filter their
// responses, because a rule applied to an instance that is already masked can give another result.
var platformPackages = []protoreflect.FullName{"rkcy.edge.v1", "rkcy.admin.v1"}

func newMethod(d protoreflect.MethodDescriptor) (*method, error) {
	options := optionsOf(d)
	m := &method{
		name: "/" + string(d.Parent().FullName()) + "/" + string(d.Name()), shortName: string(d.Name()), role: roleOf(d),
		endUsers: access.OpenToEndUsers(options), anonymous: options.GetAnonymous(),
		appliesRules: slices.Contains(platformPackages, d.ParentFile().Package()),
		internal:     options.GetInternal(), readOnly: httprule.IsReadOnly(d), subscription: options.GetSubscription(),
		input: messageType(d.Input()), output: messageType(d.Output()), rules: httprule.All(d), mask: httprule.MaskOf(d),
	}
	m.takesPassword = protowalk.HasField(d.Input(), sensitive.Password)
	m.info = &grpc.StreamServerInfo{FullMethod: m.name, IsClientStream: d.IsStreamingClient(), IsServerStream: d.IsStreamingServer()}
	m.tunneled = m.internal && !isGenerated(d) && !d.IsStreamingClient() && !d.IsStreamingServer()
	for _, r := range m.rules {
		m.paths = append(m.paths, r.Pattern())
	}
	if m.subscription && (!d.IsStreamingServer() || d.IsStreamingClient()) {
		return m, errors.New(m.name[1:] + " has the option subscription, but is not a server-streaming method")
	}
	response, err := httprule.ResponseOf(d)
	if err != nil {
		return m, fmt.Errorf("%s: %w", m.name[1:], err)
	}
	m.response = response
	return m, nil
}

// isGenerated reports whether the generator implements a method, which then runs a single transaction.
func isGenerated(d protoreflect.MethodDescriptor) bool {
	options := d.Options()
	return proto.HasExtension(options, rkcyv1.E_Function) || proto.HasExtension(options, rkcyv1.E_Crud) ||
		proto.HasExtension(options, rkcyv1.E_Forward)
}

func messageType(d protoreflect.MessageDescriptor) protoreflect.MessageType {
	if t, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName()); err == nil {
		return t
	}
	return dynamicpb.NewMessageType(d)
}

func optionsOf(m protoreflect.MethodDescriptor) *edgev1.MethodOptions {
	options, _ := proto.GetExtension(m.Options(), edgev1.E_Method).(*edgev1.MethodOptions)
	return options
}

func roleOf(m protoreflect.MethodDescriptor) auth.Role {
	switch optionsOf(m).GetRole() {
	case edgev1.Role_ROLE_VIEWER:
		return auth.Viewer
	case edgev1.Role_ROLE_SUBMITTER:
		return auth.Submitter
	case edgev1.Role_ROLE_OPERATOR:
		return auth.Operator
	case edgev1.Role_ROLE_ADMIN:
		return auth.Admin
	case edgev1.Role_ROLE_UNSPECIFIED:
		if httprule.IsSafe(m) {
			return auth.Viewer
		}
		return auth.Submitter
	default:
		return auth.Admin // a role added in a later version
	}
}

// find returns the unary method that an envelope names, or an error status if the method is unknown or is a stream.
// For hint, see unknown.
func (t methodTable) find(name string, hint bool) (*method, *status.Status) {
	name = "/" + strings.TrimPrefix(name, "/")
	m := t[name]
	switch {
	case m == nil:
		return nil, t.unknown(name, hint)
	case m.unary == nil && m.internal:
		return nil, m.internalError()
	case m.unary == nil:
		return nil, newStatus(codes.Unimplemented, "", nil, "%s is a stream, which an envelope cannot carry; call it on gRPC", name[1:])
	}
	return m, nil
}

// unknown returns the error for a method that is not registered. If hint is true, it searches for a similar name,
// which is expensive.
func (t methodTable) unknown(name string, hint bool) *status.Status {
	name = strings.TrimPrefix(name, "/")
	const longest = 200 // longer names are not plausible typos
	switch {
	case name == "":
		return newStatus(codes.InvalidArgument, "", nil, "the method name is missing")
	case len(name) > longest:
		return newStatus(codes.Unimplemented, "", nil, "unknown method (the name is %d bytes long)", len(name))
	case !hint:
		return newStatus(codes.Unimplemented, "", nil, "%q is not a method of this edge", name)
	}
	var names []string
	for _, n := range slices.Sorted(maps.Keys(t)) {
		if !t[n].internal {
			names = append(names, n[1:])
		}
	}
	return newStatus(codes.Unimplemented, "", nil, "%q is not a method of this edge%s", name, suggest.Hint(name, names))
}

// verbs returns the HTTP methods that are served at an escaped path.
func (t methodTable) verbs(path string) (out []string) {
	for _, m := range t {
		for i, r := range m.rules {
			if !m.internal && m.paths[i].MatchString(path) {
				out = append(out, r.Verb)
			}
		}
	}
	if slices.Contains(out, "GET") {
		out = append(out, "HEAD")
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func (m *method) internalError() *status.Status {
	return newStatus(codes.PermissionDenied, errreason.Internal, nil, "%s is internal; clients cannot call it", m.name[1:])
}

package dispatch

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/base/suggest"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Method is a method of a registered service, with the options from its .proto file.
type Method struct {
	Name          string // /package.Service/Method
	ShortName     string // Method
	Impl          any
	Unary         grpc.MethodHandler // nil for a streaming method
	Stream        grpc.StreamHandler
	Info          *grpc.StreamServerInfo
	Input, Output protoreflect.MessageType
	Role          auth.Role // minimum role of a caller that is not an end user
	Permission    string    // which such a caller needs too, or ""
	EndUsers      bool      // end users may call it
	Anonymous     bool      // so may anonymous users
	appliesRules  bool      // it is a method of the platform, which applies the visibility rules itself
	generated     bool      // the generator has implemented it
	saga          bool      // as a saga
	TakesPassword bool      // its request has a field for a password
	Internal      bool      // clients may not call it
	System        bool      // it is an internal function with the system's rights, which a schedule may call
	Tunneled      bool      // other edges may call it
	ReadOnly      bool      // it has no side effects
	Subscription  bool      // the method is a subscription: a stream with no deadline
	Route         bool      // it stands for a Route, and is not in the MethodTable
	Transfers     bool      // it is a route that streams its request or its response
	Rules         []*httprule.Rule
	paths         []*regexp.Regexp // path pattern of each rule
	Mask          *httprule.Mask
	Response      *httprule.Response
	// ignoresUnknown is set if its file has the option ignore_unknown.
	ignoresUnknown bool

	// maxUserBytes is the option max_request_bytes, or 0.
	maxUserBytes int
	// notes gets the remedies that the method's refusals of end users lack.
	notes *staffnote.Log
	// sensitiveCrud is like crud, but is set only if the instances can have sensitive fields.
	sensitiveCrud rkcyv1.Crud
	// takesMasks is true if the application's code gets a request in which a mask can look like a zero.
	takesMasks bool
	// crud is the built-in command that the method runs, if any.
	crud rkcyv1.Crud
	// leased is nil unless a direct read can serve the method.
	leased DirectReader

	// gen is nil if the method is written by hand.
	gen *generated
	// intercepted is true if the application has interceptors for unary methods.
	intercepted bool
	// serveStream is Stream within all interceptors.
	serveStream grpc.StreamHandler

	spanOptions []trace.SpanStartOption
	labels      [][]metric.RecordOption // by status code; nil if the method is not measured
	traffic     methodTraffic
}

// isWrapped reports whether each call of a unary method runs the application's code: the method itself, or interceptors.
func (m *Method) isWrapped() bool { return m.gen == nil || m.intercepted }

// MethodTable maps full method names to methods. It does not change after New returns.
type MethodTable map[string]*Method

// Registrar collects the methods that services register.
type Registrar struct {
	rules    *access.Rules
	Methods  MethodTable
	Services []*grpc.ServiceDesc
	Errs     []error
}

// RegisterService implements grpc.ServiceRegistrar.
func (r *Registrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(desc.ServiceName))
	service, ok := d.(protoreflect.ServiceDescriptor)
	if err != nil || !ok { // without the descriptor, we cannot tell which methods are internal
		r.Errs = append(r.Errs, fmt.Errorf("service %s: its .proto file is not known to this program: %w", desc.ServiceName, err))
		return
	}
	if slices.ContainsFunc(r.Services, func(s *grpc.ServiceDesc) bool { return s.ServiceName == desc.ServiceName }) {
		r.Errs = append(r.Errs, fmt.Errorf("service %s is registered twice", desc.ServiceName)) // gRPC would exit the process
		return
	}
	r.Errs = append(r.Errs, r.rules.CheckMemberships(service.ParentFile()))
	r.Services = append(r.Services, desc)
	add := func(name string, unary grpc.MethodHandler, stream grpc.StreamHandler) {
		described := service.Methods().ByName(protoreflect.Name(name))
		if described == nil {
			r.Errs = append(r.Errs, fmt.Errorf("service %s: its .proto file has no method %s", desc.ServiceName, name))
			return
		}
		m, err := NewMethod(described)
		r.Errs = append(r.Errs, err)
		m.Impl, m.Unary, m.Stream = impl, unary, stream
		r.Methods[m.Name] = m
	}
	for _, m := range desc.Methods {
		add(m.MethodName, m.Handler, nil)
	}
	for _, m := range desc.Streams {
		add(m.StreamName, nil, m.Handler)
	}
}

// platformPackages lists the protobuf packages of the platform's own services. The gateway does not filter their
// responses, because a rule applied to an instance that is already masked can give another result.
var platformPackages = []protoreflect.FullName{"rkcy.edge.v1", "rkcy.admin.v1"}

func NewMethod(d protoreflect.MethodDescriptor) (*Method, error) {
	options := optionsOf(d)
	m := &Method{
		Name: "/" + string(d.Parent().FullName()) + "/" + string(d.Name()), ShortName: string(d.Name()), Role: roleOf(d),
		EndUsers: access.OpenToEndUsers(options), Anonymous: options.GetAnonymous(), Permission: options.GetPermission(),
		appliesRules: slices.Contains(platformPackages, d.ParentFile().Package()),
		Internal:     options.GetInternal(), ReadOnly: httprule.IsReadOnly(d), Subscription: options.GetSubscription(),
		Input: messageType(d.Input()), Output: messageType(d.Output()), Rules: httprule.All(d), Mask: httprule.MaskOf(d),
	}
	function, _ := proto.GetExtension(d.Options(), rkcyv1.E_Function).(*rkcyv1.FunctionOptions)
	m.System = m.Internal && function.GetRights() == rkcyv1.Rights_SYSTEM
	m.saga = function.GetSaga()
	m.maxUserBytes = int(options.GetMaxRequestBytes())
	m.ignoresUnknown = httprule.IgnoresUnknown(d)
	m.TakesPassword = protowalk.HasField(d.Input(), sensitive.Password)
	m.crud, _ = proto.GetExtension(d.Options(), rkcyv1.E_Crud).(rkcyv1.Crud)
	m.sensitiveCrud = sensitiveCrud(d)
	m.takesMasks = m.crud == rkcyv1.Crud_CRUD_UNSPECIFIED && !m.appliesRules && access.CanHoldUnsetMask(d.Input())
	m.Info = &grpc.StreamServerInfo{FullMethod: m.Name, IsClientStream: d.IsStreamingClient(), IsServerStream: d.IsStreamingServer()}
	m.generated = isGenerated(d)
	m.Tunneled = m.Internal && !m.generated && !d.IsStreamingClient() && !d.IsStreamingServer()
	for _, r := range m.Rules {
		m.paths = append(m.paths, r.Pattern())
	}
	if m.Subscription && (!d.IsStreamingServer() || d.IsStreamingClient()) {
		return m, errors.New(m.Name[1:] + " has the option subscription, but is not a server-streaming method")
	}
	response, err := httprule.ResponseOf(d)
	if err != nil {
		return m, fmt.Errorf("%s: %w", m.Name[1:], err)
	}
	m.Response = response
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
		if httprule.IsSafe(m) || optionsOf(m).GetPermission() != "" { // the permission is all that its holder needs
			return auth.Viewer
		}
		return auth.Submitter
	default:
		return auth.Admin // a role added in a later version
	}
}

// find returns the unary method that an envelope names, or an error status if the method is unknown or is a stream.
// For hint, see unknown.
func (t MethodTable) find(name string, hint bool) (*Method, *status.Status) {
	name = "/" + strings.TrimPrefix(name, "/")
	m := t[name]
	switch {
	case m == nil:
		return nil, t.Unknown(name, hint)
	case m.Unary == nil && m.Internal:
		return nil, m.InternalError()
	case m.Unary == nil:
		return nil, rpcstatus.New(codes.Unimplemented, "", nil, "%s is a stream, which an envelope cannot carry; call it on gRPC", name[1:])
	}
	return m, nil
}

// Unknown returns the error for a method that is not registered. If hint is true, it searches for a similar name,
// which is expensive.
func (t MethodTable) Unknown(name string, hint bool) *status.Status {
	name = strings.TrimPrefix(name, "/")
	const longest = 200 // longer names are not plausible typos
	switch {
	case name == "":
		return rpcstatus.New(codes.InvalidArgument, "", nil, "the method name is missing")
	case len(name) > longest:
		return rpcstatus.New(codes.Unimplemented, "", nil, "unknown method (the name is %d bytes long)", len(name))
	case !hint:
		return rpcstatus.New(codes.Unimplemented, "", nil, "%q is not a method of this edge", name)
	}
	var names []string
	for _, n := range slices.Sorted(maps.Keys(t)) {
		if !t[n].Internal {
			names = append(names, n[1:])
		}
	}
	return rpcstatus.New(codes.Unimplemented, "", nil, "%q is not a method of this edge%s", name, suggest.Hint(name, names))
}

// Verbs returns the HTTP methods that are served at an escaped path.
func (t MethodTable) Verbs(path string) (out []string) {
	for _, m := range t {
		for i, r := range m.Rules {
			if !m.Internal && m.paths[i].MatchString(path) {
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

func (m *Method) InternalError() *status.Status {
	return rpcstatus.New(codes.PermissionDenied, errreason.Internal, nil, "%s is internal; clients cannot call it", m.Name[1:])
}

// NewRegistrar returns a registrar for built-in services, whose methods are not on the path of calls.
func NewRegistrar() *Registrar { return &Registrar{Methods: MethodTable{}} }

// Register adds the methods of an application's services.
func (c *Calls) Register(list []Service) (*Registrar, error) {
	services := &Registrar{rules: c.Config.Rules, Methods: c.Methods}
	for i, service := range list {
		if service.Register == nil {
			return nil, fmt.Errorf("service %d has no Register function", i)
		}
		service.Register(services)
	}
	for _, m := range services.Methods {
		services.Errs = append(services.Errs, m.checkSizeOption(max(c.Config.MaxRequestBytes, defaults.RequestBytes)))
		m.notes = c.ErrorMapper.Notes
		c.prepare(m)
		if m.Anonymous && !m.appliesRules { // the platform's own methods are open only as far as the rules are
			c.Identity.AdmitsAnonymous = true
		}
	}
	return services, nil
}

// prepare does for a method what would otherwise be done for each call.
func (c *Calls) prepare(m *Method) {
	c.Observer.Prepare(m)
	if m.Unary != nil {
		m.gen = newGenerated(m)
		m.intercepted = len(c.Config.Interceptors) > 0
		m.leased = c.Config.directReaderOf(m)
		return
	}
	handler := m.Stream
	for _, i := range slices.Backward(c.Config.StreamInterceptors) {
		next := handler
		handler = func(srv any, stream grpc.ServerStream) error { return i(srv, stream, m.Info, next) }
	}
	guarded := func(_ any, stream grpc.ServerStream) error { return c.guardStream(m, stream, handler) }
	m.serveStream = guarded
	if m.Subscription {
		m.serveStream = func(srv any, stream grpc.ServerStream) error {
			return c.subscriptions.intercept(srv, stream, m.Info, guarded)
		}
	}
}

package codegen

import (
	"slices"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/protowalk"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/httprule"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// apiModel is a client-facing service with at least one rpc whose edge method is generated.
type apiModel struct {
	service *protogen.Service
	rpcs    []*rpcModel
}

// rpcModel is a method of an apiModel. If function and direct are both nil, the handler implements the edge method.
type rpcModel struct {
	*protogen.Method
	// function is the rpc's function option, or nil.
	function *rkcyv1.FunctionOptions
	// compensation is the source text of the txn.TypedStep method call that declares the function's
	// compensation, or "".
	compensation string
	// partitionKey is the request field that the function option names, or nil.
	partitionKey *protogen.Field
	// direct is set if the rpc has the crud or the forward option.
	direct *directModel
	// internal is true if clients cannot call the rpc.
	internal bool
}

// implementations returns the names of the options of an rpc that make the generator write its edge method.
func implementations(m *protogen.Method) (names []string) {
	for _, e := range []protoreflect.ExtensionType{rkcyv1.E_Function, rkcyv1.E_Crud, rkcyv1.E_Forward} {
		if proto.HasExtension(m.Desc.Options(), e) {
			names = append(names, "("+string(e.TypeDescriptor().FullName())+")")
		}
	}
	return names
}

// api returns the model of a client-facing service, or nil if there is no code to generate for it. Call it after
// collecting the file's Concerns and their commands.
func (c *collector) api(s *protogen.Service, names goNames) *apiModel {
	generated := func(m *protogen.Method) bool { return len(implementations(m)) > 0 }
	if proto.HasExtension(s.Desc.Options(), rkcyv1.E_Commands) {
		for _, m := range s.Methods {
			if generated(m) {
				c.errorf(m.Desc, "option %s is not valid in a command service; move the rpc to a service for clients",
					implementations(m)[0])
			}
		}
		return nil
	}
	for _, m := range s.Methods {
		// endUserMethod checks the methods that run a single command.
		if !generated(m) || proto.HasExtension(m.Desc.Options(), rkcyv1.E_Function) {
			c.endUserResponse(m)
		}
		if generated(m) {
			c.rejectPassword(m)
		}
		c.rejectHTTPBody(m)
		c.httpResponse(m)
	}
	if !slices.ContainsFunc(s.Methods, generated) {
		return nil
	}
	api := &apiModel{service: s}
	for _, m := range s.Methods {
		api.rpcs = append(api.rpcs, c.rpc(m))
	}
	reserve := func(d protoreflect.Descriptor, name, what string) {
		names.reserve(c, d, d, name, what, "rename one of the two")
	}
	reserve(s.Desc, s.GoName+"Handler", "the interface of the handler")
	reserve(s.Desc, "New"+s.GoName, "the constructor of the definition")
	reserve(s.Desc, s.GoName+"OpenAPI", "the OpenAPI document")
	for _, r := range api.rpcs {
		if r.function != nil {
			c.functionCompensation(api, r)
			reserve(r.Desc, s.GoName+r.GoName, "the constructor of the step")
		}
	}
	return api
}

// rejectHTTPBody reports an rpc that expects a raw body. The edge would treat the HttpBody like any other message, as JSON.
func (c *collector) rejectHTTPBody(m *protogen.Method) {
	isBody := func(m *protogen.Message) bool { return m != nil && m.Desc.FullName() == "google.api.HttpBody" }
	hasBody := func(m *protogen.Message) bool {
		return isBody(m) || slices.ContainsFunc(m.Fields, func(f *protogen.Field) bool { return isBody(f.Message) })
	}
	if hasBody(m.Input) || hasBody(m.Output) {
		c.errorf(m.Desc, "google.api.HttpBody is not supported; to read or write a raw body, add an http.Handler to the service's Routes")
	}
}

// rejectPassword reports an error if the request of a function or a command has a password.
func (c *collector) rejectPassword(m *protogen.Method) {
	protowalk.HasField(m.Input.Desc, func(fd protoreflect.FieldDescriptor) bool {
		found := sensitive.Password(fd)
		if found {
			c.errorf(m.Desc, "the request is written to Kafka, but its field %s is a password; take it in a hand-written rpc, "+
				"and pass on only a slow hash. If the field holds a hash, or a secret that must be stored, rename it, as in %s_hash",
				fd.FullName(), fd.Name())
		}
		return found
	})
}

func (c *collector) rpc(m *protogen.Method) *rpcModel {
	options := m.Desc.Options()
	edge, _ := proto.GetExtension(options, edgev1.E_Method).(*edgev1.MethodOptions)
	r := &rpcModel{Method: m, internal: edge.GetInternal()}
	set := implementations(m)
	readOnly := true
	if r.internal && access.OpenToEndUsers(edge) {
		c.errorf(m.Desc, "no client can call an internal rpc; remove \"internal\", or \"end_users\" and \"anonymous\"")
	}
	if permission := edge.GetPermission(); permission != "" {
		if err := auth.CheckPermission(permission); err != nil {
			c.errorf(m.Desc, "%s", err)
		}
		if r.internal || access.OpenToEndUsers(edge) {
			c.errorf(m.Desc, `a permission restricts only staff who call the rpc; remove it, or "internal", "end_users" and "anonymous"`)
		}
	}
	switch {
	case len(set) == 0:
		return r
	case len(set) > 1:
		c.errorf(m.Desc, "the options %s are mutually exclusive; keep one", strings.Join(set, " and "))
	case m.Desc.IsStreamingClient() || m.Desc.IsStreamingServer():
		c.errorf(m.Desc, "an rpc with option %s takes one message and returns one; remove the \"stream\" keyword", set[0])
	case proto.HasExtension(options, rkcyv1.E_Function):
		r.function, _ = proto.GetExtension(options, rkcyv1.E_Function).(*rkcyv1.FunctionOptions)
		c.function(r)
		readOnly = r.function.GetReadOnly()
	default:
		r.direct = c.direct(m)
		if r.direct != nil {
			readOnly = r.direct.readOnly()
		}
		if r.direct != nil && access.OpenToEndUsers(edge) {
			c.endUserMethod(m, r.direct, edge.GetAnonymous())
		}
	}
	// Viewers may call a method without side effects, and clients retry it without an idempotency key.
	if !readOnly && httprule.IsSafe(m.Desc) {
		c.errorf(m.Desc, "the rpc may write, but has only GET bindings or is marked NO_SIDE_EFFECTS; use POST, or make it read-only")
	}
	if r.internal && proto.HasExtension(options, annotations.E_Http) {
		c.errorf(m.Desc, "clients cannot call an internal rpc; remove option (google.api.http)")
	}
	return r
}

// function checks that the options of a function do not contradict each other.
func (c *collector) function(r *rpcModel) {
	o := r.function
	c.functionPartitionKey(r)
	c.functionRights(r)
	declared := o.GetCompensation() != "" || o.GetNoCompensation()
	switch {
	case o.GetSaga() && o.GetReadOnly():
		c.errorf(r.Desc, "a saga cannot be read-only; remove \"saga\" or \"read_only\"")
	case o.GetVersion() > 0 && !o.GetSaga():
		c.errorf(r.Desc, "only a saga has a version, because a transaction restarts if its function changes; remove \"version\"")
	case declared && o.GetSaga():
		c.errorf(r.Desc, "a saga cannot be a step of another saga; remove \"compensation\" and \"no_compensation\"")
	case declared && o.GetReadOnly():
		c.errorf(r.Desc, "a read-only function needs no compensation; remove \"compensation\" and \"no_compensation\"")
	case o.GetCompensation() != "" && o.GetNoCompensation():
		c.errorf(r.Desc, "the options \"compensation\" and \"no_compensation\" are mutually exclusive; remove one")
	case o.GetNoCompensation():
		r.compensation = ".WithoutCompensation()"
	}
}

// functionCompensation resolves the compensation of a function.
func (c *collector) functionCompensation(api *apiModel, r *rpcModel) {
	name := r.function.GetCompensation()
	if name == "" {
		return
	}
	var undo *rpcModel
	var writing []string
	for _, other := range api.rpcs {
		if o := other.function; o != nil && !o.GetSaga() && !o.GetReadOnly() {
			writing = append(writing, string(other.Desc.Name()))
			if string(other.Desc.Name()) == name {
				undo = other
			}
		}
	}
	switch {
	case undo == nil:
		c.errorf(r.Desc, "compensation %q is not a transaction function of %s that writes; available functions: %s",
			name, api.service.Desc.Name(), strings.Join(writing, ", "))
	case undo.Input.Desc.FullName() == r.Input.Desc.FullName():
		r.compensation = ".CompensatedBy(" + strconv.Quote(string(undo.Desc.FullName())) + ")"
	case undo.Input.Desc.FullName() == r.Output.Desc.FullName():
		r.compensation = ".CompensatedByResult(" + strconv.Quote(string(undo.Desc.FullName())) + ")"
	default:
		c.errorf(r.Desc, "compensation %s takes a %s, but must take either the request of %s (%s) or its response (%s)",
			name, typeName(undo.Input), r.Desc.Name(), typeName(r.Input), typeName(r.Output))
	}
}

// hasOpenAPI reports whether an OpenAPI document is generated for the service, which requires an HTTP binding.
func (a *apiModel) hasOpenAPI() bool {
	return slices.ContainsFunc(a.rpcs, func(r *rpcModel) bool { return proto.HasExtension(r.Desc.Options(), annotations.E_Http) })
}

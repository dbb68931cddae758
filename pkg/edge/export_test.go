package edge

import (
	"net/http"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// MethodRoles returns the role that each method of a service requires, explicitly or by default.
func MethodRoles(service string) map[string]auth.Role {
	out := map[string]auth.Role{}
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
	methods := d.(protoreflect.ServiceDescriptor).Methods()
	for i := range methods.Len() {
		out[string(methods.Get(i).Name())] = roleOf(methods.Get(i))
	}
	return out
}

// GRPCCode converts a platform error code to a gRPC code.
var GRPCCode = grpcCode

// Handler returns a server's HTTP handler, for tests that need an http.Server with different
// timeouts.
func Handler(s *Server) http.Handler { return s.gateway }

// ReadJSON decodes a body as all JSON protocols do.
func ReadJSON(body string, m proto.Message) error { return unmarshalJSON([]byte(body), m) }

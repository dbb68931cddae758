package dispatch

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Methods that operate the platform need more than the submitter role. This also catches a new
// method without a role option.
func TestPlatformMethodsDeclareRoles(t *testing.T) {
	acting := map[string]auth.Role{
		"CancelTransaction": auth.Operator, "RetryTransaction": auth.Operator,
		"UpdatePlatform": auth.Admin, "ResolveTransaction": auth.Admin,
		"CancelTransactions": auth.Operator, "RetryTransactions": auth.Operator, "Pause": auth.Operator,
		"Resume": auth.Operator, "Redrive": auth.Operator, "Discard": auth.Operator,
	}
	for _, service := range []string{
		adminv1.TransactionService_ServiceDesc.ServiceName, adminv1.PlatformService_ServiceDesc.ServiceName,
		edgev1.ReadService_ServiceDesc.ServiceName,
		rpgv1.RpgService_ServiceDesc.ServiceName,
	} {
		for name, role := range methodRoles(service) {
			want, known := acting[name]
			switch {
			case service == rpgv1.RpgService_ServiceDesc.ServiceName:
				want = auth.Submitter
				if strings.HasPrefix(name, "Read") {
					want = auth.Viewer
				}
			case !known && role == auth.Submitter:
				t.Errorf("%s.%s neither only reads nor has an option role", service, name)
				continue
			case !known:
				continue
			}
			if role != want {
				t.Errorf("%s.%s is for %v, want %v", service, name, role, want)
			}
			delete(acting, name)
		}
	}
	if len(acting) > 0 {
		t.Errorf("not there: %v", slices.Sorted(maps.Keys(acting)))
	}
}

// methodRoles returns the role that each method of a service requires, explicitly or by default.
func methodRoles(service string) map[string]auth.Role {
	out := map[string]auth.Role{}
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
	methods := d.(protoreflect.ServiceDescriptor).Methods()
	for i := range methods.Len() {
		out[string(methods.Get(i).Name())] = roleOf(methods.Get(i))
	}
	return out
}

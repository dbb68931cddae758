package edge_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Methods that operate the platform need more than the submitter role. This also catches a new
// method without a role option.
func TestPlatformMethodsDeclareRoles(t *testing.T) {
	acting := map[string]auth.Role{
		"CancelTransaction": auth.Operator, "RetryTransaction": auth.Operator,
		"UpdatePlatform": auth.Admin, "RollbackPlatform": auth.Admin, "ResolveTransaction": auth.Admin,
		"CancelTransactions": auth.Operator, "RetryTransactions": auth.Operator, "Pause": auth.Operator, "Resume": auth.Operator, "Purge": auth.Operator,
		"Redrive": auth.Operator, "Discard": auth.Operator,
	}
	for _, service := range []string{
		adminv1.TransactionService_ServiceDesc.ServiceName, adminv1.PlatformService_ServiceDesc.ServiceName, edgev1.ReadService_ServiceDesc.ServiceName,
		rpgv1.RpgService_ServiceDesc.ServiceName,
	} {
		for name, role := range edge.MethodRoles(service) {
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

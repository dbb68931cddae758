package rollout_test

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
)

// Roles that redrive can write the necessary topics, and only the admin can delete another role's
// records.
func TestACLsOfRoles(t *testing.T) {
	cfg := registrytest.Parse(t, registrytest.Small)
	names := cfg.Names()
	may := func(role, resource, name, operation string) bool {
		return slices.ContainsFunc(rollout.ACLs(cfg, role, "User:x"), func(a kafka.ACL) bool {
			fits := a.Name == name || a.Prefix && len(name) >= len(a.Name) && name[:len(a.Name)] == a.Name
			return fits && a.Resource == resource && a.Operation == operation
		})
	}
	for _, role := range rollout.ACLRoles() {
		redrives := role == "edge" || role == "portal" || role == registry.RoleAdmin
		for topic, want := range map[string]bool{
			names.ProcessTopic("player"):    true, /* storage submits the batches of jobs */
			names.DeadLetterTopic("player"): redrives || role == "process",
			names.StorageTopic("player"):    role == "process" || role == registry.RoleAdmin,
		} {
			if may(role, "topic", topic, "Write") != want {
				t.Errorf("%s: writes to %s: %v", role, topic, !want)
			}
		}
		if !may(role, "topic", names.CutTopic(), "Read") ||
			may(role, "topic", names.CutTopic(), "Write") != (role == "process" || role == registry.RoleAdmin) {
			t.Errorf("%s: every role must read the cut topic, and only processors and administrators may write to it", role)
		}
		for _, topic := range []string{names.PlatformTopic(), names.DeadLetterTopic("player"), names.StorageTopic("player")} {
			if may(role, "topic", topic, "Delete") != (role == registry.RoleAdmin) {
				t.Errorf("%s: deletes from %s", role, topic)
			}
		}
	}
	cfg = registrytest.Parse(t, registrytest.Small+"sources: [{name: wages, topic: bank.wages, method: a.B/C, from: latest}]\n")
	for role, want := range map[string]bool{"edge": true, "storage": false} {
		if may(role, "topic", "bank.wages", "Read") != want || may(role, "topic", names.SourceTopic(), "Write") != want ||
			may(role, "group", names.SourceGroup("wages"), "Read") != want {
			t.Errorf("%s uses records of a source: %v", role, !want)
		}
	}
	if rollout.ACLs(cfg, "nobody", "User:x") != nil {
		t.Error("an unknown role has ACLs")
	}
}

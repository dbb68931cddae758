package registry_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMismatchesOutlastAuditLog(t *testing.T) {
	log := kafkatest.Config(t)
	text := "name: " + kafkatest.Name(t, "mismatch") + "\nconcerns: [{name: player, partitions: 1}]\n"
	registrytest.Update(t, log, text)
	names := registrytest.Parse(t, text).Names()
	want := func(want string) {
		t.Helper()
		var got []string
		for _, m := range state(t, log, names).Mismatches {
			got = append(got, fmt.Sprint(m.GetTarget(), " ", m.GetCount(), m.GetKeys()))
		}
		if text := strings.Join(got, ", "); text != want {
			t.Errorf("the mismatches are %q, want %q", text, want)
		}
	}
	operation(t, log, names, &rkcyv1.Operation{Id: "1", Mismatches: []*rkcyv1.Mismatch{
		{Concern: "player", Target: "main", Count: 3, Keys: []string{"a", "b"}},
		{Concern: "player", Target: "copy", Count: 1, Keys: []string{"a"}},
	}})
	if did, err := registry.Compact(t.Context(), log, names, 1, time.Now()); !did || err != nil ||
		len(state(t, log, names).Operations) > 0 {
		t.Fatalf("the operation has not expired: %v, %v", did, err)
	}
	operation(t, log, names, &rkcyv1.Operation{Id: "2", Repaired: &rkcyv1.InstanceName{Concern: "other", Key: "a"}})
	want("main 3 [a b], copy 1 [a]")
	for range 2 { // the record may be delivered twice
		operation(t, log, names, &rkcyv1.Operation{Id: "3", Repaired: &rkcyv1.InstanceName{Concern: "player", Key: "a"}})
	}
	want("main 2 [b]")
	operation(t, log, names, &rkcyv1.Operation{Id: "4", Mismatches: []*rkcyv1.Mismatch{{Concern: "player", Target: "main"}}})
	want("")
}

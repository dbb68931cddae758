package rollout_test

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A new partition count creates a new generation of topics, which Apply rejects because it requires
// a repartitioning. A generation left behind by an earlier attempt is skipped.
func TestGenerations(t *testing.T) {
	log := registrytest.Broker(t, 1)
	registrytest.Update(t, log, registrytest.Small)
	plan := func(partitions string) *rollout.Update {
		t.Helper()
		u, err := rollout.PrepareUpdate(t.Context(), log,
			registrytest.Parse(t, strings.Replace(registrytest.Small, "partitions: 2", "partitions: "+partitions, 1)))
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	u := plan("3")
	r := u.Repartitions()
	if len(r) != 1 || r[0].String() != "move Concern player from 2 partitions (generation 0001) to 3 (generation 0002)" {
		t.Fatalf("got %v", r)
	}
	var text []string
	for _, a := range u.Actions {
		text = append(text, a.String())
	}
	all := strings.Join(text, "\n")
	for _, want := range []string{
		"create topic rkcy.rpg.dev.player.process.0002 (partitions 3", "create topic rkcy.rpg.dev.player.state.0002 (partitions 3",
		"create topic rkcy.rpg.dev.player.storage.0002 (partitions 3", "publish version 2: " + r[0].String(),
	} {
		if !strings.Contains(all, want) {
			t.Errorf("lacks %q:\n%s", want, all)
		}
	}
	if strings.Contains(all, "player.dead-letter.0002") {
		t.Errorf("a second dead-letter topic:\n%s", all)
	}
	if _, err := u.Apply(t.Context(), "test"); txn.CodeOf(err) != errcode.FailedPrecondition ||
		!strings.Contains(err.Error(), "platform update") {
		t.Errorf("apply: %v", err)
	}
	if plan("2").Repartitions() != nil {
		t.Error("an unchanged partition count is planned as a repartitioning")
	}
}

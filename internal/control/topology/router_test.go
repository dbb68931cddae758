package topology_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func example(t *testing.T) *rkcyv1.PlatformConfig {
	t.Helper()
	c, err := platformfile.Parse([]byte(strings.Replace(registrytest.Good, "name: main",
		"name: main\n      role: primary", 1)), "good.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return c.Proto()
}

func TestNames(t *testing.T) {
	n := topology.NewNames(example(t))
	for got, want := range map[string]string{
		n.ProcessTopic("character"):          "rkcy.rpg.test.character.process.0001",
		n.StateTopic("character"):            "rkcy.rpg.test.character.state.0001",
		n.StorageTopic("character"):          "rkcy.rpg.test.character.storage.0001",
		n.DeadLetterTopic("character"):       "rkcy.rpg.test.character.dead-letter.0001",
		n.ResponseTopic():                    "rkcy.rpg.test.platform.response.0001",
		n.PlatformTopic():                    "rkcy.rpg.test.platform.platform.0001",
		n.ConfigTopic():                      "rkcy.rpg.test.platform.config.0001",
		n.ProcessGroup():                     "rkcy.rpg.test.process",
		n.CutTopic():                         "rkcy.rpg.test.platform.cut.0001",
		n.TargetGroup("main"):                "rkcy.rpg.test.storage.main",
		n.HandlerGroup("character", "mails"): "rkcy.rpg.test.storage.character.mails",
	} {
		if got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	p, e, c, k, g, ok := topology.ParseTopic("rkcy.rpg.test.character.process.0012")
	if !ok || p != "rpg" || e != "test" || c != "character" || k != topology.KindProcess || g != 12 {
		t.Error(p, e, c, k, g, ok)
	}
	for _, other := range []string{"", "x", "rkcy.a.b.c.d", "rkcy.a.b.c.d.1", "rkcy.a.b.c.d.xxxx", "other.a.b.c.d.0001"} {
		if _, _, _, _, _, ok := topology.ParseTopic(other); ok {
			t.Errorf("%q is parsed as a platform topic", other)
		}
	}
}

func TestRouter(t *testing.T) {
	var r txnstate.Router = topology.NewRouter(example(t))
	used := map[int32]bool{}
	for i := range 1000 {
		topic, p, err := r.Route("player", fmt.Sprint("key", i))
		if err != nil || topic != "rkcy.rpg.test.player.process.0001" || p < 0 || p >= 8 {
			t.Fatal(topic, p, err)
		}
		used[p] = true
	}
	if len(used) != 8 {
		t.Errorf("only %d of 8 partitions are used", len(used))
	}
	_, _, err := r.Route("plyer", "x")
	if txn.CodeOf(err) != errcode.Unimplemented || !strings.Contains(err.Error(), "available Concerns: player, character") {
		t.Errorf("unknown Concern: %v", err)
	}
}

// The idempotency coordinator does not change when later versions list the Concerns differently.
func TestIdempotencyCoordinatorStays(t *testing.T) {
	log := registrytest.Broker(t, 1)
	_, first := registrytest.Update(t, log, registrytest.Small)
	if home := topology.NewRouter(first.GetConfig()).IdempotencyCoordinator(); home != "player" {
		t.Errorf("at first %q", home)
	}
	_, second := registrytest.Update(t, log, "name: rpg\nconcerns:\n"+
		"  - {name: ally, partitions: 2}\n  - {name: player, partitions: 2}\n")
	if home := topology.NewRouter(second.GetConfig()).IdempotencyCoordinator(); home != "player" || second.GetVersion() != 2 {
		t.Errorf("then %q, version %d", home, second.GetVersion())
	}
}

func TestRouterWhileUpdated(t *testing.T) {
	one := example(t)
	two := proto.Clone(one).(*rkcyv1.PlatformConfig)
	two.Concerns[0].Generation, two.Concerns[0].Partitions = 2, 16
	r := topology.NewRouter(one)
	var group sync.WaitGroup
	for range 4 {
		group.Go(func() {
			for i := range 1000 {
				topic, p, err := r.Route("player", fmt.Sprint(i))
				if err != nil || strings.HasSuffix(topic, "0001") && p >= 8 {
					t.Error(topic, p, err)
				}
			}
		})
	}
	r.Update(two)
	group.Wait()
	if r.Partitions("player") != 16 || r.Names().Generation("player") != 2 || r.Config() != two {
		t.Error("not updated")
	}
}

package cluster

import (
	"slices"
	"strings"
	"testing"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// A node can serve a subset of the Concerns. The group still assigns every partition, and a
// transaction can span such nodes.
func TestNodesServeDisjointConcerns(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	start := func(roles node.Roles, concerns ...string) (*node.Node, func()) {
		return nodetest.StartNode(t, node.Config{Application: rpgtest.Application(), Platform: w.Config, Roles: roles, Concerns: concerns})
	}
	players, stopPlayers := start(node.Roles{Processor: true}, "player")
	characters, stopCharacters := start(node.Roles{Processor: true}, "character")
	writers, stopWriters := start(node.Roles{Storage: true}, "player")
	n, stopEdge := start(node.Roles{Edge: true})
	c := rpgtest.Client(t, n)
	if _, err := c.CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p", Username: "anna"}}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.CreateCharacter(t.Context(),
		&rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{Id: "c", PlayerId: "p", Fullname: "c"}}); err != nil {
		t.Fatal(err)
	}
	// Each processor owns four partitions: two of its Concern, and two of that Concern's index.
	for name, n := range map[string]struct {
		node *node.Node
		want int
	}{"players": {players, 4}, "characters": {characters, 4}} {
		if s, ok := n.node.ProcessorStatus(); !ok || s.Partitions != n.want {
			t.Errorf("the processor of %s has %d partitions, want %d", name, s.Partitions, n.want)
		}
	}
	var served []string
	for _, s := range writers.StorageStatus() {
		served = append(served, s.Concern)
	}
	// A database applies whole transactions, so the selection does not apply to storage workers.
	slices.Sort(served)
	if !slices.Equal(served, []string{"character", "character_by_player_id", "player", "player_username"}) {
		t.Errorf("the storage workers serve %q", served)
	}
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	group := w.Config.Names().ProcessGroup()
	groups, err := admin.DescribeGroups(t.Context(), []string{group})
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range groups[group].Members {
		if !strings.HasPrefix(m.ClientID, "game@") {
			t.Errorf("a member says that it is %q", m.ClientID)
		}
	}
	if n := len(groups[group].Members); n != 2 {
		t.Errorf("%d members, want 2", n)
	}
	stopEdge()
	stopPlayers()
	stopCharacters()
	stopWriters()
}

// A node needs only the servers that its roles use.
func TestNodeNeedsOnlyServersOfItsRoles(t *testing.T) {
	cfg := node.Config{
		Application: rpgtest.Application(), Roles: node.Roles{Edge: true},
		Platform: rpgtest.Application().Complete(platformfile.Config{File: &platformv1.File{
			Name: new("game"), Kafka: &platformv1.Kafka{Bootstrap: new("127.0.0.1:1")},
			Concerns: []*platformv1.Concern{{Name: new("player")}, {Name: new("character")}},
			Storage: &platformv1.Storage{
				Targets: []*platformv1.Target{
					{Name: new("main"), Role: new("primary")},
					{Name: new("other"), Role: new("secondary"), Dsn: new("postgres://a@b/c")},
				},
			},
		}}),
	}
	if err := cfg.WithDefaults().Validate(); err != nil {
		t.Errorf("an edge: %v", err)
	}
	cfg.Roles = node.Roles{Storage: true}
	cfg.Targets = []string{"other"}
	if err := cfg.WithDefaults().Validate(); err != nil {
		t.Errorf("a storage worker of a target with an address: %v", err)
	}
	cfg.Targets = nil
	if err := cfg.WithDefaults().Validate(); err == nil || !strings.Contains(err.Error(), "storage.targets[0].dsn") {
		t.Errorf("a storage worker of all targets: %v", err)
	}
	cfg.Roles, cfg.Concerns, cfg.Targets = node.Roles{Processor: true}, []string{"playr"}, []string{"mian"}
	err := cfg.WithDefaults().Validate()
	for _, want := range []string{"storage.targets[0].dsn", `"playr"`, `did you mean "player"`, `"mian"`, "main, other"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
}

package edgecmd_test

import (
	"fmt"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
)

// Each RPC becomes a command whose arguments are the fields of its request.
func ExampleNew() {
	cmd := edgecmd.New(edgecmd.Config{
		App: "game", Service: rpgv1.File_rpg_v1_edge_proto.Services().ByName("RpgService"),
		Examples: map[string]string{"Trade": "lhs=ID lhs.gold=5 rhs=ID"},
	})
	trade, _, err := cmd.Find([]string{"trade"})
	fmt.Println(trade.Example, err)
	// Output:
	// game edge trade lhs=ID lhs.gold=5 rhs=ID <nil>
}

package node_test

import (
	"fmt"

	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// Validate checks an application before anything runs.
func ExampleApplication_Validate() {
	app := node.Application{
		Name: "game",
		Concerns: []node.Concern{
			rpgv1.NewCharacter(logic.Character{}),
		},
		Services: edge.Services(),
	}
	fmt.Println(app.Validate())
	app.Concerns = append(app.Concerns, rpgv1.NewPlayer(logic.Player{}))
	fmt.Println(app.Validate())
	for _, c := range app.AllConcerns() {
		fmt.Println(c.Name)
	}
	// Output:
	// application: Concern "character" refers to "player", which the application does not have
	// <nil>
	// character
	// character_by_player_id
	// player
	// player_username
}

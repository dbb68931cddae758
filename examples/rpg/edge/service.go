package edge

import (
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Game implements the functions of RpgService. The other methods are generated from their options.
type Game struct{}

// Services returns the services of the game.
func Services() []service.Definition { return []service.Definition{rpgv1.NewRpgService(Game{})} }

// Functions returns the functions of the game, for tests that run without an application.
func Functions() []txn.Function { return rpgv1.NewRpgService(Game{}).Functions }

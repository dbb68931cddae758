// Command rpg is a small game built with Rocketcycle: players have characters, which trade with
// each other.
package main

import (
	"embed"
	"os"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/examples/rpg/sim"
	"github.com/rocketcycle/rocketcycle/pkg/edge/frontend"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/embedded"
)

//go:embed platform.yaml
var platformFile []byte

// The page's script is bundled from ./web by make build. Without the script, the page explains how to build it.
//
//go:embed page
var files embed.FS

func main() { os.Exit(cli.Main(application())) }

func application() platform.Application {
	app := platform.Application{
		Name: "rpg",
		Concerns: []platform.Concern{
			rpgv1.NewPlayer(logic.Player{}),
			rpgv1.NewCharacter(logic.Character{}),
			rpgv1.NewOffer(logic.Offer{}),
		},
		ConfigConcerns: []platform.ConfigConcern{rpgv1.NewLimitsConfig(logic.ValidateLimits)},
		Services:       edge.Services(),
		Frontend:       frontend.New(frontend.Config{Files: files, Dir: "page"}),
		Examples: map[string]string{
			"CreatePlayer":    "username=brock01",
			"ReadPlayer":      "id=ID",
			"UpdatePlayer":    "id=ID active=true",
			"DeletePlayer":    "id=ID",
			"CreateCharacter": `player_id=ID fullname="Brock the Bold" currency.gold=1000`,
			"ReadCharacter":   "id=ID",
			"UpdateCharacter": `id=ID fullname="Brock the Wise"`,
			"DeleteCharacter": "id=ID",
			"FundCharacter":   "id=ID gold=100",
			"Trade":           "lhs=ID lhs.gold=5 rhs=ID rhs.faction_0=3",
			"TradeSaga":       "lhs=ID lhs.gold=5 rhs=ID rhs.faction_0=3",
			"CreateOffer":     "lhs=ID lhs.gold=5 rhs=ID rhs.faction_0=3",
			"ReadOffers":      "sent=true",
			"AcceptOffer":     "id=ID",
			"CancelOffer":     "id=ID",
		},
		Migrations:   db.Migrations(),
		PlatformFile: platformFile,
		Embedded:     embedded.Servers{},
		// This lets you try the game on your own servers without creating keys. Do not copy it into a product.
		UnauthenticatedOnLoopback: true,
	}
	app.Commands = []*cobra.Command{sim.NewCommand(app.Concerns)}
	return app
}

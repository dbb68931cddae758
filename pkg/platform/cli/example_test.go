package cli_test

import (
	"fmt"
	"os"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/embedded"
)

// A program that has its own command line can mount the platform's commands in it. Other programs
// use Main.
func ExampleCommand() {
	root := cli.Command(platform.Application{
		Name:     "game",
		Concerns: []platform.Concern{rpgv1.NewPlayer(logic.Player{})},
		Services: rpgedge.Services(),
	})
	for _, path := range [][]string{{"run"}, {"db", "migrate"}, {"edge", "create", "player"}} {
		cmd, _, err := root.Find(path)
		fmt.Println(cmd.CommandPath(), err)
	}
	// Output:
	// game run <nil>
	// game db migrate <nil>
	// game edge create player <nil>
}

// This is the whole main function of an application.
func ExampleMain() {
	os.Exit(cli.Main(platform.Application{
		Name:       "game",
		Concerns:   []platform.Concern{rpgv1.NewPlayer(logic.Player{})},
		Services:   rpgedge.Services(),
		Migrations: os.DirFS("migrations"), // usually an embed.FS
		Embedded:   embedded.Servers{},
	}))
}

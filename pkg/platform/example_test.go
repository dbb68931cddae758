package platform_test

import (
	"context"
	"fmt"
	"os"

	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/embedded"
)

// A program that has its own command line can mount the platform's commands in it. Other programs
// use Main.
func ExampleCommand() {
	root := platform.Command(platform.Application{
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

// greet stands in for a mail provider's client.
func greet(_ context.Context, id, name string) error {
	_, err := fmt.Println(len(id) > 0, "welcome", name)
	return err
}

// Greet each new player after the transaction has committed.
func ExampleOnChange() {
	_ = platform.Application{
		Name: "game",
		ChangeHandlers: []platform.ChangeHandler{
			platform.OnChange("mails", func(ctx context.Context, c platform.Change[*rpgv1.Player]) error {
				if c.Before != nil || c.After == nil {
					return nil // only new players are greeted
				}
				return greet(ctx, c.ID, c.After.GetUsername())
			}),
		},
	}
}

// This is the whole main function of an application.
func ExampleMain() {
	os.Exit(platform.Main(platform.Application{
		Name:       "game",
		Concerns:   []platform.Concern{rpgv1.NewPlayer(logic.Player{})},
		Services:   rpgedge.Services(),
		Migrations: os.DirFS("migrations"), // usually an embed.FS
		Embedded:   embedded.Servers{},
	}))
}

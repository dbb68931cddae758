package platform_test

import (
	"context"
	"fmt"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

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

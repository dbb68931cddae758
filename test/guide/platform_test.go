package guide

import (
	"context"
	"os"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgedge "github.com/rocketcycle/rocketcycle/examples/rpg/edge"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestMain(m *testing.M) {
	os.Setenv("GOTOOLCHAIN", "local") // a new project would download the one that it asks for
	os.Exit(devpostgres.Main(m))
}

// platformOf runs the game in this process, creates two characters, and returns a runner.
func platformOf(t *testing.T) txn.Runner {
	t.Helper()
	runner := platformtest.Start(t, platformtest.Config{
		Application: platform.Application{
			Name: "game",
			Concerns: []platform.Concern{
				rpgv1.NewPlayer(logic.Player{}),
				rpgv1.NewCharacter(logic.Character{}),
			},
			Functions: guideFunctions(), Services: rpgedge.Services(), Migrations: db.Migrations(),
		},
		DSN: platformtest.Database(t),
	})
	within, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	create(within, t, runner, rpgv1.PlayerCreate(&rpgv1.Player{Id: "p", Username: "anna"}))
	for _, id := range []string{"brock", "thora"} {
		create(within, t, runner, rpgv1.CharacterCreate(&rpgv1.Character{
			Id: id, PlayerId: "p", Fullname: id, Currency: &rpgv1.Currency{Gold: 100},
		}))
	}
	return runner
}

func create[R proto.Message](ctx context.Context, t *testing.T, runner txn.Runner, s txn.TypedStep[R]) {
	t.Helper()
	if _, err := txn.Do(ctx, runner, s); err != nil {
		t.Fatal(err)
	}
}

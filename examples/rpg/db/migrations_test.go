package db_test

import (
	"os"
	"testing"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/examples/rpg/logic"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }

// The migrations create the tables that the mappings need.
func TestMigrationsFitMappings(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, db.Migrations(), nil); err != nil {
		t.Fatal(err)
	}
	app := platform.Application{Name: "rpg", Concerns: []platform.Concern{
		rpgv1.NewPlayer(logic.Player{}),
		rpgv1.NewCharacter(logic.Character{}),
		rpgv1.NewOffer(logic.Offer{}),
	}}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: node.Application(app).Mappings()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(target.Close)
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Error(err)
	}
	if text, err := target.Draft(t.Context()); err != nil || text != "" {
		t.Errorf("a table or column is missing: %v, %s", err, text)
	}
	if text, err := target.DraftIndexes(t.Context()); err != nil || text != "" {
		t.Errorf("an index is missing: %v, %s", err, text)
	}
}

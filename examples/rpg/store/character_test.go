package store_test

import (
	"context"
	"fmt"
	"os"
	"testing"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/examples/rpg/store"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }

func target(t *testing.T, dsn string) *pg.Target {
	t.Helper()
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{store.CharacterMapping()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(target.Close)
	return target
}

func hero(items ...string) *rpgv1.Character {
	c := &rpgv1.Character{Id: "c1", PlayerId: "p1", Fullname: "Anna", Active: true, Currency: &rpgv1.Currency{Gold: 7}}
	for _, id := range items {
		c.Items = append(c.Items, &rpgv1.Item{Id: id, Description: "the " + id})
	}
	return c
}

func read(t *testing.T, target *pg.Target, id string) *rpgv1.Character {
	t.Helper()
	got, err := target.Load(t.Context(), rpgv1.CharacterConcern, []string{id})
	if err != nil {
		t.Fatal(err)
	}
	if got[id] == nil {
		return nil
	}
	c := &rpgv1.Character{}
	if err := proto.Unmarshal(got[id].GetValue(), c); err != nil {
		t.Fatal(err)
	}
	return c
}

func rows(t *testing.T, dsn string) (out []string) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(context.Background()) }()
	found, err := conn.Query(t.Context(), "SELECT format('%s %s %s %s', character_id, position, id, description) "+
		"FROM character_item ORDER BY character_id, position")
	if err != nil {
		t.Fatal(err)
	}
	if out, err = pgx.CollectRows(found, pgx.RowTo[string]); err != nil {
		t.Fatal(err)
	}
	return out
}

// A character's items are stored in character_item and loaded in the same order.
func TestItems(t *testing.T) {
	dsn := devpostgres.Test(t).NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, db.Migrations(), nil); err != nil {
		t.Fatal(err)
	}
	target := target(t, dsn)
	if err := target.CheckSchema(t.Context()); err != nil {
		t.Fatal(err)
	}
	at := int64(0)
	put := func(c *rpgv1.Character) {
		t.Helper()
		change := &rkcyv1.Change{Key: "c1", After: &rkcyv1.Instance{}}
		if c != nil {
			value, err := proto.Marshal(c)
			if err != nil {
				t.Fatal(err)
			}
			change.After = &rkcyv1.Instance{Value: value, Version: uint64(at + 1)} //nolint:gosec // small
		}
		err := storagetest.WriteAll(t.Context(), target, storageapi.Batch{
			Partition: storageapi.Partition{Concern: rpgv1.CharacterConcern, Generation: 1}, Changes: []*rkcyv1.Change{change},
		})
		if err != nil {
			t.Fatal(err)
		}
		at++
		if got := read(t, target, "c1"); !proto.Equal(got, c) && (c != nil || got != nil) {
			t.Errorf("got %v, want %v", got, c)
		}
	}
	put(hero("sword", "shield", "sword"))
	if got := fmt.Sprint(rows(t, dsn)); got != "[c1 0 sword the sword c1 1 shield the shield c1 2 sword the sword]" {
		t.Error(got)
	}
	put(hero("shield"))
	put(hero())
	empty := hero("")
	empty.Items[0].Description = ""
	put(empty)
	put(nil)
	if got := rows(t, dsn); len(got) != 0 {
		t.Error(got)
	}
	put(hero("sword"))
	// Encoding must not modify the message.
	c := hero("sword")
	if _, err := store.CharacterMapping().Encode(c); err != nil || !proto.Equal(c, hero("sword")) {
		t.Errorf("%v, %v", c, err)
	}
}

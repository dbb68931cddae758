package main

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// BenchmarkList compares listing 50 players through the storage layer with the equivalent
// handwritten SQL query.
func BenchmarkList(b *testing.B) {
	dsn := platformtest.Database(b)
	if _, err := pgmigrate.Up(b.Context(), dsn, db.Migrations(), nil); err != nil {
		b.Fatal(err)
	}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{rpgv1.PlayerMapping()}})
	if err != nil {
		b.Fatal(err)
	}
	defer target.Close()
	changes := make([]*rkcyv1.Change, 5000)
	for i := range changes {
		p := &rpgv1.Player{Id: fmt.Sprintf("p%05d", i), Username: fmt.Sprint("user", i), Active: i%2 == 0, LimitsId: fmt.Sprint("l", i%100)}
		raw, err := proto.Marshal(p)
		if err != nil {
			b.Fatal(err)
		}
		changes[i] = &rkcyv1.Change{Key: p.GetId(), After: &rkcyv1.Instance{Value: raw, Version: 1}}
	}
	partition := storageapi.Partition{Concern: rpgv1.PlayerConcern, Generation: 1}
	if err := storagetest.Write(b.Context(), target, storageapi.Batch{Partition: partition, Changes: changes}); err != nil {
		b.Fatal(err)
	}
	b.Run("list", func(b *testing.B) {
		for b.Loop() {
			page, err := target.List(b.Context(), pglist.Request{
				Concern: rpgv1.PlayerConcern, Filter: "limits_id = l7", OrderBy: "username desc",
			})
			if err != nil || len(page.Instances) != 50 {
				b.Fatal(err)
			}
		}
	})
	b.Run("by hand", func(b *testing.B) {
		const query = "SELECT id, username, active, limits_id FROM player WHERE limits_id = $1 ORDER BY username DESC, id LIMIT 51"
		pool, err := pgxpool.New(b.Context(), dsn)
		if err != nil {
			b.Fatal(err)
		}
		defer pool.Close()
		for b.Loop() {
			rows, err := pool.Query(b.Context(), query, "l7")
			if err != nil {
				b.Fatal(err)
			}
			page, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]byte, error) {
				p := &rpgv1.Player{}
				if err := row.Scan(&p.Id, &p.Username, &p.Active, &p.LimitsId); err != nil {
					return nil, err
				}
				return proto.Marshal(p)
			})
			if err != nil || len(page) != 50 {
				b.Fatal(len(page), err)
			}
		}
	})
}

//go:build !race

package cost

import (
	"crypto/rand"
	"fmt"
	"math"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestCostOfStoredRows(t *testing.T) {
	// The server's WAL must not have the writes of other tests.
	ctx, dsn := t.Context(), devpostgres.Own(t).NewDatabase(t)
	_, err := pgmigrate.Up(ctx, dsn, db.Migrations(), nil)
	must(t, err)
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{rpgv1.CharacterMapping()}})
	must(t, err)
	defer target.Close()
	write := func(changes ...*rkcyv1.Change) {
		must(t, storagetest.WriteAll(ctx, target, storageapi.Batch{
			Partition: storageapi.Partition{Concern: rpgv1.CharacterConcern, Generation: 1}, Changes: changes,
		}))
	}
	character := func(id, name string, gold int64) *rkcyv1.Change {
		return storagetest.Put(&rpgv1.Character{Id: id, PlayerId: "p", Fullname: name, Currency: &rpgv1.Currency{Gold: gold}}, uint64(gold))
	}

	t.Run("a small row allocates nothing of its own", func(t *testing.T) {
		const rows, maxAllocations = 2000, 0.5
		var changes []*rkcyv1.Change
		for i := range rows {
			changes = append(changes, character(fmt.Sprint("c", i), "name", 1))
		}
		allocations := testing.AllocsPerRun(1, func() { write(changes...) }) / rows
		t.Logf("%.2f allocations per row", allocations)
		if allocations > maxAllocations {
			t.Errorf("the limit is %v", maxAllocations)
		}
	})

	t.Run("a counter changes in a large row", func(t *testing.T) {
		const size, maxBytes = 200_000, 2000
		conn, err := pgx.Connect(ctx, dsn)
		must(t, err)
		defer func() { _ = conn.Close(ctx) }()
		logged := func() (bytes int64) {
			must(t, conn.QueryRow(ctx, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint").Scan(&bytes))
			return bytes
		}
		var name []byte
		for len(name) < size {
			name = append(name, rand.Text()...)
		}
		write(character("large", string(name), 1))
		least := int64(math.MaxInt64) // autovacuum or a checkpoint can add to any one
		for gold := range int64(5) {
			before := logged()
			write(character("large", string(name), gold+2))
			least = min(least, logged()-before)
		}
		t.Logf("%d bytes of WAL per update", least)
		if least > maxBytes {
			t.Errorf("the limit is %d", maxBytes)
		}
	})
}

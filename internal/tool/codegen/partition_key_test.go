package codegen_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/realm"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestIndexesWithThePartitionKeyAreColocated(t *testing.T) {
	const partitions = 4093
	purses, guilds := realm.NewPurse(nil), realm.NewGuild(nil)
	for _, name := range []string{"7", "eu", "a/b", "50%"} {
		purse := &realm.Purse{Id: realm.PurseKey{Realm: name, Id: "p/1"}.String(), Owner: "ann/bob"}
		guild := &realm.Guild{Id: realm.GuildKey{Id: txn.NewID().String(), Realm: name}.String(), Rules: true}
		for _, c := range []struct {
			rkcyimpl.Concern
			key string
		}{
			{realm.NewRealm(nil), name},
			{purses, purse.GetId()},
			{datamodel.IndexConcern(purses.Indexes[0], purses), purses.Indexes[0].Value(purse)},
			{datamodel.IndexConcern(purses.Indexes[1], purses), purses.Indexes[1].Value(purse)},
			{datamodel.UniqueConcern(purses.Unique[1]), purses.Unique[1].Value(purse)},
			{guilds, guild.GetId()},
			{datamodel.UniqueConcern(guilds.Unique[0]), guilds.Unique[0].Value(guild)},
		} {
			if got, want := logrecord.Partitioner(c.PartitionKey).Partition(c.key, partitions),
				logrecord.WholeKey.Partition(name, partitions); got != want {
				t.Errorf("%s %q is in partition %d, want %d", c.Name, c.key, got, want)
			}
		}
	}
	if index, unique := purses.Indexes[2].PartitionKey, purses.Unique[0].PartitionKey; index != 0 || unique != 0 {
		t.Errorf("without the realm, an index has the partition key %d and a unique field %d; want 0", index, unique)
	}
}

func TestCreateGeneratesKeyWithinRealm(t *testing.T) {
	s := realm.NewRegistry(nil)
	r := concerntest.NewRunner(t, concerntest.Config{
		Concerns: []rkcyimpl.Concern{realm.NewPurse(nil), realm.NewGuild(nil)}, Functions: s.Functions,
	})
	client := realm.NewRegistryClient(edgetest.Start(t, edgetest.Config{Services: []service.Definition{s}, Runner: r}).GRPC())

	purse, err := client.CreatePurse(t.Context(), &realm.Purse{Id: "eu/", Owner: "ann"})
	if _, bad := txn.ParseID(purse.Key().Id); err != nil || bad != nil || purse.Key().Realm != "eu" || purse.GetOwner() != "ann" {
		t.Errorf("created %v, %v; want a new key in realm eu", purse, err)
	}
	guild, err := client.CreateGuild(t.Context(), &realm.Guild{Id: "/eu"})
	if _, bad := txn.ParseID(guild.Key().Id); err != nil || bad != nil || guild.Key().Realm != "eu" {
		t.Errorf("created %v, %v; want a new key in realm eu", guild, err)
	}
	if purse, err := client.CreatePurse(t.Context(), &realm.Purse{Id: "eu/own", Owner: "bob"}); err != nil || purse.GetId() != "eu/own" {
		t.Errorf("created %v, %v; want the key eu/own", purse, err)
	}
	for _, key := range []string{"", "eu", "eu//"} {
		if _, err := client.CreatePurse(t.Context(), &realm.Purse{Id: key, Owner: "cy"}); status.Code(err) != codes.InvalidArgument {
			t.Errorf("key %q: got %v, want InvalidArgument", key, err)
		}
	}
}

// The generator, the mapping and a drafted migration agree on a table with a composite key.
func TestSchemaWithCompositeKey(t *testing.T) {
	generated, err := os.ReadFile(filepath.Join(golden, "realm", "realm.rkcy.sql"))
	if err != nil {
		t.Fatal(err)
	}
	want := pg.Schema(realm.GuildMapping())
	if !strings.Contains(want, "PRIMARY KEY (id, realm)") || !strings.Contains(string(generated), want) {
		t.Errorf("the generated schema is\n%s\nthat of the mapping\n%s", generated, want)
	}
	dsn := devpostgres.Test(t).NewDatabase(t)
	if _, err := pgmigrate.Up(t.Context(), dsn, nil, nil); err != nil {
		t.Fatal(err)
	}
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: []rkcyimpl.Mapping{realm.GuildMapping()}})
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	if draft, err := target.Draft(t.Context()); err != nil || !strings.Contains(draft, want) {
		t.Errorf("the draft is\n%s\n%v; want\n%s", draft, err, want)
	}
}

package cluster

import (
	"maps"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// After a repartition, the new topics start with only the changes that the primary had not yet
// applied. If a lagging target then becomes the primary, loads must fail until it has applied the
// earlier generation. Otherwise processors would load stale rows and write them back.
func TestLoadsFailUntilNewPrimaryHasRetiredGeneration(t *testing.T) {
	if testing.Short() {
		t.Skip("repartitions a platform for one rare case")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	w.Config.Storage.Targets = append(w.Config.GetStorage().GetTargets(), &platformv1.Target{
		Name: new("copy"), Role: new("secondary"), Dsn: new(devpostgres.Test(t).NewDatabase(t)),
	})
	dsn := w.Config.GetStorage().GetTargets()[1].GetDsn()
	if _, err := pgmigrate.Up(t.Context(), dsn, db.Migrations(), nil); err != nil {
		t.Fatal(err)
	}
	_, stop := nodetest.StartNode(t, node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: node.Roles{Storage: true}, Targets: []string{"main"},
	})
	n, stopProcessor := w.Start(t, node.Roles{Processor: true, Edge: true})
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 8)
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	names := w.Config.Names()
	changes := []logrecord.TopicPartition{{Topic: names.StorageTopic("character")}, {Topic: names.StorageTopic("character"), Partition: 1}}
	testkit.Until(t, "no change is left for the repartition to copy", func() bool {
		ends, err := admin.EndOffsets(t.Context(), changes)
		if err != nil {
			return false
		}
		applied, err := admin.GroupOffsets(t.Context(), names.TargetGroup("main"), changes)
		return err == nil && maps.Equal(applied, ends)
	})
	if _, err := w.Repartition(t, t.Context(), 3); err != nil {
		t.Fatal(err)
	}
	rpgtest.Gold(t, b.Client, b.ID(0)) // the primary is unchanged, so processing continues
	stopProcessor()
	stop()

	w.Config = w.Config.Clone()
	w.Config.Storage.Targets[0].Role, w.Config.Storage.Targets[1].Role = new("secondary"), new("primary")
	next, _ := w.Start(t, node.Roles{Processor: true, Edge: true})
	b.Client = rpgtest.Client(t, next)
	read := func() error {
		_, err := b.Client.ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: b.ID(0)})
		return err
	}
	if err := read(); status.Code(err) != codes.Unavailable {
		t.Fatalf("a load from the incomplete primary: %v, want UNAVAILABLE", err)
	}
	// This edge shares no database client with a processor, and the new partitions of player have no changes to wait for.
	edge, _ := w.Start(t, node.Roles{Edge: true})
	list := func() (*edgev1.ListResponse, error) {
		return edgev1.NewReadServiceClient(nodetest.DialEdge(t, edge)).List(t.Context(),
			&edgev1.ListRequest{Concern: "player", Consistency: edgev1.Consistency_CONSISTENCY_LINEARIZABLE})
	}
	if page, err := list(); status.Code(err) != codes.Unavailable {
		t.Fatalf("a linearizable list from the incomplete primary: %v and %v, want UNAVAILABLE", page, err)
	}
	w.Start(t, node.Roles{Storage: true})
	testkit.Until(t, "the new primary has caught up", func() bool {
		err := read()
		if err != nil && status.Code(err) != codes.Unavailable {
			t.Fatalf("a load while the primary catches up: %v", err)
		}
		return err == nil
	})
	b.Check(t, dsn)
	if page, err := list(); len(page.GetInstances()) == 0 {
		t.Errorf("a linearizable list from the complete primary: %v and %v", page, err)
	}

	// A processor can start even while the new primary is unavailable.
	w.Config = w.Config.Clone()
	w.Config.Storage.Targets[1].Dsn = new("postgres://u:p@127.0.0.1:9/none")
	w.Start(t, node.Roles{Processor: true})
}

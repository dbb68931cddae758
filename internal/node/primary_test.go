package node_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// After a repartition, the new topics start with only the changes that the primary had not yet
// applied. If a lagging target then becomes the primary, processors must wait until it has applied
// the earlier generation. Otherwise they would load stale rows and write them back.
func TestProcessorWaitsForNewPrimaryAfterRepartition(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.cfg.Storage.Targets = append(w.cfg.GetStorage().GetTargets(), &platformv1.Target{
		Name: new("copy"), Type: new("postgres"), Role: new("secondary"), Dsn: new(devpostgres.Test(t).NewDatabase(t)),
	})
	dsn := w.cfg.GetStorage().GetTargets()[1].GetDsn()
	if _, err := pg.Migrate(t.Context(), dsn, db.Migrations(), nil); err != nil {
		t.Fatal(err)
	}
	_, stop, err := w.startConfig(t, node.Config{Application: application(), Platform: w.cfg, Roles: node.Roles{Storage: true}, Targets: []string{"main"}})
	if err != nil {
		t.Fatal(err)
	}
	n, stopProcessor := w.start(t, node.Roles{Processor: true, Edge: true})
	b := newBank(t, client(t, n), 8)
	b.check(t, w.cfg.GetStorage().GetTargets()[0].GetDsn())
	done, err := w.repartition(t, t.Context(), 3)
	if err != nil {
		t.Fatal(err)
	}
	gold(t, b.client, b.id(0)) // the primary is unchanged, so processing continues
	stopProcessor()
	stop()

	w.cfg = w.cfg.Clone()
	w.cfg.Storage.Targets[0].Role, w.cfg.Storage.Targets[1].Role = new("secondary"), new("primary")
	lacks := func() []string {
		t.Helper()
		target, err := pg.Open(pg.Config{DSN: dsn, Mappings: application().Mappings()})
		if err != nil {
			t.Fatal(err)
		}
		defer target.Close()
		lacks, err := node.AppliedOffsets(target).Missing(t.Context(), "copy", done.Version.GetConfig())
		if err != nil {
			t.Fatal(err)
		}
		return lacks
	}
	if text := strings.Join(lacks(), ", "); !strings.Contains(text, "generation 1 of Concern character") {
		t.Errorf("it lacks %q", text)
	}
	said := make(chan string, 1)
	next, err := node.New(node.Config{
		Application: application(), Platform: w.cfg, Roles: node.Roles{Processor: true, Edge: true},
		Logger: slog.New(slog.NewTextHandler(lineWriter(func(line string) {
			if strings.Contains(line, "the processor is waiting") && strings.Contains(line, "generation 1 of Concern character") {
				select {
				case said <- line:
				default:
				}
			}
		}), nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- next.Run(ctx) }()
	defer func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}()
	select {
	case line := <-said:
		t.Log(line)
	case <-next.Ready():
		t.Fatal("the processor became ready with an incomplete primary")
	case <-time.After(time.Minute):
		t.Fatal("no warning was logged")
	}
	w.start(t, node.Roles{Storage: true})
	select {
	case <-next.Ready():
	case <-time.After(time.Minute):
		t.Fatal("the processor does not resume")
	}
	if text := strings.Join(lacks(), ", "); text != "" {
		t.Errorf("the processor continued without %s", text)
	}
	b.client = client(t, next)
	b.check(t, dsn)

	// Once the group offsets show that the new primary has caught up, a processor can start even
	// while that database is unavailable.
	eventually(t, "the group offsets are at the end", func() bool {
		lacks, err := generation.MissingByGroupOffsets(t.Context(), w.stream, "copy", done.Version.GetConfig())
		return err == nil && len(lacks) == 0
	})
	w.cfg = w.cfg.Clone()
	w.cfg.Storage.Targets[1].Dsn = new("postgres://u:p@127.0.0.1:9/none")
	w.start(t, node.Roles{Processor: true})
}

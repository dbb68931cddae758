package node_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/examples/rpg/db"
	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// After a change of partitions the new topics begin with what the primary did not have. If
// another target, which is behind, becomes the primary, processors wait until it has all that
// was before: they would read rows of the past, and write them.
func TestAnotherPrimaryAfterRepartition(t *testing.T) {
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
	gold(t, b.client, b.id(0)) // the primary is the same, so it goes on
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
		lacks, err := node.PrimaryLacks(t.Context(), target, "copy", done.Version.GetConfig())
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
			if strings.Contains(line, "the processor waits") && strings.Contains(line, "generation 1 of Concern character") {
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
		t.Fatal("it reads from a database that has not what was before")
	case <-time.After(time.Minute):
		t.Fatal("nobody was told")
	}
	w.start(t, node.Roles{Storage: true})
	select {
	case <-next.Ready():
	case <-time.After(time.Minute):
		t.Fatal("it does not go on")
	}
	if text := strings.Join(lacks(), ", "); text != "" {
		t.Errorf("it goes on without %s", text)
	}
	b.client = client(t, next)
	b.check(t, dsn)

	// From then on a processor starts without that database as with any other.
	eventually(t, "the brokers know that it has all", func() bool {
		lacks, err := node.ToldLacks(t.Context(), w.stream, "copy", done.Version.GetConfig())
		return err == nil && len(lacks) == 0
	})
	w.cfg = w.cfg.Clone()
	w.cfg.Storage.Targets[1].Dsn = new("postgres://u:p@127.0.0.1:9/none")
	w.start(t, node.Roles{Processor: true})
}

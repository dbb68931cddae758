package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// childConfig configures a child process of a test. It is passed as JSON in the environment
// variable named by envChild.
type childConfig struct {
	Platform   platformfile.Config
	Partitions int
	Point      failpoint.Name
	// Processor makes the child run a processor until it is killed.
	Processor bool
	// Deaf makes the child run a processor that stops reading the platform topic once it is ready.
	// The child exits with deafExit when the node detects its own lag.
	Deaf bool
}

// deafExit is the exit code of a child that ran with Deaf set and stopped as expected.
const deafExit = 42

const envChild = "RKCY_TEST_REPARTITION"

// TestRepartitionChild is the body of a child process.
func TestRepartitionChild(t *testing.T) {
	text := os.Getenv(envChild)
	if text == "" {
		return // this is a normal test run, not a child process
	}
	var c childConfig
	if err := json.Unmarshal([]byte(text), &c); err != nil {
		t.Fatal(err)
	}
	w := &rpgtest.Platform{
		Config: c.Platform, Kafka: kafka.Config{
			Bootstrap: c.Platform.GetKafka().GetBootstrap(), Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		},
	}
	if c.Deaf {
		beDeaf(t, w)
	}
	if c.Processor {
		// Use a short SendTimeout, so that any send in progress when the child is killed expires
		// well before the repartition times out.
		nodetest.StartNode(t, node.Config{
			Application: rpgtest.Application(), Platform: w.Config, Roles: node.Roles{Processor: true}, SendTimeout: 3 * time.Second,
		})
		<-t.Context().Done()
		select {}
	}
	failpointtest.Set(c.Point, 1, func() {
		if self, err := os.FindProcess(os.Getpid()); err == nil {
			_ = self.Kill()
		}
		select {}
	})
	_, err := w.Repartition(t, t.Context(), c.Partitions)
	t.Fatalf("%s was not reached: %v", c.Point, err)
}

// beDeaf runs a processor whose watch of the platform topic hangs.
func beDeaf(t *testing.T, w *rpgtest.Platform) {
	t.Helper()
	_, ended := launch(w, t, node.Roles{Processor: true})
	failpointtest.Set(failpoint.PlatformRead, 1, func() { select {} })
	if err := <-ended; txn.CodeOf(err) == errcode.FailedPrecondition &&
		strings.Contains(err.Error(), "may have missed versions or pauses") {
		os.Exit(deafExit)
	} else {
		t.Fatal(err)
	}
}

func child(t *testing.T, c childConfig) *exec.Cmd {
	t.Helper()
	text, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(os.Args[0], "-test.run=^TestRepartitionChild$", "-test.v")
	cmd.Env = append(os.Environ(), envChild+"="+string(text))
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill() })
	return cmd
}

func version(w *rpgtest.Platform, t *testing.T) uint64 {
	t.Helper()
	v, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	return v.GetVersion()
}

// The repartitioning process is killed at each failpoint. If it dies before it publishes the new
// version, nothing has changed and the repartition can be repeated. If it dies afterward, the
// repartition is complete.
func TestRepartitionKilled(t *testing.T) {
	if testing.Short() {
		t.Skip("kills several repartitions under load")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.AllRoles())
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 20)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 4)
	b.AwaitProgress(t, 50)
	type point struct {
		at   failpoint.Name
		done bool
	}
	points := []point{
		{failpoint.RepartitionOwned, false},
		{failpoint.RepartitionRead, false},
		{failpoint.RepartitionCommitted, true},
		{failpoint.RepartitionAnnounced, false},
	}
	for i, p := range points {
		before, partitions := version(w, t), 3+i
		err := child(t, childConfig{Platform: w.Config, Partitions: partitions, Point: p.at}).Wait()
		if e, ok := errors.AsType[*exec.ExitError](err); !ok || e.ExitCode() != -1 {
			t.Fatalf("%s: %v", p.at, err)
		}
		switch now := version(w, t); {
		case p.done && now != before+1:
			t.Errorf("%s: version %d after %d", p.at, now, before)
		case !p.done && now != before:
			t.Errorf("%s: version %d after %d", p.at, now, before)
		case !p.done && i == 0:
			// The processors must resume on their own, before the repartition is repeated.
			b.AwaitProgress(t, 20)
		}
		if !p.done {
			done, err := w.Repartition(t, t.Context(), partitions)
			if err != nil {
				t.Fatalf("%s: once more: %v", p.at, err)
			}
			if done.Pause == 0 {
				t.Errorf("%s: the repeated repartition reports no pause", p.at)
			}
		}
		b.AwaitProgress(t, 50)
	}
	stop()
	b.Clients.Wait()
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
}

// If a processor is killed during a repartition, the repartition waits for its session to expire.
func TestRepartitionProcessorKilled(t *testing.T) {
	if testing.Short() {
		t.Skip("waits under load for a session to expire")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t, nodetest.AllActive)
	n, _ := w.Start(t, node.AllRoles())
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 20)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 4)
	processor := child(t, childConfig{Platform: w.Config, Processor: true})
	testkit.Until(t, "the processes share the partitions", func() bool {
		s, ok := n.ProcessorStatus()
		return ok && s.Partitions > 0 && s.Partitions < 6
	})
	b.AwaitProgress(t, 50)
	if err := processor.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	done, err := w.Repartition(t, t.Context(), 5)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("pause %v", done.Pause)
	b.AwaitProgress(t, 50)
	stop()
	b.Clients.Wait()
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
}

// Changes that the database has not applied are carried over to the new topics, and eventually
// arrive in order.
func TestRepartitionWithoutStorage(t *testing.T) {
	if testing.Short() {
		t.Skip("repartitions repeatedly under load")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.Roles{Processor: true, Edge: true})
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 20)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 4)
	b.AwaitProgress(t, 50)
	for _, partitions := range []int{5, 3} {
		done, err := w.Repartition(t, t.Context(), partitions)
		if err != nil {
			t.Fatal(err)
		}
		if done.Moved["character"].Changes < b.Characters {
			t.Errorf("%d changes were carried over, although none of %d characters was persisted",
				done.Moved["character"].Changes, b.Characters)
		}
		b.AwaitProgress(t, 50)
	}
	stop()
	b.Clients.Wait()
	historyOf(b, t, w, 0, 3)
	w.Start(t, node.Roles{Storage: true})
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
}

// historyOf checks that a character's history is complete across all generations.
func historyOf(b *rpgtest.Load, t *testing.T, w *rpgtest.Platform, character int, generations uint32) {
	t.Helper()
	v, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	h, err := w.Admin(v.GetConfig()).InstanceHistory(t.Context(),
		&adminv1.InstanceHistoryRequest{Concern: "character", Key: b.ID(character), PageSize: 1000})
	if err != nil {
		t.Fatal(err)
	}
	seen := map[uint32]bool{}
	for i, c := range h.GetChanges() {
		seen[c.GetGeneration()] = true
		if want := uint64(len(h.GetChanges()) - i); c.GetVersion() != want {
			t.Errorf("change %d has version %d, want %d: %v", i, c.GetVersion(), want, c)
		}
	}
	if h.GetIncomplete() || uint32(len(seen)) != generations {
		t.Errorf("%d changes of the generations %v, incomplete: %v", len(h.GetChanges()), seen, h.GetIncomplete())
	}
}

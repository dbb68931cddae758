package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/repartition"
	"github.com/rocketcycle/rocketcycle/internal/testkit/audit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// lateEdge returns a transaction client that keeps routing by the given platform version, like an
// edge that has missed later updates.
func lateEdge(w *rpgtest.Platform, t *testing.T, version *rkcyv1.PlatformVersion) *txnsubmit.Client {
	t.Helper()
	router := topology.NewRouter(version.GetConfig())
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(producer.Close)
	c, err := txnsubmit.New(txnsubmit.Config{
		Router: router, Sender: producer, EdgeID: 4711, DefaultTimeout: 30 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	reader, err := kafka.NewReader(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	following, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		at := logrecord.TopicPartition{Topic: router.Names().ResponseTopic()}
		err := reader.Follow(ctx, at, 0, func() { close(following) }, func(r logrecord.Record) { _ = c.Deliver(r.Value) })
		if err != nil && !errors.Is(err, context.Canceled) {
			t.Errorf("follow: %v", err)
		}
	}()
	t.Cleanup(func() { cancel(); <-done; c.Close(); reader.Close() })
	<-following
	return c
}

// An edge that has missed a repartition keeps working. Processors forward the requests that it
// writes to the retired topics, and preserve their idempotency keys.
func TestRepartitionForwardsRequestsOfOutdatedEdge(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.AllRoles())
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 12)
	before, err := registry.Current(t.Context(), w.Kafka, w.Config.Names())
	if err != nil {
		t.Fatal(err)
	}
	late := lateEdge(w, t, before)
	fund := func(i int, key string) (*txn.Result, error) {
		ctx := t.Context()
		if key != "" {
			var err error
			if ctx, err = txn.WithIdempotency(ctx, key, []byte("fund 1")); err != nil {
				t.Fatal(err)
			}
		}
		return late.Run(ctx, rpgv1.CharacterFund(b.ID(i), &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 1}}).Step)
	}
	for _, partitions := range []int{5, 3} {
		if _, err := w.Repartition(t, t.Context(), partitions); err != nil {
			t.Fatal(err)
		}
		for i := range b.Characters {
			if _, err := fund(i, ""); err != nil {
				t.Fatalf("%d partitions, %s: %v", partitions, b.ID(i), err)
			}
			b.Funds[i].Add(1)
		}
		// A request that is repeated with the same idempotency key takes effect only once.
		for range 2 {
			if _, err := fund(1, "once"); err != nil {
				t.Fatal(err)
			}
		}
	}
	b.Funds[1].Add(1)
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
}

// If the unapplied changes are too large to carry over, the repartition fails without effect and
// processing continues on the old partitions.
func TestRepartitionRejectsLargeBacklog(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.Roles{Processor: true, Edge: true})
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 20)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 4)
	b.AwaitProgress(t, 50)
	before := version(w, t)
	w.SetPartitions(5)
	w.ChangeConcerns(func(c *platformv1.Concern) { c.Retention = &platformv1.Retention{DeadLetter: new("60d")} })
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	kept := func(want string) {
		t.Helper()
		topic := w.Config.Names().DeadLetterTopic("player")
		if c, err := admin.TopicConfigs(t.Context(), []string{topic}); err != nil || c[topic]["retention.ms"] != want {
			t.Errorf("errors are kept for %s ms, want %s (%v)", c[topic]["retention.ms"], want, err)
		}
	}
	kept("2592000000")
	u, err := rollout.PrepareUpdate(t.Context(), w.Kafka, w.Config)
	if err != nil {
		t.Fatal(err)
	}
	r := repartition.New(w.Kafka, w.Config, u, "test", func(string) {})
	r.MaxBytes = 1000
	_, err = r.Run(t.Context())
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "too much to move at once") {
		t.Errorf("refused with %v", err)
	}
	if now := version(w, t); now != before {
		t.Errorf("version %d after %d", now, before)
	}
	kept("2592000000")
	b.AwaitProgress(t, 50)
	if _, err := w.Repartition(t, t.Context(), 5); err != nil {
		t.Fatal(err)
	}
	kept("5184000000")
	b.AwaitProgress(t, 50)
	stop()
	b.Clients.Wait()
	w.Start(t, node.Roles{Storage: true})
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
}

// A repartition that cannot read the old partitions must say that it has changed nothing.
func TestRepartitionReportsFailedRead(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	before, u := version(w, t), w.PrepareRepartition(t, t.Context(), 5)
	admin, err := kafka.NewAdmin(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	first, second := u.Repartitions()[0], u.Repartitions()[1]
	_, err = repartition.Run(t.Context(), w.Kafka, w.Config, u, "test", func(line string) {
		if strings.HasPrefix(line, first.Concern+":") { // it has been copied
			topic := w.Config.Names().Of(second.Concern, topology.KindState, second.FromGeneration)
			if err := admin.DeleteTopics(t.Context(), []string{topic}); err != nil {
				t.Error(err)
			}
		}
	})
	if txn.CodeOf(err) != errcode.Unavailable || !strings.Contains(err.Error(), "nothing was changed, try again") {
		t.Errorf("got %v, want UNAVAILABLE and the remedy", err)
	}
	if now := version(w, t); now != before {
		t.Errorf("version %d after %d", now, before)
	}
}

// A repartition that runs out of time must say so, instead of blaming the request that it was making.
func TestRepartitionReportsTimeLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for the limit")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	u := w.PrepareRepartition(t, t.Context(), 5)
	_, err := repartition.Run(t.Context(), w.Kafka, w.Config, u, "test", func(line string) {
		if strings.HasPrefix(line, u.Repartitions()[0].Concern+":") { // it has been copied
			time.Sleep(registry.RepartitionLease)
		}
	})
	_, unreachable := errors.AsType[*kafka.UnreachableError](err)
	if txn.CodeOf(err) != errcode.Unavailable || unreachable || !strings.Contains(err.Error(), "try again: processors pause for at most") {
		t.Errorf("got %v, want UNAVAILABLE and the limit", err)
	}
}

// A version record that arrives after processors have resumed on the old partitions must be
// ignored, because the new partitions do not include the transactions that have run since then.
func TestRepartitionIgnoresLateVersion(t *testing.T) {
	if testing.Short() {
		t.Skip("repartitions twice for one rare case")
	}
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	n, _ := w.Start(t, node.AllRoles())
	b := rpgtest.NewLoad(t, rpgtest.Client(t, n), 12)
	before, u := version(w, t), w.PrepareRepartition(t, t.Context(), 5)
	// Cancel the repartition after it has taken over the old partitions, so that it neither
	// publishes a version nor records an abort.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := repartition.Run(ctx, w.Kafka, w.Config, u, "test", func(line string) {
		if strings.Contains(line, "state records") {
			cancel()
		}
	})
	if err == nil || ctx.Err() == nil {
		t.Fatalf("got %v, want a cancellation after the first Concern was copied", err)
	}
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.Run(load, t, 2)
	b.AwaitProgress(t, 20)

	late := &rkcyv1.PlatformVersion{Version: before + 1, Config: u.Wanted, Announcement: firstAnnouncement(w, t)}
	if err := registry.Publish(t.Context(), w.Kafka, late); txn.CodeOf(err) != errcode.Aborted || version(w, t) != before {
		t.Errorf("got %v and version %d, want ABORTED and version %d", err, version(w, t), before)
	}
	if _, err := w.Repartition(t, t.Context(), 5); err != nil {
		t.Errorf("the abort affects the next attempt: %v", err)
	}
	b.AwaitProgress(t, 20)
	stop()
	b.Clients.Wait()
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
}

// firstAnnouncement returns the offset of the first announcement of a repartitioning.
func firstAnnouncement(w *rpgtest.Platform, t *testing.T) (offset int64) {
	t.Helper()
	err := audit.ReadAll(t.Context(), w.Kafka, w.Config.Names().PlatformTopic(), 1, func(r logrecord.Record) error {
		m := &rkcyv1.PlatformRecord{}
		if offset == 0 && proto.Unmarshal(r.Value, m) == nil && m.GetOperation().GetAction() == registry.ActionRepartition {
			offset = r.Offset
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return offset
}

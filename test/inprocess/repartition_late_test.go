package inprocess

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
)

// lateEdge returns a transaction client that keeps routing by the given platform version, like an
// edge that has missed later updates.
func (w *world) lateEdge(t *testing.T, version *rkcyv1.PlatformVersion) *txnsubmit.Client {
	t.Helper()
	router := topology.NewRouter(version.GetConfig())
	producer, err := kafka.NewProducer(w.stream)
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
	reader, err := kafka.NewReader(w.stream)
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
	w := newWorld(t)
	n, _ := w.start(t, node.AllRoles())
	b := newBank(t, client(t, n), 12)
	before, err := registry.Current(t.Context(), w.stream, w.cfg.Names())
	if err != nil {
		t.Fatal(err)
	}
	late := w.lateEdge(t, before)
	fund := func(i int, key string) (*txn.Result, error) {
		ctx := t.Context()
		if key != "" {
			var err error
			if ctx, err = txn.WithIdempotency(ctx, key, []byte("fund 1")); err != nil {
				t.Fatal(err)
			}
		}
		return late.Run(ctx, rpgv1.CharacterFund(b.id(i), &rpgv1.Funds{Currency: &rpgv1.Currency{Gold: 1}}).Step)
	}
	for _, partitions := range []int{5, 3} {
		if _, err := w.repartition(t, t.Context(), partitions); err != nil {
			t.Fatal(err)
		}
		for i := range b.characters {
			if _, err := fund(i, ""); err != nil {
				t.Fatalf("%d partitions, %s: %v", partitions, b.id(i), err)
			}
			b.funds[i].Add(1)
		}
		// A request that is repeated with the same idempotency key takes effect only once.
		for range 2 {
			if _, err := fund(1, "once"); err != nil {
				t.Fatal(err)
			}
		}
	}
	b.funds[1].Add(1)
	b.check(t, w.cfg.GetStorage().GetTargets()[0].GetDsn())
}

// If the unapplied changes are too large to carry over, the repartition fails without effect and
// processing continues on the old partitions.
func TestRepartitionRejectsLargeBacklog(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	n, _ := w.start(t, node.Roles{Processor: true, Edge: true})
	b := newBank(t, client(t, n), 20)
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.run(load, t, 4)
	b.progress(t, 50)
	before := w.version(t)
	w.partitions(5)
	w.concerns(func(c *platformv1.Concern) { c.Retention = &platformv1.Retention{DeadLetter: new("60d")} })
	admin, err := kafka.NewAdmin(w.stream)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	kept := func(want string) {
		t.Helper()
		topic := w.cfg.Names().DeadLetterTopic("player")
		if c, err := admin.TopicConfigs(t.Context(), []string{topic}); err != nil || c[topic]["retention.ms"] != want {
			t.Errorf("errors are kept for %s ms, want %s (%v)", c[topic]["retention.ms"], want, err)
		}
	}
	kept("2592000000")
	u, err := rollout.PrepareUpdate(t.Context(), w.stream, w.cfg)
	if err != nil {
		t.Fatal(err)
	}
	r := repartition.New(w.stream, w.cfg, u, "test", func(string) {})
	r.MaxBytes = 1000
	_, err = r.Run(t.Context())
	if txn.CodeOf(err) != errcode.FailedPrecondition || !strings.Contains(err.Error(), "too much to move at once") {
		t.Errorf("refused with %v", err)
	}
	if now := w.version(t); now != before {
		t.Errorf("version %d after %d", now, before)
	}
	kept("2592000000")
	b.progress(t, 50)
	if _, err := w.repartition(t, t.Context(), 5); err != nil {
		t.Fatal(err)
	}
	kept("5184000000")
	b.progress(t, 50)
	stop()
	b.wg.Wait()
	w.start(t, node.Roles{Storage: true})
	b.check(t, w.cfg.GetStorage().GetTargets()[0].GetDsn())
}

// A repartition that cannot read the old partitions must say that it has changed nothing.
func TestRepartitionReportsFailedRead(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	before, u := w.version(t), w.prepare(t, t.Context(), 5)
	admin, err := kafka.NewAdmin(w.stream)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	first, second := u.Repartitions()[0], u.Repartitions()[1]
	_, err = repartition.Run(t.Context(), w.stream, w.cfg, u, "test", func(line string) {
		if strings.HasPrefix(line, first.Concern+":") { // it has been copied
			topic := w.cfg.Names().Of(second.Concern, topology.KindState, second.FromGeneration)
			if err := admin.DeleteTopics(t.Context(), []string{topic}); err != nil {
				t.Error(err)
			}
		}
	})
	if txn.CodeOf(err) != errcode.Unavailable || !strings.Contains(err.Error(), "nothing was changed, try again") {
		t.Errorf("got %v, want UNAVAILABLE and the remedy", err)
	}
	if now := w.version(t); now != before {
		t.Errorf("version %d after %d", now, before)
	}
}

// A repartition that runs out of time must say so, instead of blaming the request that it was making.
func TestRepartitionReportsTimeLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for the limit")
	}
	t.Parallel()
	w := newWorld(t)
	u := w.prepare(t, t.Context(), 5)
	_, err := repartition.Run(t.Context(), w.stream, w.cfg, u, "test", func(line string) {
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
	w := newWorld(t)
	n, _ := w.start(t, node.AllRoles())
	b := newBank(t, client(t, n), 12)
	before, u := w.version(t), w.prepare(t, t.Context(), 5)
	// Cancel the repartition after it has taken over the old partitions, so that it neither
	// publishes a version nor records an abort.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := repartition.Run(ctx, w.stream, w.cfg, u, "test", func(line string) {
		if strings.Contains(line, "state records") {
			cancel()
		}
	})
	if err == nil || ctx.Err() == nil {
		t.Fatalf("got %v, want a cancellation after the first Concern was copied", err)
	}
	load, stop := context.WithCancel(t.Context())
	defer stop()
	b.run(load, t, 2)
	b.progress(t, 20)

	late := &rkcyv1.PlatformVersion{Version: before + 1, Config: u.Wanted, Announcement: w.firstAnnouncement(t)}
	if err := registry.Publish(t.Context(), w.stream, late); txn.CodeOf(err) != errcode.Aborted || w.version(t) != before {
		t.Errorf("got %v and version %d, want ABORTED and version %d", err, w.version(t), before)
	}
	if _, err := w.repartition(t, t.Context(), 5); err != nil {
		t.Errorf("the abort affects the next attempt: %v", err)
	}
	b.progress(t, 20)
	stop()
	b.wg.Wait()
	b.check(t, w.cfg.GetStorage().GetTargets()[0].GetDsn())
}

// firstAnnouncement returns the offset of the first announcement of a repartitioning.
func (w *world) firstAnnouncement(t *testing.T) (offset int64) {
	t.Helper()
	err := audit.ReadAll(t.Context(), w.stream, w.cfg.Names().PlatformTopic(), 1, func(r logrecord.Record) error {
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

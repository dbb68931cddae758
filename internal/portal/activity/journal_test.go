package activity

import (
	"context"
	"errors"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newJournal runs a journal on a new platform until the test ends.
func newJournal(t *testing.T, cfg Config) (*Journal, *Service, kafka.Config, *topology.Router) {
	t.Helper()
	log := kafkatest.Config(t)
	file := platformfile.Config{File: &platformv1.File{
		Name: new(kafkatest.Name("activity")), Environment: new("test"), Kafka: &platformv1.Kafka{Bootstrap: new(log.Bootstrap)},
		Concerns: []*platformv1.Concern{{Name: new("account"), Partitions: new(int32(2))}}, Storage: &platformv1.Storage{Targets: []*platformv1.Target{{Name: new("main"), Dsn: new("postgres://nobody@127.0.0.1/none")}}},
	}}
	update, err := rollout.PrepareUpdate(t.Context(), log, file)
	if err != nil {
		t.Fatal(err)
	}
	published, err := update.Apply(t.Context(), "test")
	if err != nil {
		t.Fatal(err)
	}
	cfg.Log, cfg.Router = log, topology.NewRouter(published.GetConfig())
	j, err := NewJournal(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- j.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
			t.Errorf("run: %v", err)
		}
	})
	s := &Service{}
	if _, err := s.ListActivity(t.Context(), &adminv1.ListActivityRequest{}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("before it was started: %v", err)
	}
	s.Start(ServiceConfig{Journal: j, Types: admin.Types{}, About: func(context.Context) *adminv1.Portal { return &adminv1.Portal{} }})
	return j, s, log, cfg.Router
}

// A journal reads only on demand, frees its memory when idle, and starts over on the next request.
func TestJournalStopsWhenIdle(t *testing.T) {
	j, s, log, router := newJournal(t, Config{Idle: 300 * time.Millisecond})
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	answered := 0
	answer := func() {
		t.Helper()
		own := id(time.Now(), answered)
		answered++
		if err := producer.Send(t.Context(), router.Names().ResponseTopic(), 0, own[:], marshal(&rkcyv1.Response{TxnId: own[:]})); err != nil {
			t.Fatal(err)
		}
	}
	knows := func() bool {
		j.mu.Lock()
		defer j.mu.Unlock()
		return j.memory != nil
	}
	eventually := func(what string, check func() bool) {
		t.Helper()
		end := time.After(time.Minute)
		for !check() {
			select {
			case <-end:
				t.Fatalf("never: %s", what)
			case <-time.After(5 * time.Millisecond):
			}
		}
	}
	lists := func() bool {
		l, err := s.ListActivity(t.Context(), &adminv1.ListActivityRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return l.GetTotal() == int64(answered) && !l.GetLoading()
	}
	answer()
	for round := range 2 {
		if round == 0 && knows() {
			t.Error("the journal is reading before the first request")
		}
		eventually("existing transactions are listed", lists)
		answer()
		eventually("new transactions are listed", lists)
		eventually("the idle journal frees its memory", func() bool { return !knows() })
	}
}

// Without brokers, a request returns promptly with Loading set, and no goroutines leak.
func TestListReportsLoadingWithoutBroker(t *testing.T) {
	ignore := goleak.IgnoreCurrent()
	router := topology.NewRouter(&rkcyv1.PlatformConfig{Name: "p", Environment: "e", EdgeSlots: 1, Concerns: []*rkcyv1.ConcernConfig{{Name: "account", Partitions: 1, Generation: 1}}})
	j, err := NewJournal(Config{Log: kafka.Config{Bootstrap: "127.0.0.1:1"}, Router: router})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- j.Run(ctx) }()
	s := &Service{}
	s.Start(ServiceConfig{Journal: j})
	l, err := s.ListActivity(t.Context(), &adminv1.ListActivityRequest{})
	if err != nil || !l.GetLoading() || l.GetTotal() != 0 {
		t.Errorf("%v, %v", l, err)
	}
	cancel()
	if err := <-done; err == nil {
		t.Error("Run succeeded without a broker")
	}
	goleak.VerifyNone(t, ignore)
}

func TestConfig(t *testing.T) {
	_, err := NewJournal(Config{MaxTransactions: -1})
	if txn.CodeOf(err) != errcode.InvalidArgument {
		t.Fatal(err)
	}
}

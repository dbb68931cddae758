package registry_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func operation(t *testing.T, log kafka.Config, names topology.Names, op *rkcyv1.Operation) {
	t.Helper()
	record := &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Operation{Operation: op}}
	if err := registry.Append(t.Context(), log, names, "operation", record); err != nil {
		t.Fatal(err)
	}
}

func state(t *testing.T, log kafka.Config, names topology.Names) *registry.State {
	t.Helper()
	s, err := registry.Read(t.Context(), log, names)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// Of several concurrent updates based on the same version, exactly one wins.
func TestConcurrentPublishersHaveOneWinner(t *testing.T) {
	log := kafkatest.Config(t)
	name := kafkatest.Name(t, "operators")
	text := "name: " + name + "\nconcerns:\n  - {name: player, partitions: 2}\n"
	registrytest.Update(t, log, text)
	for round := range 3 {
		const operators = 4
		updates := make([]*rollout.Update, operators)
		for i := range updates {
			u, err := rollout.PrepareUpdate(t.Context(), log,
				registrytest.Parse(t, fmt.Sprintf("%s    retention: {dead_letter: %dd}\n", strings.Replace(text,
					"- {name: player, partitions: 2}", "- name: player\n    partitions: 2", 1), 40+10*round+i)))
			if err != nil {
				t.Fatal(err)
			}
			updates[i] = u
		}
		errs := make([]error, operators)
		var all sync.WaitGroup
		for i, u := range updates {
			all.Go(func() { _, errs[i] = u.Apply(t.Context(), fmt.Sprint("operator ", i)) })
		}
		all.Wait()
		won := -1
		for i, err := range errs {
			switch {
			case err == nil && won >= 0:
				t.Errorf("round %d: %d and %d won", round, won, i)
			case err == nil:
				won = i
			case txn.CodeOf(err) != errcode.Aborted:
				t.Errorf("round %d: %v", round, err)
			}
		}
		s := state(t, log, registrytest.Parse(t, text).Names())
		if won < 0 || s.Current.GetVersion() != uint64(round+2) || s.Current.GetAuthor() != fmt.Sprint("operator ", won) {
			t.Fatalf("round %d: %d won, and the log has %v", round, won, s.Current)
		}
		// The topic has the winner's settings.
		admin, err := kafka.NewAdmin(log)
		if err != nil {
			t.Fatal(err)
		}
		topic := registrytest.Parse(t, text).Names().DeadLetterTopic("player")
		settings, err := admin.TopicConfigs(t.Context(), []string{topic})
		admin.Close()
		if want := fmt.Sprint(s.Current.GetConfig().GetConcerns()[0].GetDeadLetterRetentionMs()); err != nil ||
			settings[topic]["retention.ms"] != want {
			t.Errorf("round %d: retention.ms is %s, want %s (%v)", round, settings[topic]["retention.ms"], want, err)
		}
	}
}

// An update is rejected if the operator expects a different version.
func TestExpectedVersion(t *testing.T) {
	log := registrytest.Broker(t, 1)
	registrytest.Update(t, log, registrytest.Small)
	registrytest.Update(t, log, registrytest.Small+"  - {name: guild}\n")
	u, err := rollout.PrepareUpdate(t.Context(), log, registrytest.Parse(t, registrytest.Small+"  - {name: guild}\n  - {name: late}\n"))
	if err != nil {
		t.Fatal(err)
	}
	if err := u.Expect(1); txn.CodeOf(err) != errcode.Aborted ||
		!strings.Contains(err.Error(), "version 1 is expected, but version 2 is published, by tester") {
		t.Errorf("expected 1: %v", err)
	}
	if err := u.Expect(2); err != nil {
		t.Errorf("expected 2: %v", err)
	}
	if s := state(t, log, registrytest.Parse(t, registrytest.Small).Names()); s.Current.GetVersion() != 2 {
		t.Errorf("the platform is at %d", s.Current.GetVersion())
	}
}

// A quiet platform topic is compacted once a day, so that its old records do not stay.
func TestCompactQuietTopic(t *testing.T) {
	log := registrytest.Broker(t, 1)
	registrytest.Update(t, log, registrytest.Small)
	names := registrytest.Parse(t, registrytest.Small).Names()
	operation(t, log, names, &rkcyv1.Operation{Id: "old", TimeMs: time.Now().Add(-registry.AuditRetention).UnixMilli(), Action: "cancel"})
	for range 2 { // from the first record, and from a snapshot
		if did, err := registry.Compact(t.Context(), log, names, 1000,
			time.Now().Add(registry.SnapshotInterval-time.Hour)); did || err != nil {
			t.Errorf("within the interval: Compact = %v, %v", did, err)
		}
		if did, err := registry.Compact(t.Context(), log, names, 1000,
			time.Now().Add(registry.SnapshotInterval+time.Hour)); !did || err != nil {
			t.Fatalf("after the interval: Compact = %v, %v", did, err)
		}
	}
	if ops := state(t, log, names).Operations; len(ops) != 0 {
		t.Errorf("the audit log still has %v", ops)
	}
}

// Compaction shortens the platform topic without changing the state.
func TestCompact(t *testing.T) {
	log := registrytest.Broker(t, 1)
	_, v := registrytest.Update(t, log, registrytest.Small)
	names := registrytest.Parse(t, registrytest.Small).Names()
	old, now := time.Now().Add(-2*registry.AuditRetention).UnixMilli(), time.Now().UnixMilli()
	for i := range 30 {
		op := &rkcyv1.Operation{Id: fmt.Sprint(i), TimeMs: old, Action: "cancel"}
		if i >= 20 {
			op.TimeMs = now
		}
		operation(t, log, names, op)
	}
	operation(t, log, names, &rkcyv1.Operation{
		Id: "p", TimeMs: old, Action: registry.ActionPause, Reason: "why",
		Scope: &rkcyv1.PauseScope{Concern: "player", Partition: -1},
	})
	operation(t, log, names, &rkcyv1.Operation{Id: "29", Outcome: "done"})
	if did, err := registry.Compact(t.Context(), log, names, 1000, time.Now()); did || err != nil {
		t.Errorf("too early: %v %v", did, err)
	}
	if did, err := registry.Compact(t.Context(), log, names, 10, time.Now()); !did || err != nil {
		t.Fatalf("%v %v", did, err)
	}
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	tp := logrecord.TopicPartition{Topic: names.PlatformTopic()}
	low, err := admin.LowWatermarks(t.Context(), []logrecord.TopicPartition{tp})
	if err != nil || low[tp] < 30 {
		t.Errorf("the log begins at %d: %v", low[tp], err)
	}
	s := state(t, log, names)
	if !proto.Equal(s.Current, v) || len(s.Operations) != 10 || s.Operations[9].GetOutcome() != "done" {
		t.Errorf("version %v, %d operations", s.Current, len(s.Operations))
	}
	if op := s.Paused("player", 1); op.GetReason() != "why" {
		t.Errorf("paused: %v", op)
	}
	// A snapshot that is not at its expected offset is ignored.
	late := &rkcyv1.PlatformSnapshot{Offset: s.Next}
	operation(t, log, names, &rkcyv1.Operation{Id: "between", TimeMs: now})
	if err := registry.Append(t.Context(), log, names,
		"snapshot", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Snapshot{Snapshot: late}}); err != nil {
		t.Fatal(err)
	}
	if s = state(t, log, names); s.Current.GetVersion() != 1 || len(s.Operations) != 11 {
		t.Errorf("a late snapshot: %v", s.Current)
	}
	// Version numbers continue after a snapshot.
	if _, v := registrytest.Update(t, log, registrytest.Small+"  - {name: guild}\n"); v.GetVersion() != 2 {
		t.Errorf("version %d", v.GetVersion())
	}
	operation(t, log, names, &rkcyv1.Operation{
		Id: "r", TimeMs: now, Action: registry.ActionResume, Scope: &rkcyv1.PauseScope{Concern: "player", Partition: -1},
	})
	if s = state(t, log, names); s.Paused("player", 1) != nil ||
		!slices.ContainsFunc(s.Operations, func(op *rkcyv1.Operation) bool { return op.GetId() == "r" }) {
		t.Errorf("resumed: %v", s.Pauses)
	}
}

package registry_test

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/testkit/registrytest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// If a repartitioning's version races with its abort, the first in the log wins, even across a
// snapshot.
func TestAbortAndVersionExcludeEachOther(t *testing.T) {
	log := kafkatest.Config(t)
	text := "name: " + kafkatest.Name(t, "abort") + "\nconcerns:\n  - {name: player, partitions: 1}\n"
	registrytest.Update(t, log, text)
	names := registrytest.Parse(t, text).Names()
	before := state(t, log, names)
	var versions []*rkcyv1.PlatformVersion
	for _, id := range []string{"earlier", "aborted", "later"} {
		offset, err := registry.Announce(t.Context(), log, names, &rkcyv1.Operation{Id: id, Action: registry.ActionRepartition})
		if err != nil {
			t.Fatal(err)
		}
		versions = append(versions, &rkcyv1.PlatformVersion{
			Version: 2, Config: before.Current.GetConfig(), Author: id, Announcement: offset,
		})
	}
	// The fence sees only the outdated state from before the repartitioning.
	fence := &registry.RepartitionFence{Log: log, Names: names, State: func() *registry.State { return before }}
	if _, err := fence.Decide(t.Context(), versions[1].GetAnnouncement()); err != nil {
		t.Fatal(err)
	}
	if done, err := registry.Compact(t.Context(), log, names, 1, time.Now()); err != nil || !done {
		t.Fatalf("no snapshot: %v", err)
	}
	for _, v := range versions[:2] {
		if err := registry.Publish(t.Context(), log, v); txn.CodeOf(err) != errcode.Aborted {
			t.Errorf("version by %s: got %v, want ABORTED", v.GetAuthor(), err)
		}
	}
	if err := registry.Publish(t.Context(), log, versions[2]); err != nil {
		t.Fatal(err)
	}
	s, err := fence.Decide(t.Context(), versions[2].GetAnnouncement())
	if err != nil {
		t.Fatal(err)
	}
	if got := s.Current.GetAuthor(); got != "later" {
		t.Errorf("after a late abort, the current version is by %q, want later", got)
	}
}

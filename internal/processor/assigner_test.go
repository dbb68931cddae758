package processor

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// awaitOwned waits until the processors are ready and own the given sets of partitions, in any order.
func awaitOwned(t *testing.T, processors []*Processor, want ...string) {
	t.Helper()
	defer func() {
		if t.Failed() {
			for _, p := range processors {
				t.Logf("ready: %t, owned: %v, stalls: %v", p.Ready(), p.Owned(), p.Status().Stalls)
			}
			groups, err := processors[0].assigner.admin.DescribeGroups(t.Context(), []string{processors[0].cfg.Group})
			t.Logf("group: %+v, %v", groups, err)
		}
	}()
	testkit.Until(t, fmt.Sprint("the processors own ", want), func() bool {
		var got []string
		for _, p := range processors {
			if !p.Ready() {
				return false
			}
			got = append(got, fmt.Sprint(slices.Sorted(slices.Values(p.Owned()["list"]))))
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

func TestSlotsFollowMembersAndTheirNumber(t *testing.T) {
	const session = time.Minute // no session expires, so only joins, stops and changes move a slot
	r := newRig(t, 4)
	r.setSlots(1)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	keys := []string{"a", "b", "c", "d", "e", "f", "g", "h"}
	appends := 0
	work := func() {
		t.Helper()
		res, err := r.client.Run(ctx, listSteps("Append", keys...))
		if err != nil {
			t.Fatal(err)
		}
		lists, err := listsOf(res)
		appends++
		if err != nil || slices.ContainsFunc(lists, func(l *list) bool { return len(l.GetPaths()) != appends }) {
			t.Fatalf("after %d appends: %v, %v", appends, lists, err)
		}
	}
	var log lockedBuffer
	cfg := r.config(session)
	cfg.Workers, cfg.Logger = 2, slog.New(slog.NewTextHandler(&log, nil))
	active, stopActive := r.startConfig(cfg)
	defer stopActive()
	if _, err := r.client.Run(ctx, listSteps(txn.CommandCreate, keys...)); err != nil {
		t.Fatal(err)
	}
	awaitOwned(t, []*Processor{active}, "[0 1 2 3]")
	for i, w := range active.workers {
		if owned := w.member.ownedPartitions(); len(owned) != 2 {
			t.Errorf("worker %d owns %v, want 2 partitions", i, owned)
		}
	}

	var others []*Processor
	var stops []func()
	for range 3 {
		p, stop := r.start(session)
		defer stop()
		testkit.Until(t, "the new processor is a ready standby", func() bool { return p.Standby() && p.Ready() })
		others, stops = append(others, p), append(stops, stop)
		work()
	}
	stops[2]()
	others = others[:2]
	groups, err := active.assigner.admin.DescribeGroups(ctx, []string{cfg.Group})
	if n := len(groups[cfg.Group].Members); err != nil || n != 3 {
		t.Errorf("after a standby has stopped, the group has %d members, want 3: %v", n, err)
	}
	work()
	if text := log.String(); active.Standby() || strings.Contains(text, "partitions revoked") ||
		strings.Count(text, "partition restored") != 4 {
		t.Errorf("standbys have interrupted the active processor:\n%s", text)
	}

	stopActive()
	work()
	awaitOwned(t, others, "[0 1 2 3]", "[]")

	r.setSlots(2)
	awaitOwned(t, others, "[0 2]", "[1 3]")
	work()
	r.setSlots(1)
	awaitOwned(t, others, "[0 1 2 3]", "[]")
	work()
}

// The group itself would let both processors own every partition, and both would serve direct reads.
func TestNewSlotWaitsForOverlappingSlots(t *testing.T) {
	r := newRig(t, 2)
	r.setSlots(1)
	cfg := r.config(time.Minute)
	cfg.SlotTopic = func() string { return r.slotTopic(2) }
	outdated, stopOutdated := r.startConfig(cfg)
	defer stopOutdated()
	awaitOwned(t, []*Processor{outdated}, "[0 1]")
	current, stop := r.start(time.Minute)
	defer stop()
	testkit.Until(t, "the new processor notices the overlap", func() bool {
		s := current.assigner.conflict.Load()
		return s != nil && strings.Contains(s.Cause, r.slotTopic(2))
	})
	if current.Ready() || len(current.Owned()) > 0 || len(outdated.Owned()["list"]) != 2 {
		t.Errorf("ready: %v; the new processor owns %v, and the outdated one %v", current.Ready(), current.Owned(), outdated.Owned())
	}
	stopOutdated()
	awaitOwned(t, []*Processor{current}, "[0 1]")
	if stalls := current.Status().Stalls; len(stalls) > 0 {
		t.Errorf("stalls: %v", stalls)
	}
}

func TestOffsetsOfIdleAndPausedPartitionsAreRenewed(t *testing.T) {
	r := newRig(t, 2)
	r.pauses.Store((*PauseSet)(nil).With("list", 1))
	var ahead atomic.Int64
	cfg := r.config(time.Minute)
	cfg.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	p, stop := r.startConfig(cfg)
	defer stop()
	awaitOwned(t, []*Processor{p}, "[0 1]")
	admin, err := kafka.NewAdmin(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	const wrong = 99
	tps := logrecord.Partitions(cfg.Concerns[0].Topics.Process, 2)
	if err := p.assigner.group.CommitOffsets(map[logrecord.TopicPartition]int64{tps[0]: wrong, tps[1]: wrong}); err != nil {
		t.Fatal(err)
	}
	ahead.Store(int64(offsetRenewal))
	testkit.Until(t, "the offsets are committed again", func() bool {
		at, err := admin.GroupOffsets(t.Context(), cfg.Group, tps)
		return err == nil && at[tps[0]] == 0 && at[tps[1]] == 0
	})
}

func TestPlaceBalancesWithFewMoves(t *testing.T) {
	for name, c := range map[string]struct {
		previous, want map[int32]int
	}{
		"first":  {nil, map[int32]int{0: 0, 1: 1, 2: 0, 3: 1}},
		"added":  {map[int32]int{0: 1, 2: 1}, map[int32]int{0: 1, 1: 0, 2: 1, 3: 0}},
		"uneven": {map[int32]int{0: 0, 1: 1, 2: 0, 3: 1}, map[int32]int{0: 1, 2: 0}},
		"kept":   {map[int32]int{0: 0, 1: 1, 2: 0, 3: 1}, map[int32]int{1: 1, 2: 0, 3: 1}},
	} {
		var tps []logrecord.TopicPartition
		for _, n := range slices.Sorted(maps.Keys(c.want)) {
			tps = append(tps, logrecord.TopicPartition{Topic: "a", Partition: n}, logrecord.TopicPartition{Topic: "b", Partition: n})
		}
		if got := place(c.previous, tps, 2); !maps.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

// A slot moves in two rebalances, and the first gives the new member nothing.
func TestNewProcessorIsReadyOnlyWithItsShare(t *testing.T) {
	r := newRig(t, 2)
	first, stopFirst := r.start(time.Minute)
	defer stopFirst()
	awaitOwned(t, []*Processor{first}, "[0 1]")
	second, stop := r.start(time.Minute)
	defer stop()
	testkit.Until(t, "the second processor is ready", second.Ready)
	if owned := second.Owned()["list"]; len(owned) != 1 {
		t.Errorf("it is ready with the partitions %v", owned)
	}
}

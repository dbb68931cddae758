package faults

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	checkpoints "github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	releases "github.com/rocketcycle/rocketcycle/test/internal/release"
)

// zones is the scenario in which a platform of the first release gets a journal in each zone, under load. The processor
// moves to the journal in its zone, and stays there while that zone's broker is replaced. When it is killed, a standby
// continues in another zone.
func zones(t *testing.T) {
	k := ownCluster(t, apachekafka.Config{Brokers: 3, HeapMB: 320, Zones: true})
	// Later releases add the journals at once. This one only creates the topics and tables, and runs no node.
	old := releases.All()[0].TestBinary(t, "faults", "prepare_child.go")
	a := newArena(t, k.Bootstrap(), devpostgres.Test(t).NewDatabase(t), func(s *site) { s.Program = old })
	a.site.Program = ""
	j := newJournalWatch(t, a)

	// Two partitions cannot cover three zones.
	home := slices.IndexFunc([]int32{1, 2, 3}, func(broker int32) bool {
		return !slices.ContainsFunc(j.placements(), func(p kafka.Placement) bool { return p.Replicas[0] == broker })
	})
	other := (home + 1) % 3
	in := func(broker int) func(*site) { return func(s *site) { s.Zone = apachekafka.Zone(broker) } }
	edge := a.launch("edge", edger)
	active := a.launch("processor-1", both, in(home)).await()
	l := startLoad(t, edge)
	l.succeed(50)
	if !active.says("no partition of the journal is led in this zone") {
		t.Error("the processor has not said that its zone lacks a journal")
	}
	a.launch("processor-2", both, in(other)).await()

	a.prepare()
	local := j.awaitLeader(home)
	l.succeed(50)
	if err := k.KillBroker(home); err != nil {
		t.Fatal(err)
	}
	l.succeed(50)
	if err := k.StartBroker(t.Context(), home); err != nil {
		t.Fatal(err)
	}
	l.succeed(50)
	if now := j.awaitLeader(home); now != local {
		t.Errorf("the worker has moved from partition %d of the journal to %d", local, now)
	}

	active.kill()
	j.awaitLeader(other)
	l.succeed(50)
	l.stop()
	l.verify(a, 250, edge)
}

// journalWatch shows which partitions of the journal topic the checkpoints of a platform name.
type journalWatch struct {
	t      *testing.T
	log    kafka.Config
	admin  *kafka.Admin
	topic  string
	states []logrecord.TopicPartition
}

func newJournalWatch(t *testing.T, a *arena) *journalWatch {
	t.Helper()
	platform := a.site.platform()
	j := &journalWatch{t: t, log: node.Stream(platform, "zones", nil), topic: platform.Names().JournalTopic()}
	for _, c := range concerns {
		j.states = append(j.states, logrecord.Partitions(platform.Names().StateTopic(c), partitions)...)
	}
	admin, err := kafka.NewAdmin(j.log)
	if err != nil {
		t.Fatal(err)
	}
	j.admin = admin
	t.Cleanup(j.admin.Close)
	return j
}

func (j *journalWatch) placements() []kafka.Placement {
	j.t.Helper()
	layout, err := j.admin.Layout(j.t.Context())
	if err != nil {
		j.t.Fatal(err)
	}
	return layout.Topics[j.topic]
}

// awaitLeader waits until all checkpoints name one partition whose preferred leader is the broker with the given index,
// and returns its number.
func (j *journalWatch) awaitLeader(broker int) (partition int32) {
	j.t.Helper()
	testkit.Eventually(j.t, "the journal is in the zone", func() error {
		var current checkpoints.Checkpoints
		if err := current.Update(j.t.Context(), j.log, j.admin, j.states); err != nil {
			return err
		}
		named := slices.Collect(maps.Keys(current.JournalStarts()))
		if len(named) != 1 || j.placements()[named[0].Partition].Replicas[0] != int32(broker+1) {
			return fmt.Errorf("the checkpoints name %v of %v, but broker %d should lead", named, j.placements(), broker+1)
		}
		partition = named[0].Partition
		return nil
	})
	return partition
}

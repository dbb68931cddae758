package recovery

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestMissingRetiredTopicIsReportedIfDatabaseNeedsIt(t *testing.T) {
	log := kafkatest.Config(t)
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	config := &rkcyv1.PlatformConfig{Name: kafkatest.Name(t, "game"), Environment: "test", Concerns: []*rkcyv1.ConcernConfig{{
		Name: "player", Generation: 2, Partitions: 1,
		Retired: []*rkcyv1.RetiredGeneration{{Generation: 1, Partitions: 1, StorageEnds: []int64{5}}},
	}}}
	names, state := topology.NewNames(config), &registry.State{Current: &rkcyv1.PlatformVersion{Config: config}}
	for next, want := range map[int64]bool{4: true, 5: false} {
		at := storageapi.Position{
			Log: topology.LogOf(config), Applied: map[storageapi.Partition]storageapi.AppliedOffset{{
				Concern: "player", Generation: 1,
			}: {Next: next}},
		}
		losses, err := findLosses(t.Context(), log, admin, names, state, at, nil)
		retired := names.Of("player", topology.KindStorage, 1)
		if got := strings.Contains(strings.Join(losses.Unknown, "\n"), retired); err != nil || got != want {
			t.Errorf("at offset %d of 5: unknown losses %q, error %v", next, losses.Unknown, err)
		}
	}
}

// A processor has crashed after the commit of change 2, and before it has sent that change to the storage topic.
func TestChangeThatIsOnlyInTheJournalIsALoss(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	encode := func(m proto.Message) []byte {
		value, err := proto.Marshal(m)
		must(err)
		return value
	}
	log := kafkatest.Config(t)
	admin, err := kafka.NewAdmin(log)
	must(err)
	defer admin.Close()
	config := &rkcyv1.PlatformConfig{
		Name: kafkatest.Name(t, "game"), Environment: "test",
		Concerns: []*rkcyv1.ConcernConfig{{Name: "player", Generation: 1, Partitions: 1}},
	}
	names, state := topology.NewNames(config), &registry.State{Current: &rkcyv1.PlatformVersion{Config: config}}
	var specs []kafka.TopicSpec
	for _, topic := range []string{names.JournalTopic(), names.StateTopic("player"), names.StorageTopic("player")} {
		specs = append(specs, kafka.TopicSpec{Name: topic, Partitions: 1, Replication: 1})
	}
	_, err = admin.EnsureTopics(t.Context(), specs)
	must(err)

	const writer = 7
	journal := logrecord.TopicPartition{Topic: names.JournalTopic()}
	commit := func(sequence uint64, id txn.ID) logrecord.Record {
		value := encode(&rkcyv1.Commit{
			Offset:  int64(sequence) - 1,
			Topics:  []string{names.StorageTopic("player")},
			Changes: []*rkcyv1.CommittedRecord{{Sequence: sequence, Value: encode(&rkcyv1.Change{TxnId: id[:]})}},
		})
		return logrecord.Record{Topic: journal.Topic, Key: logrecord.JournalKey(logrecord.JournalWhole, writer), Value: value}
	}
	lost := txn.NewID()
	must((&Plan{cfg: Config{Log: log}}).write(t.Context(), []logrecord.Record{
		engine.Checkpoint{Epoch: 1, Writer: writer, Journal: journal}.Record(logrecord.TopicPartition{Topic: names.StateTopic("player")}),
		commit(1, txn.NewID()), commit(2, lost),
		{Topic: journal.Topic, Key: logrecord.JournalKey(logrecord.JournalSeal, writer)},
		commit(3, txn.NewID()), // it follows the seal, and so is not committed
	}))
	for applied, want := range map[uint64][]string{1: {lost.String()}, 2: nil} {
		at := storageapi.Position{
			Log:     topology.LogOf(config),
			Applied: map[storageapi.Partition]storageapi.AppliedOffset{{Concern: "player", Generation: 1}: {Number: applied}},
		}
		p := &Plan{}
		p.Losses, err = findLosses(t.Context(), log, admin, names, state, at, nil)
		must(err)
		if err := p.checkConsent(); !slices.Equal(p.Losses.Transactions, want) || (err != nil) != (want != nil) {
			t.Errorf("with change %d in the database: got %+v and the refusal %v, want the loss of %v", applied, p.Losses, err, want)
		}
	}
}

func TestTopicWithoutLeaderNeedsConsent(t *testing.T) {
	for topic, refused := range map[string]bool{"leaderless": true, "deleted": false} {
		f := &lossFinder{topics: map[string]int{"leaderless": 0}}
		f.rangeOf(t.Context(), topic, 1, "changes")
		if err := (&Plan{Losses: f.out}).checkConsent(); (err != nil) != refused {
			t.Errorf("%s topic: got the refusal %v", topic, err)
		}
	}
}

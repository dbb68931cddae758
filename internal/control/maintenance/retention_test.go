package maintenance

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/registry/registrytest"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// Any Concern's checkpoints can refer to any journal, so trimming must not depend on the leader's version.
func TestJournalTrimmingReadsEveryStateTopic(t *testing.T) {
	log := registrytest.Broker(t, 1)
	_, old := registrytest.Update(t, log, registrytest.Small)
	registrytest.Update(t, log, registrytest.Small+"  - {name: guild, partitions: 3}\n")
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	router := topology.NewRouter(old.GetConfig())
	w, names := New(Config{Router: router}, admin), router.Names()
	journals, states, err := w.journalPartitions(t.Context())
	added := record.TopicPartition{Topic: names.StateTopic("guild"), Partition: 2}
	if err != nil || len(journals) != 3 || len(states) != 5 || !slices.Contains(states, added) {
		t.Errorf("journals %v, states %v, error %v; want 3 and 5 partitions", journals, states, err)
	}
	if err := admin.DeleteTopics(t.Context(), []string{names.StateTopic("player")}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := w.journalPartitions(t.Context()); err == nil {
		t.Error("the journals would be trimmed although a state topic is missing")
	}
}

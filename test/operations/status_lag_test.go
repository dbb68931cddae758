package operations

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// The lag in time is the age of the oldest change that a target lacks, also if there are too many to count.
func TestStatusGivesAgeOfOldestUnappliedChange(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	nodetest.Publish(t, w.Kafka, w.Config)
	config := w.PrepareRepartition(t, t.Context(), 2).Current.GetConfig()
	producer, err := kafka.NewProducer(w.Kafka)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	changes := make([]logrecord.Record, 500)
	for i := range changes {
		changes[i] = logrecord.Record{Topic: topology.NewNames(config).StorageTopic("character"), Partition: 1, Sequence: uint64(i + 1)}
	}
	changes[0].Date(time.Now().Add(-time.Hour))
	if _, err := producer.Deliver(t.Context(), changes).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	status, err := w.Admin(config).GetStatus(t.Context(), &adminv1.GetStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	hours := map[string]int64{}
	for _, s := range status.GetStorage() {
		hours[s.GetConcern()] = s.GetLagMs() / time.Hour.Milliseconds()
	}
	if hours["character"] != 1 || hours["player"] != 0 {
		t.Errorf("the lags are %v, want an hour for character, and none for player", status.GetStorage())
	}
}

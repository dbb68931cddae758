package recovery

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// Undecodable records are dead-lettered with the reason and do not block the partition, even after
// a restart.
func TestServersUndecodableRecord(t *testing.T) {
	t.Parallel()
	s := programtest.NewServers(t)
	p := s.Start()
	producer, err := kafka.NewProducer(s.KafkaConfig())
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	empty, err := proto.Marshal(&rkcyv1.ProcessRecord{})
	if err != nil {
		t.Fatal(err)
	}
	stepless, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: &rkcyv1.Visit{}}})
	if err != nil {
		t.Fatal(err)
	}
	marker, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: &rkcyv1.Marker{TxnId: []byte("short")}}})
	if err != nil {
		t.Fatal(err)
	}
	bad := [][]byte{{0xff, 0xff, 0xff}, empty, stepless, marker, nil}
	const key = "p1"
	at := logrecord.PartitionFor([]byte(key), programtest.Partitions)
	put := func(value []byte) {
		t.Helper()
		if err := producer.Send(t.Context(), s.Names().ProcessTopic("player"), at, []byte(key), value); err != nil {
			t.Fatal(err)
		}
	}
	for _, value := range bad {
		put(value)
	}
	programtest.CreatePlayer(t, p.Client(), key) // this goes to the same partition, and may overtake the bad records
	await := func(want int) {
		t.Helper()
		testkit.Eventually(t, "records are dead-lettered", func() error {
			if found := deadLettersOf(s, "player"); len(found) != want {
				return fmt.Errorf("%d records in the dead-letter topic, want %d: %v", len(found), want, found)
			}
			return nil
		})
	}
	await(len(bad))
	for i, q := range deadLettersOf(s, "player") {
		if q.GetReason() == "" || q.GetTopic() != s.Names().ProcessTopic("player") || q.GetPartition() != at || q.GetOffset() != int64(i) ||
			string(q.GetKey()) != key || string(q.GetValue()) != string(bad[i]) {
			t.Errorf("record %d is dead-lettered as %v", i, q)
		}
	}
	put([]byte{0xff})
	p.Kill()
	p = s.Start()
	for i := range 10 {
		programtest.Revise(t, p.Client(), key, fmt.Sprint("again", i))
	}
	await(len(bad) + 1)
	s.AwaitPlayer(key, "again9", 11)
	p.Stop()
}

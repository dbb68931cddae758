package history_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/kafkatest"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Each transaction is stored exactly once, even as recorders start and stop.
func TestRecordersStoreEachTransactionOnce(t *testing.T) {
	t.Parallel()
	table, pool := open(t)
	log, topic := kafkatest.Config(t), kafkatest.Name(t, "response")
	admin, err := kafka.NewAdmin(log)
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 2, Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	rec := func(group string) (stop func()) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		r := history.NewRecorder(history.Config{
			Log: log, Topic: topic, Group: group, Table: table, Keep: time.Hour, SessionTimeout: 6 * time.Second, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		})
		go func() { done <- r.Run(ctx) }()
		return func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
	}
	var sent []txn.ID
	send := func(n int) {
		var batch []record.Record
		for range n {
			id := txn.NewID()
			r := trade(t, id, "", "a", fmt.Sprint("b", len(sent)), nil)
			r.Topic, r.Partition, r.Aggregatable = topic, int32(len(sent)%2), true //nolint:gosec // the value is 0 or 1
			sent, batch = append(sent, id), append(batch, r)
		}
		if _, err := producer.Deliver(t.Context(), record.Aggregate(batch)).Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	found := func() (ids []txn.ID) {
		list, _, err := table.Search(t.Context(), history.Query{Instances: []history.Instance{{Concern: "character", Key: "a"}}, Limit: 10_000})
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range list {
			ids = append(ids, e.ID)
		}
		return ids
	}
	await := func(n int) {
		t.Helper()
		for end := time.Now().Add(2 * time.Minute); len(found()) < n; time.Sleep(50 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("found %d of %d transactions", len(found()), n)
			}
		}
	}
	send(100)
	stop := rec(topic)
	await(1)
	send(300)
	stop()
	one, two := rec(topic), rec(topic)
	send(300)
	await(500)
	one()
	send(100)
	two()
	stop = rec(kafkatest.Name(t, "forgotten")) // a new group has no offsets, so they must come from the table
	send(100)
	await(len(sent))
	stop()

	// In a shorter log, the recorder rewinds to the beginning. It must store the new responses, and only those.
	topic = kafkatest.Name(t, "response")
	if _, err := admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: topic, Partitions: 2, Replication: 1}}); err != nil {
		t.Fatal(err)
	}
	again := trade(t, sent[0], "", "a", "b0", nil)
	again.Topic = topic
	if _, err := producer.Deliver(t.Context(), []record.Record{again}).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	send(2)
	stop = rec(topic)
	await(len(sent))
	stop()
	got := found()
	slices.SortFunc(got, compare)
	slices.SortFunc(sent, compare)
	if !slices.Equal(got, sent) {
		t.Errorf("found %d transactions, want %d", len(got), len(sent))
	}
	var blocks int
	if err := pool.QueryRow(t.Context(), "SELECT count(*) FROM rkcy_ended").Scan(&blocks); err != nil || blocks > len(sent)/4 {
		t.Errorf("the transactions take %d rows, %v", blocks, err)
	}
}

func compare(a, b txn.ID) int { return slices.Compare(a[:], b[:]) }

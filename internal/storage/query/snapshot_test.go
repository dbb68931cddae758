package query

import (
	"context"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry/registrytest"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// After a takeover, a storage partition may hold duplicate and out-of-order changes.
func TestReadTails(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	log := registrytest.Broker(t, 1)
	_, version := registrytest.Update(t, log, registrytest.Small)
	tp := record.TopicPartition{Topic: topology.NewNames(version.GetConfig()).StorageTopic("player")}
	producer, err := kafka.NewProducer(log)
	must(err)
	defer producer.Close()
	var records []record.Record
	for _, number := range []uint64{1, 2, 4, 1, 2, 3, 4, 5, 6} {
		c := &rkcyv1.Change{Key: fmt.Sprint(number)}
		if number == 4 {
			c.ReadEpoch = 7
		}
		value, err := proto.Marshal(c)
		must(err)
		records = append(records, record.Record{Topic: tp.Topic, Key: []byte(c.GetKey()), Value: value, Sequence: number})
	}
	_, err = producer.Deliver(t.Context(), records[:3], record.AggregateChanges(records[3:])).Wait(t.Context())
	must(err)
	reader, err := kafka.NewReader(log)
	must(err)
	defer reader.Close()
	read := func(ctx context.Context, last, cut uint64) (keys string, err error) {
		tail := &storageTail{concern: "player", read: storage.AppliedOffset{Next: 1, Number: 1}, last: last}
		changes, err := readTails(ctx, reader, map[record.TopicPartition]*storageTail{tp: tail}, cut)
		for _, c := range changes["player"] {
			keys += c.GetKey()
		}
		return keys, err
	}
	for _, c := range []struct {
		last, cut uint64
		want      string
	}{{5, 7, "235"}, {6, 8, "23456"}, {2, 7, "2"}, {1, 7, ""}} {
		if got, err := read(t.Context(), c.last, c.cut); got != c.want || err != nil {
			t.Errorf("%+v: changes %q, %v", c, got, err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if got, err := read(ctx, 7, 8); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("change 7 never comes, but the snapshot has %q, %v", got, err)
	}
}

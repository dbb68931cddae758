package cli_test

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Decoding an offset shows all the records that are aggregated at it.
func TestDecodeAggregatedRecord(t *testing.T) {
	t.Parallel()
	s := newServers(t)
	s.want(t, 0, nil, "platform", "update")
	cfg, err := platformfile.Load(s.file)
	if err != nil {
		t.Fatal(err)
	}
	producer, err := kafka.NewProducer(kafka.Config{Bootstrap: s.kafka})
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	var records []logrecord.Record
	var ids []string
	for range 3 {
		id := txn.NewID()
		ids = append(ids, id.String())
		value, err := proto.Marshal(&rkcyv1.Response{TxnId: id[:]})
		if err != nil {
			t.Fatal(err)
		}
		records = append(records, logrecord.Record{
			Topic: cfg.Names().ResponseTopic(), Key: id[:], Value: value, Aggregatable: len(ids) < 3,
		})
	}
	if _, err := producer.Deliver(t.Context(), logrecord.Aggregate(records)).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.want(t, 0, ids[:2], "log", "decode", "response", "0", "0")
	s.want(t, 0, ids[2:], "log", "decode", "response", "0", "1")
	s.want(t, 0, ids, "log", "decode", "response", "0", "0", "--count", "2")
}

package transactions

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func (w *sourcePlatform) require(err error) {
	w.T.Helper()
	if err != nil {
		w.T.Fatal(err)
	}
}

// owner returns a new client of the system that owns the source's topic.
func (w *sourcePlatform) owner(options ...kgo.Opt) *kgo.Client {
	w.T.Helper()
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(strings.Split(w.Kafka.Bootstrap, ",")...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	w.require(err)
	w.T.Cleanup(client.Close)
	return client
}

// payWith writes a record that pays c1.
func (w *sourcePlatform) payWith(client *kgo.Client, partition int32, gold int) {
	w.T.Helper()
	value := fmt.Appendf(nil, `{"id": "c1", "currency": {"gold": %d}}`, gold)
	w.require(client.ProduceSync(w.T.Context(), &kgo.Record{Topic: w.tp.Topic, Partition: partition, Value: value}).FirstErr())
}

// A source processes exactly the committed records of a topic whose owner uses transactions, adds a
// partition, and sends CloudEvents.
func TestSourceFollowsForeignTopic(t *testing.T) {
	t.Parallel()
	w := newSourcePlatform(t)
	owner := w.owner(kgo.TransactionalID(kafkatest.Name(t, "bank")), kgo.TransactionTimeout(5*time.Minute))
	transact := func(gold int, end kgo.TransactionEndTry) {
		t.Helper()
		w.require(owner.BeginTransaction())
		w.payWith(owner, 0, gold)
		w.require(owner.EndTransaction(t.Context(), end))
	}
	transact(1000, kgo.TryAbort)
	transact(1, kgo.TryCommit)
	transact(1000, kgo.TryAbort)
	w.reaches(w.tp, 6) // each transaction has a record and a marker
	w.WantGold(w.game, 101, 100)

	added := logrecord.TopicPartition{Topic: w.tp.Topic, Partition: 1}
	w.whilePaused(func() {
		w.deleteBefore(6) // no record is lost, so the source must not stall
		request := kmsg.NewPtrCreatePartitionsRequest()
		request.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: w.tp.Topic, Count: 2}}
		response, err := request.RequestWith(t.Context(), owner)
		w.require(err)
		w.require(kerr.ErrorForCode(response.Topics[0].ErrorCode))
		testkit.Until(w.T, "the metadata lists the new partition", func() bool {
			topics, err := w.admin.Topics(t.Context())
			return err == nil && topics[w.tp.Topic] == 2
		})
		w.payWith(w.owner(), added.Partition, 10)
	})
	w.reaches(added, 1)
	w.WantGold(w.game, 111, 100)

	// The second event fails, and must be unwrapped again when it is redriven.
	for _, request := range []string{payment, `{"id": "nobody"}`} {
		w.deliver(logrecord.Record{
			Topic: w.tp.Topic, Headers: []logrecord.Header{{Key: "content-type", Value: []byte("application/cloudevents+json")}},
			Value: fmt.Appendf(nil, `{"specversion": "1.0", "data_base64": %q}`, base64.StdEncoding.EncodeToString([]byte(request))),
		})
	}
	w.reaches(w.tp, 8)
	w.WantGold(w.game, 112, 100)
	_, err := w.operator.Redrive(t.Context(), &adminv1.RedriveRequest{All: true, Reason: "test"})
	w.require(err)
	w.reaches(logrecord.TopicPartition{Topic: w.Config.Names().SourceTopic()}, 1)
	list, err := w.operator.ListDeadLetters(t.Context(), &adminv1.ListDeadLettersRequest{})
	w.require(err)
	if len(list.GetDeadLetters()) == 0 {
		t.Error("there is no dead letter")
	}
	for _, letter := range list.GetDeadLetters() {
		if !strings.Contains(letter.GetReason(), `"nobody" does not exist`) {
			t.Errorf("got the dead letter %v, want one about the missing character", letter)
		}
	}

	w.require(w.admin.AlterTopics(t.Context(), map[string]map[string]string{w.tp.Topic: {"cleanup.policy": "compact"}}))
	testkit.Until(w.T, "the status warns about compaction", func() bool {
		s, err := w.operator.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
		return err == nil && strings.Contains(strings.Join(health.Texts(s.GetProblems()), "\n"), w.tp.Topic+" is compacted")
	})
}

// A source does not continue at its offset in a log that has other records before that offset.
func TestSourceStallsAtReplacedLog(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until a source reports a stall")
	}
	t.Parallel()
	w := newSourcePlatform(t)
	commit := func(at kafka.Position) {
		t.Helper()
		request, partition := kmsg.NewPtrOffsetCommitRequest(), kmsg.NewOffsetCommitRequestTopicPartition()
		partition.Offset, partition.Metadata = at.Offset, &at.Metadata
		request.Group, request.Topics = w.group, []kmsg.OffsetCommitRequestTopic{
			{Topic: w.tp.Topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{partition}},
		}
		response, err := request.RequestWith(t.Context(), w.owner(kgo.MaxVersions(kversion.V3_0_0()))) // later versions need topic ids
		w.require(err)
		w.require(kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode))
	}
	w.pay(2)
	w.reaches(w.tp, 2)
	old := w.position(w.tp)

	// Brokers delete the offsets of a deleted topic, but a running source can commit its offset again.
	var oldID, newID string
	w.whilePaused(func() {
		var err error
		oldID, err = w.admin.TopicID(t.Context(), w.tp.Topic)
		w.require(err)
		w.require(w.admin.DeleteTopics(t.Context(), []string{w.tp.Topic}))
		_, err = w.admin.EnsureTopics(t.Context(), []kafka.TopicSpec{{Name: w.tp.Topic, Partitions: 1, Replication: 1}})
		w.require(err)
		newID, err = w.admin.TopicID(t.Context(), w.tp.Topic)
		w.require(err)
		for range 3 {
			w.payWith(w.owner(), 0, 10)
		}
		commit(old)
	})
	testkit.Until(w.T, "the status reports the new topic", func() bool { return w.reports("was deleted and recreated") })

	// With the new id, the position looks as it would after the brokers had lost the first two records.
	w.whilePaused(func() {
		commit(kafka.Position{Offset: old.Offset, Metadata: strings.Replace(old.Metadata, oldID, newID, 1)})
	})
	testkit.Until(w.T, "the status reports the truncation", func() bool { return w.reports("truncated and rewritten") })
	w.WantGold(w.game, 102, 100)

	w.whilePaused(func() { kafkatest.ResetOffset(t, w.Kafka, w.group, w.tp, 0) })
	w.reaches(w.tp, 3)
	w.WantGold(w.game, 132, 100)
}

// A source that begins at the end of its topic processes the records of a transaction that is still open.
func TestSourceBeginsInsideTransaction(t *testing.T) {
	t.Parallel()
	var owner *kgo.Client
	w := newFilledSourcePlatform(t, func(w *sourcePlatform) {
		owner = w.owner(kgo.TransactionalID(kafkatest.Name(t, "bank")), kgo.TransactionTimeout(5*time.Minute))
		w.require(owner.BeginTransaction())
		w.payWith(owner, 0, 1)
	})
	w.payWith(owner, 0, 10)
	w.require(owner.EndTransaction(t.Context(), kgo.TryCommit))
	w.reaches(w.tp, 3)
	w.WantGold(w.game, 111, 100)
}

// A source neither unpacks a foreign record that looks like an aggregated one, nor skips a batch that it cannot decode.
func TestSourceStallsAtUndecodableBatch(t *testing.T) {
	if testing.Short() {
		t.Skip("waits until a source reports a stall")
	}
	t.Parallel()
	w := newSourcePlatform(t)
	owner := w.owner()
	w.whilePaused(func() {
		// One inner record, whose value is a payment.
		inner := protowire.AppendString(protowire.AppendTag(nil, 2, protowire.BytesType), payment)
		aggregate := protowire.AppendBytes(protowire.AppendTag(nil, 15, protowire.BytesType), inner)
		lookalike := logrecord.Record{Key: []byte("\x00pack"), Value: aggregate}
		if got := lookalike.SplitTo(nil); len(got) != 1 || string(got[0].Value) != payment {
			t.Fatalf("the record does not look like an aggregated one: %v", got)
		}
		w.require(owner.ProduceSync(t.Context(), &kgo.Record{Topic: w.tp.Topic, Key: lookalike.Key, Value: lookalike.Value}).FirstErr())
		w.payWith(owner, 0, 10)

		const gzip, lengthEnd, checksumEnd = 1, 12, 21
		batch := kmsg.RecordBatch{
			PartitionLeaderEpoch: -1, Magic: 2, Attributes: gzip, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
			NumRecords: 1, Records: []byte("not gzip"),
		}
		batch.MaxTimestamp = time.Now().UnixMilli() // otherwise the batch expires at once
		raw := batch.AppendTo(nil)
		binary.BigEndian.PutUint32(raw[lengthEnd-4:], uint32(len(raw)-lengthEnd))
		binary.BigEndian.PutUint32(raw[checksumEnd-4:], crc32.Checksum(raw[checksumEnd:], crc32.MakeTable(crc32.Castagnoli)))
		request := kmsg.NewPtrProduceRequest()
		request.Topics = []kmsg.ProduceRequestTopic{{Topic: w.tp.Topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: raw}}}}
		old, written := w.owner(kgo.MaxVersions(kversion.V3_0_0())), false // later versions need topic ids
		metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), old)
		w.require(err)
		for _, broker := range metadata.Brokers { // only the leader accepts the batch
			response, err := request.RequestWith(t.Context(), old.Broker(int(broker.NodeID)))
			w.require(err)
			written = written || response.Topics[0].Partitions[0].ErrorCode == 0
		}
		if !written {
			if os.Getenv(kafkatest.EnvKafka) == "" {
				t.Fatal("no broker has accepted the damaged batch")
			}
			t.Skip("these brokers validate the contents of a batch")
		}
		w.payWith(owner, 0, 100)
	})
	testkit.Until(w.T, "the status reports the batch", func() bool {
		return w.reports("source wages[0]: ") && w.reports("undecodable_batch")
	})
	w.reaches(w.tp, 2)
	w.WantGold(w.game, 110, 100)

	w.whilePaused(func() { kafkatest.ResetOffset(t, w.Kafka, w.group, w.tp, 3) })
	w.reaches(w.tp, 4)
	w.WantGold(w.game, 210, 100)
	testkit.Until(w.T, "the stall has ended", func() bool { return !w.reports("undecodable_batch") })
}

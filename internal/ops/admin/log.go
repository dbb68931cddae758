package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// pollInterval is the polling interval for conditions that cannot be detected by following the log.
const pollInterval = 50 * time.Millisecond

// platformLog gives a single request access to the topics that contain records about transactions.
type platformLog struct {
	cfg    *Config
	topics *kafkalog.Log
	reader logreader.Reader
	// maxWait, unless it is 0, limits each wait for a transaction's response. It never interrupts a read of the
	// state topics, whose duration depends on their size.
	maxWait time.Duration
}

// openLog returns a platformLog. The caller must close it.
func (c *Config) openLog() (*platformLog, error) {
	topics, err := kafkalog.Open(kafkalog.Config{Kafka: c.Log, Router: c.Router, Primary: c.Primary})
	if err != nil {
		return nil, err
	}
	l := &platformLog{cfg: c, topics: topics, reader: logreader.Reader{Log: topics, HistoryOff: c.HistoryOff, Calls: c.Calls}}
	if c.History != nil {
		l.reader.History = c.History
	}
	return l, nil
}

func (l *platformLog) close() { l.topics.Close() }

// broadcast sends a record to every process partition, because the transaction could be in any of
// them.
func (l *platformLog) broadcast(ctx context.Context, id txn.ID, r *rkcyv1.ProcessRecord) error {
	value, err := proto.Marshal(r)
	if err != nil {
		return fmt.Errorf("transaction %s: %w", id, err)
	}
	producer, err := kafka.NewProducer(l.cfg.Log)
	if err != nil {
		return err
	}
	defer producer.Close()
	for _, tp := range l.topics.Layout().Partitions(logreader.KindProcess) {
		if err := producer.Send(ctx, tp.Topic, tp.Partition, id[:], value); err != nil {
			return err
		}
	}
	return nil
}

// broadcastCancel makes all partitions reject a transaction that was submitted at or before the
// given time. The cancellation expires only after the transaction's deadline, when the partitions
// would reject the transaction anyway.
func (l *platformLog) broadcastCancel(ctx context.Context, id txn.ID, submitted time.Time) error {
	cancel := &rkcyv1.Cancel{TxnId: id[:], ExpiresMs: quantity.CeilUnixMs(submitted.Add(txn.MaxTimeout + logreader.ClockSkew))}
	return l.broadcast(ctx, id, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{Cancel: cancel}})
}

// catchUpTimeout bounds the wait in awaitProcessed.
const catchUpTimeout = 30 * time.Second

// awaitProcessed waits until the processors have committed the offset of a probe in each process partition. The state,
// storage and response topics then show the effects of everything that the partitions had received, by any route.
func (l *platformLog) awaitProcessed(ctx context.Context, tps []logrecord.TopicPartition) error {
	if err := kafkalog.Probe(ctx, l.cfg.Log, tps); err != nil {
		return err
	}
	left, err := l.topics.End(ctx, tps)
	if err != nil {
		return err
	}
	timeout := time.After(catchUpTimeout)
	for {
		committed, err := l.topics.Admin().GroupOffsets(ctx, l.cfg.Router.Names().ProcessGroup(), tps)
		if err != nil {
			return kafka.Unavailable(err)
		}
		maps.DeleteFunc(left, func(tp logrecord.TopicPartition, end int64) bool { return max(committed[tp], 0) >= end })
		if len(left) == 0 {
			return nil
		}
		select {
		case <-time.After(2 * pollInterval):
		case <-ctx.Done():
			return kafka.Unavailable(ctx.Err())
		case <-timeout:
			tp := tps[slices.IndexFunc(tps, func(tp logrecord.TopicPartition) bool { return left[tp] > 0 })]
			return txn.Errorf(errcode.FailedPrecondition, "%s[%d] has not processed its backlog within %v, "+
				"and the transaction may be in it; fix the problems that %s shows first",
				tp.Topic, tp.Partition, catchUpTimeout, l.cfg.command("status"))
		}
	}
}

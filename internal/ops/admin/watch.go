package admin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logreader"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// errEnough stops a read early, once enough records have been found.
var errEnough = errors.New("enough records have been read")

// topicAPI reads and follows the records of the platform's topics.
type topicAPI struct {
	*Config
	catalog catalog
	audit   *AuditLog
}

// ReadRecords implements adminv1.PlatformServiceServer.
func (s *topicAPI) ReadRecords(ctx context.Context, in *adminv1.ReadRecordsRequest) (*adminv1.ReadRecordsResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	topic, err := s.catalog.topic(in.GetTopic())
	if err != nil {
		return nil, err
	}
	tp := logrecord.TopicPartition{Topic: topic, Partition: in.GetPartition()}
	low, end, err := s.bounds(ctx, tp)
	if err != nil {
		return nil, err
	}
	if in.GetOffset() < low || in.GetOffset() >= end {
		return nil, txn.Errorf(errcode.NotFound, "no record at offset %d: %s[%d] has offsets %d to %d",
			in.GetOffset(), tp.Topic, tp.Partition, low, end-1)
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	out := &adminv1.ReadRecordsResponse{}
	decoder, left, next := NewDecoder(s.Types), max(in.GetCount(), 1), int64(-1)
	_, err = reader.ReadUntil(ctx, tp, in.GetOffset(), end, func(r logrecord.Record) error {
		if next < 0 && r.Offset != in.GetOffset() && left == 1 {
			next = r.Offset
			return errEnough
		}
		next = r.Offset
		out.Records = append(out.Records, decoder.Decode(r).WatchedRecord)
		if r.Next() == r.Offset {
			return nil // more records share this offset
		}
		left--
		if left == 0 {
			return errEnough
		}
		return nil
	})
	switch {
	case err != nil && !errors.Is(err, errEnough):
		return nil, kafkalog.Unavailable(err)
	case len(out.GetRecords()) == 0 && next >= 0:
		return nil, txn.Errorf(errcode.NotFound, "no record at offset %d; the next record is at offset %d", in.GetOffset(), next)
	case len(out.GetRecords()) == 0:
		return nil, txn.Errorf(errcode.NotFound, "no record at or after offset %d", in.GetOffset())
	}
	return out, nil
}

// bounds returns the low and high watermarks of a partition.
func (c *Config) bounds(ctx context.Context, tp logrecord.TopicPartition) (low, end int64, err error) {
	admin, err := kafka.NewAdmin(c.Log)
	if err != nil {
		return 0, 0, err
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return 0, 0, kafkalog.Unavailable(err)
	}
	switch n, exists := topics[tp.Topic]; {
	case !exists:
		return 0, 0, txn.Errorf(errcode.NotFound, "topic %s does not exist", tp.Topic)
	case n > 0 && int(tp.Partition) >= n:
		return 0, 0, txn.Errorf(errcode.NotFound, "topic %s has only partitions 0 to %d", tp.Topic, n-1)
	}
	lows, err := admin.LowWatermarks(ctx, []logrecord.TopicPartition{tp})
	if err != nil {
		return 0, 0, kafkalog.Unavailable(err)
	}
	ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{tp})
	if err != nil {
		return 0, 0, kafkalog.Unavailable(err)
	}
	return lows[tp], ends[tp], nil
}

// maxTrackedTransactions limits the number of transactions that a recordFilter remembers.
const maxTrackedTransactions = 10_000

// recordFilter selects the records that match a request, and all later records of the same
// transactions.
type recordFilter struct {
	filter       *adminv1.WatchRecordsRequest
	transactions map[string]bool
	order        []string
}

func (f *recordFilter) wants(e *Record) bool {
	if f.filter.GetTxnId() != "" {
		return e.GetTxnId() == f.filter.GetTxnId()
	}
	concern, key := f.filter.GetConcern(), f.filter.GetKey()
	own := e.Touches(concern, key)
	if key == "" {
		own = concern == "" || e.GetConcern() == concern ||
			slices.ContainsFunc(e.instances, func(i instance) bool { return i.concern == concern })
	}
	if own && e.GetTxnId() != "" && !f.transactions[e.GetTxnId()] {
		if len(f.order) == maxTrackedTransactions {
			delete(f.transactions, f.order[0])
			f.order = f.order[1:]
		}
		f.transactions[e.GetTxnId()] = true
		f.order = append(f.order, e.GetTxnId())
	}
	return own || f.transactions[e.GetTxnId()] && e.GetTxnId() != ""
}

// WatchRecords implements adminv1.PlatformServiceServer. It sends the response header as soon as
// the watch is guaranteed to see all later records. Records are in order within each partition, and
// roughly in time order overall. If the request sets the once option, they are sorted by time. When
// a new version is published, the watch continues with that version's topics.
func (s *topicAPI) WatchRecords(in *adminv1.WatchRecordsRequest, out grpc.ServerStreamingServer[adminv1.WatchedRecord]) error {
	if err := firstError(Check(in), s.catalog.checkConcern(in.GetConcern())); err != nil {
		return err
	}
	log, err := kafkalog.Open(kafkalog.Config{Kafka: s.Log, Router: s.Router, Batch: true})
	if err != nil {
		return err
	}
	defer log.Close()
	ctx := out.Context()
	var existing map[string]int
	if readsHistory := in.GetSinceMs() > 0 || in.GetTxnId() != ""; readsHistory && len(log.Layout().Retired) > 0 {
		if existing, err = log.Topics(ctx); err != nil {
			return err
		}
	}
	start, err := watchRange(ctx, log, s.catalog.watched(in, existing), in)
	if err != nil {
		return err
	}
	decoder, selected := NewDecoder(s.Types), recordFilter{filter: in, transactions: map[string]bool{}}
	decode := decoder.Brief
	if in.GetDetails() {
		decode = decoder.Decode
	}
	next := maps.Clone(start.From)
	var once order.Once
	send, flush := out.Send, func() error { return nil }
	if in.GetOnce() {
		send, flush = inOrder(out.Send)
	}
	take := func(batch []logrecord.Record) error {
		byTime(batch)
		for _, r := range batch {
			next[logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}] = r.Next()
			if _, _, _, kind, _, _ := topology.ParseTopic(r.Topic); kind != topology.KindState && !once.Take(&r) {
				continue
			}
			if e := decode(r); selected.wants(e) && (in.GetBookkeeping() || !e.isBookkeeping()) {
				if err := send(e.WatchedRecord); err != nil {
					return err
				}
			}
		}
		return nil
	}
	_ = out.SendHeader(metadata.MD{})
	if in.GetOnce() {
		if err := log.Read(ctx, start.From, start.Until, take); err != nil {
			return err
		}
		return flush()
	}
	for {
		layout := log.Layout()
		if err := switchPartitions(ctx, log, s.catalog.watched(in, nil), next, take); err != nil {
			return err
		}
		if err := log.Follow(ctx, layout, maps.Clone(next), take); err != nil || ctx.Err() != nil {
			return err
		}
	}
}

// maxSortedBytes limits the size of the records that are buffered for sorting.
const maxSortedBytes = 32 << 20

// inOrder returns a function that buffers records, and one that sends the buffer in time order. A
// full buffer is flushed automatically.
func inOrder(send func(*adminv1.WatchedRecord) error) (add func(*adminv1.WatchedRecord) error, flush func() error) {
	var list []*adminv1.WatchedRecord
	size := 0
	flush = func() error {
		slices.SortStableFunc(list, func(a, b *adminv1.WatchedRecord) int { return cmp.Compare(a.GetTimeMs(), b.GetTimeMs()) })
		for _, r := range list {
			if err := send(r); err != nil {
				return err
			}
		}
		list, size = nil, 0
		return nil
	}
	return func(r *adminv1.WatchedRecord) error {
		list = append(list, r)
		size += proto.Size(r)
		if size < maxSortedBytes {
			return nil
		}
		return flush()
	}, flush
}

// watchRange returns the range of existing records that a watch sends before it waits for new ones.
func watchRange(
	ctx context.Context, log logreader.Log, tps []logrecord.TopicPartition, in *adminv1.WatchRecordsRequest,
) (logreader.Range, error) {
	reader := logreader.Reader{Log: log}
	if in.GetSinceMs() > 0 {
		return reader.Since(ctx, tps, time.UnixMilli(in.GetSinceMs()))
	}
	if id, err := txn.ParseID(in.GetTxnId()); err == nil {
		return reader.Since(ctx, tps, id.Time().Add(-logreader.ClockSkew))
	}
	all, err := reader.Since(ctx, tps, time.Time{})
	return logreader.Range{From: all.Until, Until: all.Until}, err
}

// switchPartitions updates the map of next offsets to cover exactly the partitions in tps. Before
// it removes a partition, it reads that partition's remaining records. New partitions are read from
// the beginning.
func switchPartitions(
	ctx context.Context, log logreader.Log, tps []logrecord.TopicPartition, next logreader.Offsets, take func([]logrecord.Record) error,
) error {
	retired := maps.Clone(next)
	for _, tp := range tps {
		delete(retired, tp)
		if _, known := next[tp]; !known {
			next[tp] = kafka.OffsetBeginning
		}
	}
	if len(retired) == 0 {
		return nil
	}
	until, err := log.End(ctx, slices.Collect(maps.Keys(retired)))
	if err == nil {
		err = log.Read(ctx, retired, until, take)
	}
	for tp := range until {
		delete(next, tp)
	}
	return err
}

// byTime sorts records by time, but keeps the order within each partition even if timestamps
// decrease.
func byTime(batch []logrecord.Record) {
	latest := map[logrecord.TopicPartition]time.Time{}
	times := make(map[int]time.Time, len(batch))
	order := make([]int, len(batch))
	for i, r := range batch {
		tp := logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		t := r.Time
		if latest[tp].After(t) {
			t = latest[tp]
		}
		latest[tp], times[i], order[i] = t, t, i
	}
	slices.SortStableFunc(order, func(a, b int) int { return times[a].Compare(times[b]) })
	sorted := make([]logrecord.Record, len(batch))
	for i, at := range order {
		sorted[i] = batch[at]
	}
	copy(batch, sorted)
}

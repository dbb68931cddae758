package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// topicAPI follows the records of the platform's topics.
type topicAPI struct {
	*Config
	catalog catalog
	audit   *AuditLog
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
	// The other records of a transaction, such as its response, do not name the instance, so remember its ID.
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
	// Old records may be in the topics of a retired generation, unless maintenance has deleted those.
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
			// A state record has the version of its batch in place of a sequence number, so it may share that with others.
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
		// Follow returns once this layout is outdated. Take it before the partitions, or a version in between would be missed.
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
	if id, err := txn.ParseID(in.GetTxnId()); err == nil { // an ID has the time of its submission, by the clock of an edge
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

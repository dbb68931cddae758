package admin

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// changeFeed reads the committed changes of individual instances from the storage topics.
type changeFeed struct {
	cfg     *Config
	catalog catalog
}

// recentOffsets limits how far back changeFeed.recent searches, in offsets from the end of each
// storage partition.
const recentOffsets = 50_000

// changesPerOffset converts Config.MaxFeed into a limit on changes. Under heavy load, an offset holds hundreds.
const changesPerOffset = 32

// recent returns a feed that searches only the recent part of each partition.
func (f changeFeed) recent() changeFeed {
	cfg := *f.cfg
	cfg.MaxFeed = min(cmp.Or(cfg.MaxFeed, recentOffsets), recentOffsets)
	return changeFeed{&cfg, f.catalog}
}

// feedPartition is the storage partition that contains an instance's changes in one generation of its
// Concern. A generation is a set of the Concern's topics; repartitioning creates a new generation and
// retires the previous one.
type feedPartition struct {
	generation uint32
	at         logrecord.TopicPartition
	// low and end are the low and high watermarks.
	low, end int64
}

// partitions returns the storage partitions of an instance, oldest generation first. complete is
// false if the oldest partition has lost records to retention, or a retired topic was deleted.
func (f changeFeed) partitions(ctx context.Context, concern, key string) (list []feedPartition, complete bool, err error) {
	c, err := f.catalog.concern(concern)
	if err != nil {
		return nil, false, err
	}
	names := f.cfg.Router.Names()
	of := func(generation uint32, partitions int32) feedPartition {
		return feedPartition{
			generation: generation, at: logrecord.TopicPartition{
				Topic:     names.Of(concern, topology.KindStorage, generation),
				Partition: topology.PartitionerOf(c).Partition(key, partitions),
			},
		}
	}
	admin, err := kafka.NewAdmin(f.cfg.Log)
	if err != nil {
		return nil, false, err
	}
	defer admin.Close()
	complete = true
	if len(c.GetRetired()) > 0 {
		topics, err := admin.Topics(ctx)
		if err != nil {
			return nil, false, kafka.Unavailable(err)
		}
		for _, r := range c.GetRetired() {
			if p := of(r.GetGeneration(), r.GetPartitions()); topics[p.at.Topic] > 0 {
				list = append(list, p)
			} else {
				complete = false
			}
		}
		slices.SortFunc(list, func(a, b feedPartition) int { return int(a.generation) - int(b.generation) })
	}
	list = append(list, of(c.GetGeneration(), c.GetPartitions()))
	tps := make([]logrecord.TopicPartition, len(list))
	for n, p := range list {
		tps[n] = p.at
	}
	lows, err := admin.LowWatermarks(ctx, tps)
	if err != nil {
		return nil, false, kafka.Unavailable(err)
	}
	ends, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return nil, false, kafka.Unavailable(err)
	}
	for n := range list {
		list[n].low, list[n].end = lows[tps[n]], ends[tps[n]]
	}
	return list, complete && list[0].low == 0, nil
}

// start returns the offset at which to start reading p, given a requested offset or kafka.OffsetBeginning.
// For kafka.OffsetBeginning, it limits the range according to Config.MaxFeed, and the second result
// is false if that leaves out any records. The limit does not apply to an explicit offset, because skipping
// changes that are not yet in the database would make an outdated row look like the committed state.
func (f changeFeed) start(ctx context.Context, reader *kafka.Reader, p feedPartition, from int64) (begin int64, whole bool, err error) {
	begin = max(from, p.low)
	if f.cfg.MaxFeed == 0 || from != kafka.OffsetBeginning {
		return begin, true, nil
	}
	sequenceAt := func(offset int64) (n uint64, err error) {
		_, err = reader.ReadUntil(ctx, p.at, offset, offset+1, func(r logrecord.Record) error {
			n = r.Sequence
			return nil
		})
		return n, err
	}
	// An offset holds any number of changes, but the difference of two sequence numbers counts them. Halve the range until
	// that count is within the limit, or until the range is too short to exceed it.
	least, limit := max(begin, p.end-f.cfg.MaxFeed), f.cfg.MaxFeed*changesPerOffset
	for ; (p.end-least)*logrecord.MaxAggregateRecords > limit; least = (least + p.end + 1) / 2 {
		first, firstErr := sequenceAt(least)
		last, lastErr := sequenceAt(p.end - 1)
		if err := cmp.Or(firstErr, lastErr); err != nil {
			return 0, false, kafka.Unavailable(err)
		}
		if last <= first+uint64(limit) {
			break
		}
	}
	return least, least == begin, nil
}

// readChanges calls visit for each change of an instance in the offset range [begin, end).
func readChanges(
	ctx context.Context, reader *kafka.Reader, tp logrecord.TopicPartition, key string, begin, end int64,
	visit func(logrecord.Record, *rkcyv1.Change),
) error {
	_, err := reader.ReadUntil(ctx, tp, begin, end, func(r logrecord.Record) error {
		change := &rkcyv1.Change{}
		if string(r.Key) == key && proto.Unmarshal(r.Value, change) == nil { // skip malformed changes, which the storage workers report
			visit(r, change)
		}
		return nil
	})
	if err != nil {
		return kafka.Unavailable(err)
	}
	return nil
}

// latestChange is the newest change of an instance in the change feed.
type latestChange struct {
	partition int32
	// offset is the offset of the change, or -1 if no change of the instance was found.
	offset int64
	txnID  string
	// instance is the state after the change, or nil if the change is a deletion.
	instance *rkcyv1.Instance
}

// lastChange returns an instance's newest change at or after the given offset. If that offset is
// kafka.OffsetBeginning, it also searches retired generations. It searches backward from the end,
// so it finds recent changes quickly.
func (f changeFeed) lastChange(ctx context.Context, concern, key string, from int64) (*latestChange, error) {
	places, _, err := f.partitions(ctx, concern, key)
	if err != nil {
		return nil, err
	}
	reader, err := kafka.NewReader(f.cfg.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	var newest order.Newest
	out := &latestChange{partition: places[len(places)-1].at.Partition, offset: -1}
	for _, p := range slices.Backward(places) {
		begin, whole, err := f.start(ctx, reader, p, from)
		if err != nil {
			return nil, err
		}
		for end, back := p.end, int64(100); out.offset < 0 && end > begin; back *= 10 {
			least := max(begin, end-back)
			err := readChanges(ctx, reader, p.at, key, least, end, func(r logrecord.Record, c *rkcyv1.Change) {
				if !newest.Take(&r) { // after a takeover, old changes appear again behind newer ones
					return
				}
				out.offset, out.txnID, out.instance = r.Offset, idText(c.GetTxnId()), c.GetAfter()
				if c.GetAfter().GetVersion() == 0 {
					out.instance = nil
				}
			})
			if err != nil {
				return nil, err
			}
			end = least
		}
		// Search an older generation only if this one was searched completely. Otherwise the unsearched
		// part could contain a later change of the instance.
		if out.offset >= 0 || from != kafka.OffsetBeginning || !whole || p.low > 0 {
			break
		}
	}
	return out, nil
}

// appliedOffset returns the offset up to which the primary target has applied the key's storage
// partition, or kafka.OffsetBeginning if that is unknown. It fails if the target lacks changes that only a retired topic has.
func (f changeFeed) appliedOffset(ctx context.Context, concern, key string) (int64, error) {
	c, err := f.catalog.concern(concern)
	if err != nil {
		return 0, err
	}
	at := slices.IndexFunc(f.cfg.Databases, func(d Database) bool { return d.Primary })
	if at < 0 {
		return kafka.OffsetBeginning, nil
	}
	admin, err := kafka.NewAdmin(f.cfg.Log)
	if err != nil {
		return 0, err
	}
	defer admin.Close()
	names := f.cfg.Router.Names()
	tp := logrecord.TopicPartition{
		Topic:     names.StorageTopic(concern),
		Partition: f.cfg.Router.Partitioner(concern).Partition(key, f.cfg.Router.Partitions(concern)),
	}
	positions, err := admin.GroupPositions(ctx, names.TargetGroup(f.cfg.Databases[at].Target), []logrecord.TopicPartition{tp})
	if err != nil {
		return 0, kafka.Unavailable(err)
	}
	if !positions[tp].IsGenuine() { // an offset that a tool has set says nothing about the database
		return kafka.OffsetBeginning, nil
	}
	if positions[tp].CutNumber() < topology.BaseCut(c) {
		return 0, txn.Errorf(errcode.Unavailable,
			"the primary database has not caught up with the last repartitioning of %s; try again once its storage worker has", concern)
	}
	return positions[tp].Offset, nil
}

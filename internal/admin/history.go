package admin

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/order"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// change is one change of an instance.
type change struct {
	*adminv1.InstanceChange
	// value is the instance as it was then, nil if it was deleted; number that of the record.
	value  any
	number uint64
}

// InstanceHistory implements adminv1.PlatformServiceServer. It has the changes of all
// generations of the Concern whose topics are there.
func (s *Service) InstanceHistory(ctx context.Context, in *adminv1.InstanceHistoryRequest) (*adminv1.InstanceHistoryResponse, error) {
	if err := s.checkInstance(in.GetConcern(), in.GetKey()); err != nil {
		return nil, err
	}
	_, most, err := pageBounds(in.GetPageSize(), in.GetPageToken())
	if err != nil {
		return nil, err
	}
	places, complete, err := s.places(ctx, in.GetConcern(), in.GetKey())
	if err != nil {
		return nil, err
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	out := &adminv1.InstanceHistoryResponse{Incomplete: !complete}
	var all []change
	for _, p := range places {
		begin, whole := s.part(p, kafka.OffsetBeginning)
		out.Incomplete = out.GetIncomplete() || !whole
		err = feed(ctx, reader, p.at, in.GetKey(), begin, p.end, func(r record.Record, m *rkcyv1.Change) {
			c := change{InstanceChange: &adminv1.InstanceChange{
				Generation: p.generation, Offset: r.Offset, TimeMs: ms(r.Time), TxnId: idText(m.GetTxnId()), Version: m.GetAfter().GetVersion(), Deleted: m.GetAfter().GetVersion() == 0,
			}, number: r.Sequence}
			n := len(all)
			for n > 0 && all[n-1].after(c) {
				n-- // it comes late, or again
			}
			if n > 0 && all[n-1].again(c) {
				return
			}
			if !c.GetDeleted() {
				c.value = s.Types.Value(in.GetConcern(), m.GetAfter())
			}
			if all = slices.Insert(all, n, c); len(all) > most+2 { // a next page, and what its last one differs from
				all = slices.Clone(all[1:])
			}
		})
		if err != nil {
			return nil, err
		}
	}
	changes := make([]*adminv1.InstanceChange, len(all))
	for n, c := range all {
		c.Instance = Tree(c.value)
		if n > 0 && all[n-1].value != nil {
			c.Changes = []string{"deleted"}
			if !c.GetDeleted() {
				c.Changes = Changes(all[n-1].value, c.value)
			}
		}
		changes[len(all)-1-n] = c.InstanceChange
	}
	out.Changes, out.NextPageToken, err = page(changes, in.GetPageSize(), in.GetPageToken())
	return out, err
}

// after reports whether another change came before this one, though its record did not.
func (c change) after(other change) bool {
	return other.number != 0 && c.GetGeneration() == other.GetGeneration() && c.number > other.number
}

// again reports whether another change is this one. Its record can come twice, and a new
// generation begins with it if the primary target did not have it yet.
func (c change) again(other change) bool {
	if c.number != 0 && c.GetGeneration() == other.GetGeneration() {
		return c.number == other.number
	}
	return c.GetGeneration() != other.GetGeneration() && c.GetTxnId() == other.GetTxnId() && c.GetVersion() == other.GetVersion()
}

// place is where the changes of an instance are, in one generation of its Concern.
type place struct {
	generation uint32
	at         record.TopicPartition
	// low is the first offset that is there, and end the high watermark.
	low, end int64
}

// places returns where the changes of an instance are, the present generation
// last. complete is false if records of the feed were deleted, or the topic of a former
// generation.
func (s *Service) places(ctx context.Context, concern, key string) (list []place, complete bool, err error) {
	c, err := s.concern(concern)
	if err != nil {
		return nil, false, err
	}
	names := s.Router.Names()
	of := func(generation uint32, partitions int32) place {
		return place{generation: generation, at: record.TopicPartition{Topic: names.Of(concern, topology.KindStorage, generation), Partition: record.PartitionFor([]byte(key), partitions)}}
	}
	admin, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return nil, false, err
	}
	defer admin.Close()
	complete = true
	if len(c.GetRetired()) > 0 {
		topics, err := admin.Topics(ctx)
		if err != nil {
			return nil, false, unavailable(err)
		}
		for _, r := range c.GetRetired() {
			if p := of(r.GetGeneration(), r.GetPartitions()); topics[p.at.Topic] > 0 {
				list = append(list, p)
			} else {
				complete = false
			}
		}
		slices.SortFunc(list, func(a, b place) int { return int(a.generation) - int(b.generation) })
	}
	list = append(list, of(c.GetGeneration(), c.GetPartitions()))
	tps := make([]record.TopicPartition, len(list))
	for n, p := range list {
		tps[n] = p.at
	}
	lows, err := admin.LowWatermarks(ctx, tps)
	if err != nil {
		return nil, false, unavailable(err)
	}
	ends, err := admin.EndOffsets(ctx, tps)
	if err != nil {
		return nil, false, unavailable(err)
	}
	for n := range list {
		list[n].low, list[n].end = lows[tps[n]], ends[tps[n]]
	}
	return list, complete && list[0].low == 0, nil
}

// part returns where to read a place from an offset on, kafka.OffsetBeginning for all that
// there is. whole is false if MaxFeed does not reach as far back: what a database
// lacks is read in any case, or an old row would pass for the committed state.
func (s *Service) part(p place, from int64) (begin int64, whole bool) {
	begin = max(from, p.low)
	if least := p.end - s.MaxFeed; s.MaxFeed > 0 && from == kafka.OffsetBeginning && least > begin {
		return least, false
	}
	return begin, true
}

// feed reads a part of a partition of the change feed, and gives visit the changes of an
// instance.
func feed(ctx context.Context, reader *kafka.Reader, tp record.TopicPartition, key string, begin, end int64, visit func(record.Record, *rkcyv1.Change)) error {
	_, err := reader.ReadUntil(ctx, tp, begin, end, func(r record.Record) error {
		change := &rkcyv1.Change{}
		if string(r.Key) == key && proto.Unmarshal(r.Value, change) == nil { // else storage workers have the last word on it
			visit(r, change)
		}
		return nil
	})
	if err != nil {
		return unavailable(err)
	}
	return nil
}

// committed is what the change feed has of an instance.
type committed struct {
	partition int32
	// offset of the last change, -1 if the part of the feed that was read has none, and the
	// transaction that made it.
	offset int64
	txnID  string
	// instance as of that change; nil if it was deleted.
	instance *rkcyv1.Instance
}

// lastChange returns the last change of an instance that the change feed of its partition
// has from an offset on, kafka.OffsetBeginning for all that there is, former generations
// included. It looks from the end on, so what has changed lately is found soon.
func (s *Service) lastChange(ctx context.Context, concern, key string, from int64) (*committed, error) {
	places, _, err := s.places(ctx, concern, key)
	if err != nil {
		return nil, err
	}
	reader, err := kafka.NewReader(s.Log)
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	var newest order.Newest
	out := &committed{partition: places[len(places)-1].at.Partition, offset: -1}
	for _, p := range slices.Backward(places) {
		begin, _ := s.part(p, from)
		for end, back := p.end, int64(1000); out.offset < 0 && end > begin; back *= 10 {
			least := max(begin, end-back)
			err := feed(ctx, reader, p.at, key, least, end, func(r record.Record, c *rkcyv1.Change) {
				if !newest.Take(&r) {
					return
				}
				if out.offset, out.txnID, out.instance = r.Offset, idText(c.GetTxnId()), c.GetAfter(); c.GetAfter().GetVersion() == 0 {
					out.instance = nil
				}
			})
			if err != nil {
				return nil, err
			}
			end = least
		}
		if out.offset >= 0 || from != kafka.OffsetBeginning {
			break
		}
	}
	return out, nil
}

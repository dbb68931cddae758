package admin

import (
	"context"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// change is one change of an instance.
type change struct {
	*adminv1.InstanceChange
	// value is the instance after the change, or nil if the change is a deletion.
	value    any
	sequence uint64
}

// InstanceHistory implements adminv1.PlatformServiceServer. It includes retired generations of the
// Concern whose topics still exist.
func (s *instanceAPI) InstanceHistory(ctx context.Context, in *adminv1.InstanceHistoryRequest) (*adminv1.InstanceHistoryResponse, error) {
	if err := s.catalog.checkInstance(in.GetConcern(), in.GetKey()); err != nil {
		return nil, err
	}
	_, limit, err := pageBounds(in.GetPageSize(), in.GetPageToken())
	if err != nil {
		return nil, err
	}
	places, complete, err := s.feed.partitions(ctx, in.GetConcern(), in.GetKey())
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
		begin, whole, err := s.feed.start(ctx, reader, p, kafka.OffsetBeginning)
		if err != nil {
			return nil, err
		}
		out.Incomplete = out.GetIncomplete() || !whole
		err = readChanges(ctx, reader, p.at, in.GetKey(), begin, p.end, func(r logrecord.Record, m *rkcyv1.Change) {
			c := change{InstanceChange: &adminv1.InstanceChange{
				Generation: p.generation, Offset: r.Offset, TimeMs: ms(r.Time), TxnId: idText(m.GetTxnId()),
				Version: m.GetAfter().GetVersion(), Deleted: m.GetAfter().GetVersion() == 0,
			}, sequence: r.Sequence}
			n := len(all)
			for n > 0 && all[n-1].after(c) {
				n-- // the record is late or a duplicate
			}
			if n > 0 && all[n-1].duplicates(c) {
				return
			}
			if !c.GetDeleted() {
				c.value = s.Types.For(ctx).Value(in.GetConcern(), m.GetAfter())
			}
			// Keep two extra changes: one to detect a next page, and one to diff against.
			if all = slices.Insert(all, n, c); len(all) > limit+2 {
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
				c.Changes, c.ChangedMasks = diffTrees(all[n-1].value, c.value, describeChange)
			}
		}
		changes[len(all)-1-n] = c.InstanceChange
	}
	out.Changes, out.NextPageToken, err = page(changes, in.GetPageSize(), in.GetPageToken())
	return out, err
}

// after reports whether c has a higher sequence number than other in the same generation.
func (c change) after(other change) bool {
	return other.sequence != 0 && c.GetGeneration() == other.GetGeneration() && c.sequence > other.sequence
}

// duplicates reports whether c and other are the same change. A record may be written twice, and a
// new generation starts with the changes that the primary target had not applied yet.
func (c change) duplicates(other change) bool {
	if c.sequence != 0 && c.GetGeneration() == other.GetGeneration() {
		return c.sequence == other.sequence
	}
	return c.GetGeneration() != other.GetGeneration() && c.GetTxnId() == other.GetTxnId() && c.GetVersion() == other.GetVersion()
}

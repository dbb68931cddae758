package repartition

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// resumedWait is how long it is waited for processors to work again.
const resumedWait = 30 * time.Second

// resumed waits until processors work on every partition again. To own one is not
// enough: they restore it first. So each gets a record, and its position has to move.
func (r *Change) resumed(ctx context.Context, done *Result) error {
	if !r.watched {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, resumedWait)
	defer cancel()
	left := r.working(done.Version.GetConfig())
	if _, err := r.probe(ctx, left); err != nil && ctx.Err() == nil {
		r.progress(fmt.Sprintf("when processors work again shows only where there is something to do: %v", err))
	}
	var failure error
	for len(left) > 0 && ctx.Err() == nil {
		at, err := r.admin.GroupOffsets(ctx, r.now.ProcessGroup(), left)
		if err == nil {
			left = slices.DeleteFunc(left, func(tp record.TopicPartition) bool { return at[tp] > r.offsets[tp] })
		}
		if ctx.Err() == nil {
			failure = err
		}
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Millisecond):
		}
	}
	done.Pause = time.Since(r.began)
	switch {
	case len(left) == 0:
	case failure != nil:
		r.progress(fmt.Sprintf("whether processors work again could not be seen: %v", failure))
	default:
		r.progress(fmt.Sprintf("no processor works on %s[%d] and %d others yet", left[0].Topic, left[0].Partition, len(left)-1))
	}
	return nil
}

// working returns the partitions that processors are to work on: those that nobody has
// paused.
func (r *Change) working(p *rkcyv1.PlatformConfig) []record.TopicPartition {
	var out []record.TopicPartition
	for _, c := range p.GetConcerns() {
		for i := range c.GetPartitions() {
			if r.state.Paused(c.GetName(), i) == nil {
				out = append(out, record.TopicPartition{Topic: r.now.ProcessTopic(c.GetName()), Partition: i})
			}
		}
	}
	return out
}

// probe sends each partition something that has no effect: the cancel of a transaction
// that there is not, too old to be kept. It returns the offsets.
func (r *Change) probe(ctx context.Context, partitions []record.TopicPartition) (map[record.TopicPartition]int64, error) {
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{Cancel: &rkcyv1.Cancel{TxnId: make([]byte, 16), ExpiresMs: 1}}})
	if err != nil {
		return nil, err
	}
	records := make([]record.Record, len(partitions))
	for i, tp := range partitions {
		records[i] = record.Record{Topic: tp.Topic, Partition: tp.Partition, Value: value}
	}
	return r.producer.Deliver(ctx, records).Wait(ctx)
}

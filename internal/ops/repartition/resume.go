package repartition

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// resumeTimeout limits the wait for processors to resume.
const resumeTimeout = 30 * time.Second

// awaitResume waits until processing has resumed on every partition, and sets done.Pause. A
// partition that has been assigned may still be restoring, so awaitResume appends a no-op record to
// each partition and waits for the group's offset to advance.
func (r *Change) awaitResume(ctx context.Context, done *Result) {
	if !r.hadProcessors {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, resumeTimeout)
	defer cancel()
	left := r.activePartitions(done.Version.GetConfig())
	if _, err := r.probe(ctx, left); err != nil && ctx.Err() == nil {
		r.progress(fmt.Sprintf("cannot probe the partitions, so idle ones will not be seen to resume: %v", err))
	}
	var failure error
	for len(left) > 0 && ctx.Err() == nil {
		at, err := r.admin.GroupOffsets(ctx, r.now.ProcessGroup(), left)
		if err == nil {
			left = slices.DeleteFunc(left, func(tp logrecord.TopicPartition) bool { return at[tp] > r.offsets[tp] })
		}
		if ctx.Err() == nil { // the end of the wait says nothing about the brokers
			failure = err
		}
		_ = supervise.Sleep(ctx, 10*time.Millisecond)
	}
	done.Pause = time.Since(r.start)
	switch {
	case len(left) == 0:
	case failure != nil:
		r.progress(fmt.Sprintf("cannot check whether the processors have resumed: %v", failure))
	default:
		r.progress(fmt.Sprintf("processing has not resumed yet on %s[%d] and %d other partitions",
			left[0].Topic, left[0].Partition, len(left)-1))
	}
}

// activePartitions returns the process partitions that are not paused.
func (r *Change) activePartitions(p *rkcyv1.PlatformConfig) []logrecord.TopicPartition {
	var out []logrecord.TopicPartition
	for _, c := range p.GetConcerns() {
		for i := range c.GetPartitions() {
			if r.state.Paused(c.GetName(), i) == nil {
				out = append(out, logrecord.TopicPartition{Topic: r.now.ProcessTopic(c.GetName()), Partition: i})
			}
		}
	}
	return out
}

// probe appends a record without effect to each partition, and returns the records' offsets. The
// record is an expired cancellation of a nonexistent transaction.
func (r *Change) probe(ctx context.Context, partitions []logrecord.TopicPartition) (map[logrecord.TopicPartition]int64, error) {
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Cancel{Cancel: &rkcyv1.Cancel{TxnId: make([]byte, 16), ExpiresMs: 1}},
	})
	if err != nil {
		return nil, err
	}
	records := make([]logrecord.Record, len(partitions))
	for i, tp := range partitions {
		records[i] = logrecord.Record{Topic: tp.Topic, Partition: tp.Partition, Value: value}
	}
	return r.producer.Deliver(ctx, records).Wait(ctx)
}

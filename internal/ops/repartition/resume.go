package repartition

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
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
	if _, err := kafkalog.ProbeWith(ctx, r.producer, left); err != nil && ctx.Err() == nil {
		r.progress(fmt.Sprintf("cannot probe the partitions, so idle ones will not be seen to resume: %v", err))
	}
	var failure error
	for len(left) > 0 && ctx.Err() == nil {
		at, err := r.admin.GroupOffsets(ctx, r.now.ProcessGroup(), left)
		if err == nil {
			// r.offsets has the offsets that the change itself has committed, so a higher one is a processor's.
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

package changefeed

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
)

// A quiet feed looks like one that lacks changes because their processor has died before it could flush them, or because a
// partition of the topic cannot be written or read. To tell them apart, a feed keeps asking the processors how far it should be.

const (
	// confirmInterval is the time between two requests for positions. Each costs every worker of the Concern one append.
	confirmInterval = 2 * time.Second
	// confirmTimeout is short because lists share these requests, and must not wait behind one that a dead processor has got.
	confirmTimeout = 4 * time.Second
	// confirmPoll is the interval at which a feed checks whether it has reached the positions.
	confirmPoll = 100 * time.Millisecond
)

// Positions returns the sequence number up to which each partition of a Concern has the changes of all transactions that were
// acknowledged before the call.
type Positions func(ctx context.Context, concern string) (map[storageapi.Partition]uint64, error)

// Unconfirmed returns the time at which the feed of a Concern was or will be due to confirm that it has all acknowledged changes.
func (f *Feed) Unconfirmed() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.confirmed.Add(confirmInterval)
}

// keepConfirming advances confirmed until the feed ends.
func (f *Feed) keepConfirming() {
	// The feed has started at the end of its topic, so it will never read the changes that the first response counts.
	skipped := map[storageapi.Partition]uint64{}
	for f.ctx.Err() == nil {
		asked := time.Now()
		if f.confirm(skipped) == nil {
			f.mu.Lock()
			f.confirmed = asked
			f.mu.Unlock()
		}
		_ = supervise.Sleep(f.ctx, confirmInterval-time.Since(asked)) // it fails only if the feed has ended
	}
}

// confirm waits until the feed has passed on the changes that were acknowledged before the call. It adds unknown partitions to
// skipped.
func (f *Feed) confirm(skipped map[storageapi.Partition]uint64) error {
	ctx, cancel := context.WithTimeout(f.ctx, confirmTimeout)
	defer cancel()
	want, err := f.set.positions(ctx, f.concern)
	if err != nil {
		return err
	}
	for p, number := range want {
		if _, known := skipped[p]; !known {
			skipped[p] = number
		}
		for max(skipped[p], f.sequence(p.Partition)) < number {
			if err := supervise.Sleep(f.ctx, confirmPoll); err != nil {
				return err
			}
		}
	}
	return nil
}

func (f *Feed) sequence(partition int32) uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.sequences[partition]
}

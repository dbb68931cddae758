package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// pollInterval is the interval between checks of the database's applied offsets.
	pollInterval = 50 * time.Millisecond
	// maxPositionRequests limits concurrent position requests.
	maxPositionRequests = 64
)

// Client sends position requests, which ask the owner of a process partition how many changes it has committed.
// txnsubmit.Client implements it.
type Client interface {
	Position(ctx context.Context, topic string, partition int32, keys ...string) (*rkcyv1.Response, error)
}

// await waits until the database, which was at the given position, has all transactions that were
// acknowledged before the call. It returns the position that the database has then.
func (cfg Config) await(ctx context.Context, published *rkcyv1.PlatformConfig, at storageapi.Position) (storageapi.Position, error) {
	cfg.Progress("waiting for the database to apply the acknowledged transactions")
	limited, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	if err := writer.Check(limited, cfg.Log, published, at); err != nil {
		return at, err
	}
	ctx, cancel = context.WithTimeout(ctx, cfg.Wait)
	defer cancel()
	want, err := cfg.acknowledged(ctx, published, at)
	if err != nil {
		return at, err
	}
	for log := at.Log; ; {
		var missing uint64
		for p, number := range want {
			missing += number - min(number, at.Applied[p].Number)
		}
		if missing == 0 {
			return at, at.Check(log)
		}
		if supervise.Sleep(ctx, pollInterval) != nil {
			return at, txn.Errorf(errcode.Unavailable,
				"the database has not applied %d acknowledged changes within %v: its storage workers are stopped, "+
					"paused, lagging or blocked; run \"status\" to find the cause", missing, cfg.Wait)
		}
		switch now, err := cfg.Target.Position(ctx); {
		case err == nil:
			at = now
		case ctx.Err() == nil:
			return at, txn.Errorf(errcode.Unavailable, "%w", err)
		}
	}
}

// acknowledged returns, for each partition, a sequence number that covers the changes of all
// acknowledged transactions. It sends a position request to the owner of each partition, but takes the
// numbers of idle partitions from the cut topic, so that a paused or stopped platform can be backed
// up.
func (cfg Config) acknowledged(
	ctx context.Context, published *rkcyv1.PlatformConfig, at storageapi.Position,
) (map[storageapi.Partition]uint64, error) {
	names := topology.NewNames(published)
	f, err := writer.Reported(ctx, cfg.Log, published, at)
	if err != nil {
		return nil, err
	}
	want := maps.Collect(f.Changes())
	owned := slices.DeleteFunc(slices.Collect(maps.Keys(want)), f.Idle)
	if len(owned) == 0 {
		return want, nil
	}
	client, closeClient, err := cfg.Connect(ctx, published)
	if err != nil {
		return nil, err
	}
	defer closeClient()
	numbers := make([]uint64, len(owned))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxPositionRequests)
	for i, p := range owned {
		group.Go(func() error {
			response, err := client.Position(ctx, names.Of(p.Concern, topology.KindProcess, p.Generation), p.Partition)
			if err != nil {
				return fmt.Errorf("the last change in partition %d of %s is unknown, so the database may be held back, "+
					"as \"status\" shows: %w", p.Partition, p.Concern, err)
			}
			numbers[i] = response.GetChanges()
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	for i, p := range owned {
		want[p] = numbers[i]
	}
	return want, nil
}

package txnclient

import (
	"context"
	"math/rand/v2"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Position asks a partition of a process topic how many changes it has made. The answer counts those of
// every transaction that was answered before. When it returns, the messages of all transactions that the
// partition's worker had decided have arrived. What it decides from then on lies behind cut, if that is
// not 0. errcode.Aborted says that the partition has been replaced meanwhile.
func (c *Client) Position(ctx context.Context, topic string, partition int32, cut uint64) (*rkcyv1.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DefaultTimeout)
	defer cancel()
	id := txn.NewID()
	ask := &rkcyv1.PositionRequest{Id: id[:], ReplyTo: &rkcyv1.ReplyTo{Partition: c.cfg.ReplyPartition, Edge: c.cfg.EdgeID}, ReadEpoch: cut}
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_PositionRequest{PositionRequest: ask}})
	if err != nil {
		return nil, txn.Errorf(errcode.Internal, "position: %w", err)
	}
	answer, err := c.enter(prepared{id: id})
	if err != nil {
		return nil, err
	}
	defer c.leave(prepared{id: id})
	if err := c.cfg.Sender.Send(ctx, topic, partition, id[:], value); err != nil {
		return nil, err
	}
	select {
	case r := <-answer:
		switch at := r.GetPartition(); {
		case r == nil:
			return nil, txn.Errorf(errcode.Unavailable, "the edge stops")
		case at.GetTopic() != topic || at.GetPartition() != partition:
			return nil, txn.Errorf(errcode.Aborted, "%s[%d] has been replaced by %s", topic, partition, at.GetTopic())
		}
		return r, nil
	case <-ctx.Done():
		return nil, txn.Errorf(errcode.Unavailable, "%s[%d] has not answered in time: %w", topic, partition, ctx.Err())
	}
}

// NewCut returns a number for a cut behind all that the client knows.
func (c *Client) NewCut() uint64 { return (c.cut.Load()>>32+1)<<32 | uint64(rand.Uint32()) } //nolint:gosec // to differ from others

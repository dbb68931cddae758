package txnsubmit

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Position asks a process partition how many changes it has made. The count includes every
// transaction whose response was sent before the call. By the time Position returns, the
// partition's worker has delivered the messages of all transactions that it decided before the
// request. The response also has the cached states of the instances with the given keys; see
// PositionRequest.Keys.
//
// The error has errcode.Aborted if the partition was replaced by repartitioning.
func (c *Client) Position(ctx context.Context, topic string, partition int32, keys ...string) (*rkcyv1.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DefaultTimeout)
	defer cancel()
	id := txn.NewID()
	request := &rkcyv1.PositionRequest{Id: id[:], ReplyTo: &rkcyv1.ReplyTo{Partition: c.cfg.ReplyPartition, Edge: c.cfg.EdgeID}, Keys: keys}
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_PositionRequest{PositionRequest: request}})
	if err != nil {
		return nil, txn.Errorf(errcode.Internal, "position: %w", err)
	}
	b := newBlockedCall()
	b.id, b.waiter = id, b
	if err := c.enter(&b.Call); err != nil {
		return nil, err
	}
	defer c.take(id)
	c.cfg.Queue.Add(ctx, &txnstate.Request{Topic: topic, Partition: partition, Key: string(id[:]), Value: value, Size: len(value)}, b)
	c.Flush()
	for {
		select {
		case err := <-b.sent:
			if err != nil {
				return nil, err
			}
		case <-b.done:
			switch at := b.response.GetPartition(); {
			case b.response == nil:
				return nil, txn.Errorf(errcode.Unavailable, "the edge is shutting down")
			case at.GetTopic() != topic || at.GetPartition() != partition:
				return nil, txn.Errorf(errcode.Aborted,
					"%s[%d] has been replaced by topic %s, because the Concern was repartitioned; try again",
					topic, partition, at.GetTopic())
			}
			return b.response, nil
		case <-ctx.Done():
			return nil, txn.Errorf(errcode.Unavailable, "%s[%d] did not respond in time: %w", topic, partition, ctx.Err())
		}
	}
}

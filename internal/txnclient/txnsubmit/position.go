package txnsubmit

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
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
	responses, err := c.positions(ctx, topic, partition, partition+1, keys)
	if err != nil {
		return nil, err
	}
	return responses[0], nil
}

// Positions is like Position for all partitions of a topic, given their number. The requests travel together, so that a
// worker confirms its partitions with one append.
func (c *Client) Positions(ctx context.Context, topic string, partitions int32) ([]*rkcyv1.Response, error) {
	return c.positions(ctx, topic, 0, partitions, nil)
}

// positions returns the positions of the partitions from first up to end, exclusive.
func (c *Client) positions(ctx context.Context, topic string, first, end int32, keys []string) ([]*rkcyv1.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DefaultTimeout)
	defer cancel()
	calls := make([]*blockedCall, 0, end-first)
	defer func() {
		for _, b := range calls {
			c.take(b.id)
		}
	}()
	for partition := first; partition < end; partition++ {
		b, err := c.queuePosition(ctx, topic, partition, keys)
		if err != nil {
			return nil, err
		}
		calls = append(calls, b)
	}
	c.Flush()
	responses := make([]*rkcyv1.Response, len(calls))
	for i, b := range calls {
		if err := b.awaitPosition(ctx); err != nil {
			return nil, err
		}
		responses[i] = b.response
	}
	return responses, nil
}

// queuePosition queues a position request for the next Flush.
func (c *Client) queuePosition(ctx context.Context, topic string, partition int32, keys []string) (*blockedCall, error) {
	id := txn.NewID()
	replyTo := &rkcyv1.ReplyTo{Edge: c.cfg.EdgeID, AsksAgain: true}
	request := &rkcyv1.PositionRequest{Id: id[:], ReplyTo: replyTo, Keys: keys}
	value, err := proto.Marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_PositionRequest{PositionRequest: request}})
	if err != nil {
		return nil, txn.Errorf(errcode.Internal, "position: %w", err)
	}
	b := newBlockedCall()
	b.client = c
	b.id = id
	b.waiter = b
	b.repeats.request = &txnstate.Request{Topic: topic, Partition: partition, Key: string(id[:]), Value: value, Size: len(value)}
	if err := c.enter(&b.Call, readKey{}); err != nil {
		return nil, err
	}
	c.cfg.Queue.Add(ctx, b.repeats.request, b)
	return b, nil
}

// awaitPosition waits until b.response is the answer to a position request.
func (b *blockedCall) awaitPosition(ctx context.Context) error {
	topic, partition := b.repeats.request.Topic, b.repeats.request.Partition
	for {
		select {
		case err := <-b.sent:
			if err != nil {
				return err
			}
		case <-b.done:
			switch at := b.response.GetPartition(); {
			case b.response == nil:
				return txn.Errorf(errcode.Unavailable, "the edge is shutting down")
			case at.GetTopic() != topic || at.GetPartition() != partition:
				return txn.Errorf(errcode.Aborted,
					"the data has moved; try again%s",
					staffnote.New("partition %d of %s has been replaced by topic %s, because the Concern was repartitioned",
						partition, topic, at.GetTopic()))
			}
			return nil
		case <-ctx.Done():
			return txn.Errorf(errcode.Unavailable, "%s[%d] did not respond in time: %w", topic, partition, ctx.Err())
		}
	}
}

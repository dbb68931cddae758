package txnsubmit

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
)

// Queue carries requests to their partitions. Implementations must be safe for concurrent use.
type Queue interface {
	// Add queues a request, and takes ownership of it.
	Add(ctx context.Context, r *txnstate.Request, receipt Receipt)
	// Flush starts to send the queued requests.
	Flush()
}

// A Receipt is called once for its request, with the error that Sender.Send would return. It must not block.
type Receipt interface{ Sent(err error) }

// Sender appends records to the log. Package kafka implements it. Implementations must be safe for
// concurrent use.
type Sender interface {
	// Send returns nil once every in-sync replica has the record. An error without
	// errdetail.OutcomeUnknown means that the record was not written.
	Send(ctx context.Context, topic string, partition int32, key, value []byte) error
}

// unbuffered is a Queue that sends each request on the goroutine that adds it.
type unbuffered struct{ Sender }

func (u unbuffered) Add(ctx context.Context, request *txnstate.Request, receipt Receipt) {
	r := request.Record()
	receipt.Sent(u.Send(ctx, r.Topic, r.Partition, r.Key, r.Value))
}

func (unbuffered) Flush() {}

package platform

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/consumer"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Consumer deals with the committed changes of a Concern; see Consume.
type Consumer = node.Consumer

// Change is what a transaction did to an instance. A saga can change an instance several times.
type Change[M proto.Message] struct {
	Key string
	// Before and After are the instance; nil if it did not exist, or does not any more.
	Before, After M
	// Version of After. 1: the instance was created; 0: it was deleted.
	Version uint64
	// Time is the effective time of the transaction, as its handlers saw it.
	Time  time.Time
	TxnID txn.ID
	// ID is the same whenever the change comes, and no other change has it. Services that take an
	// idempotency key get this one.
	ID string
}

// Consume returns a consumer that calls do with each committed change of the Concern whose instances
// are of type M, for Application.Consumers:
//
//	platform.Consume("mails", func(ctx context.Context, c platform.Change[*shopv1.Order]) error {
//		if c.After.GetState() != shopv1.State_PAID || c.Before.GetState() == shopv1.State_PAID {
//			return nil
//		}
//		return mailer.Send(ctx, c.ID, c.After.GetEmail(), "Thank you")
//	})
//
// do is called for the changes of an instance in order, and for different instances at once. After an
// error, or after 30 s, it is called again with the same change, with growing pauses of up to a minute;
// meanwhile only later changes of this instance wait. A process that dies can have dealt with a change without having noted it,
// so do can get a change again, which it knows by its ID.
//
// A new consumer gets the changes from its publication on. Set All of the result to get those before,
// too, as far as the log still has them.
func Consume[M proto.Message](name string, do func(context.Context, Change[M]) error) Consumer {
	var none M
	message := none.ProtoReflect().Type()
	decode := func(raw []byte, exists bool) (M, error) {
		if !exists {
			return none, nil
		}
		m := message.New().Interface()
		err := proto.Unmarshal(raw, m)
		return m.(M), err //nolint:forcetypeassert // of its own type
	}
	return Consumer{Name: name, Message: message.Descriptor().FullName(), Do: func(ctx context.Context, c *rkcyv1.Change) (err error) {
		id, err := protocol.IDFromBytes(c.GetTxnId())
		if err != nil {
			return err
		}
		change := Change[M]{
			Key: c.GetKey(), Version: c.GetAfter().GetVersion(), Time: time.UnixMilli(c.GetEffectiveTimeMs()).UTC(), TxnID: id, ID: consumer.ID(c),
		}
		if change.Before, err = decode(c.GetBefore(), c.Before != nil); err != nil {
			return fmt.Errorf("the instance before the change: %w", err)
		}
		if change.After, err = decode(c.GetAfter().GetValue(), change.Version > 0); err != nil {
			return fmt.Errorf("the instance: %w", err)
		}
		return do(ctx, change)
	}}
}

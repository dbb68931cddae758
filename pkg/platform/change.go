package platform

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ChangeHandler reacts to the committed changes of one Concern. Create one with OnChange.
type ChangeHandler struct {
	// Name must be unique among the handlers of a Concern. The handler's position in the log is
	// stored under this name. The name "events" is reserved.
	Name string
	// Message tells the platform which Concern's changes to deliver. OnChange sets it; an application does not use it.
	Message protoreflect.FullName
	// If All is true, a new handler starts at the oldest change in the log. Otherwise it starts at the first change
	// that is committed after the handler has been added to the platform's published configuration.
	All bool
	// Do is what the platform calls with each serialized change. OnChange sets it; an application does not use it. To
	// test a handler, call the function that you gave to OnChange with a Change.
	Do func(context.Context, *rkcyv1.Change) error
}

// Change is a committed change to an instance. A saga can change an instance several times.
type Change[M proto.Message] struct {
	// Key is the key of the instance.
	Key string
	// Before is the previous state, or nil if the instance was created.
	Before M
	// After is the new state, or nil if the instance was deleted.
	After M
	// Version is the version of After, or 0 if the instance was deleted.
	Version uint64
	// Time is the effective time of the transaction, as its handlers saw it.
	Time time.Time
	// TxnID identifies the transaction that made the change.
	TxnID txn.ID
	// ID uniquely identifies the change, and is the same on redelivery. Use it as the idempotency
	// key in calls to other services.
	ID string
}

// OnChange returns a change handler, for Application.ChangeHandlers, that calls do for each committed
// change to the Concern whose instances have type M:
//
//	platform.OnChange("mails", func(ctx context.Context, c platform.Change[*shopv1.Order]) error {
//		if c.After.GetState() != shopv1.State_PAID || c.Before.GetState() == shopv1.State_PAID {
//			return nil
//		}
//		return sender.Send(ctx, mail.Message{ID: c.ID, To: c.After.GetEmail(), Subject: "Thank you"})
//	})
//
// The function is called in order for each instance, and concurrently for different instances. If
// it fails or takes longer than 30 s, it is retried with a backoff of up to one minute, and
// later changes to that instance wait. Once 400 changes of a partition are unfinished, all its
// instances wait. To call a server that may stay down, such as a customer's, schedule an external
// command that is best effort instead. Delivery is at least once: after a crash, the function may
// receive a change again, and can recognize it by its ID.
//
// A new change handler receives the changes committed after it has been added to the platform's published
// configuration. Set All on the result to also receive the earlier changes that the log still retains.
func OnChange[M proto.Message](name string, do func(context.Context, Change[M]) error) ChangeHandler {
	var none M
	message := none.ProtoReflect().Type()
	decode := func(raw []byte, exists bool) (M, error) {
		if !exists {
			return none, nil
		}
		m := message.New().Interface()
		err := codec.Unmarshal(raw, m)
		return m.(M), err
	}
	return ChangeHandler{Name: name, Message: message.Descriptor().FullName(), Do: func(ctx context.Context, c *rkcyv1.Change) (err error) {
		id, err := txnstate.IDFromBytes(c.GetTxnId())
		if err != nil {
			return err
		}
		change := Change[M]{
			Key: c.GetKey(), Version: c.GetAfter().GetVersion(), Time: time.UnixMilli(c.GetEffectiveTimeMs()).UTC(),
			TxnID: id, ID: txnstate.ChangeID(c),
		}
		change.Before, err = decode(c.GetBefore(), c.Before != nil)
		if err != nil {
			return fmt.Errorf("decoding the previous state: %w", err)
		}
		change.After, err = decode(c.GetAfter().GetValue(), change.Version > 0)
		if err != nil {
			return fmt.Errorf("decoding the new state: %w", err)
		}
		return do(ctx, change)
	}}
}

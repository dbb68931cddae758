package main

import (
	"context"
	"fmt"

	"github.com/rocketcycle/rocketcycle/examples/shop/partner"
	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

// receipts returns a change handler that emails a receipt for each paid order. The handler runs
// after the commit, and is retried until the mail service accepts the message.
func receipts(mails partner.Client) func(context.Context, platform.Change[*shopv1.Order]) error {
	return func(ctx context.Context, c platform.Change[*shopv1.Order]) error {
		if c.After.GetStatus() != shopv1.Status_PAID || c.Before.GetStatus() == shopv1.Status_PAID {
			return nil
		}
		text := fmt.Sprintf("Thank you! You have paid %d.%02d for order %s.", c.After.GetTotal()/100, c.After.GetTotal()%100, c.Key)
		// An order that a recovery has lost is paid again by a retry. Its key is then the same, unlike c.ID.
		return mails.Send(ctx, c.Key, partner.Mail{Order: c.Key, To: c.After.GetEmail(), Text: text})
	}
}

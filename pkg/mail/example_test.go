package mail_test

import (
	"context"

	pb "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

func Example() {
	app := platform.Application{Name: "shop"}

	app.Mail = mail.FromEnv()
	thank := func(ctx context.Context, c platform.Change[*pb.Order]) error {
		if c.After.GetStatus() != pb.Status_PAID || c.Before.GetStatus() == pb.Status_PAID {
			return nil
		}
		return app.Mail.Send(ctx, mail.Message{ID: c.ID, To: c.After.GetEmail(), Subject: "Thank you", Text: "It is on its way."})
	}
	app.ChangeHandlers = append(app.ChangeHandlers, platform.OnChange("thanks", thank))
}

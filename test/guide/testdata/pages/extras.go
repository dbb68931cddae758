package main

import (
	"context"
	"fmt"
	"net/http"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"

	pb "example.com/bank/proto/bank/v1"
)

// withExtras adds a report and a mail of its own to a new project, for TestAccountPages.
func withExtras(app platform.Application) platform.Application {
	app.Services[0].Routes = []service.Route{{Pattern: "GET /report.txt", EndUsers: true, Handler: report}}
	tellAuditor := func(ctx context.Context, c platform.Change[*pb.Account]) error {
		if c.After != nil {
			return nil
		}
		return app.Mail.Send(ctx, mail.Message{ID: c.ID, To: "auditor@example.com", Subject: "Closed", Text: c.Key + " is closed"})
	}
	app.ChangeHandlers = append(app.ChangeHandlers, platform.OnChange("audit", tellAuditor))
	return app
}

func report(txn.Runner) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, _ := auth.PrincipalFrom(r.Context())
		fmt.Fprint(w, "the report of ", user.Name)
	})
}

// Command tickets is the box office that the guides use as their example.
package main

import (
	"context"
	"embed"
	"io/fs"
	"log/slog"
	"os"

	pb "github.com/rocketcycle/rocketcycle/examples/tickets/proto/tickets/v1"
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/edge/frontend"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/embedded"
)

//go:embed platform.yaml
var platformFile []byte

//go:embed db/migrations all:web/dist
var files embed.FS

func main() { os.Exit(cli.Main(application())) }

func application() platform.Application {
	migrations, _ := fs.Sub(files, "db/migrations") // fails only for a malformed path
	app := platform.Application{
		Name:           "tickets",
		Concerns:       []platform.Concern{pb.NewShow(nil), pb.NewSeat(Seat{Payments: &Provider{}})},
		Services:       []platform.Service{pb.NewTicketsService(Service{})},
		ChangeHandlers: []platform.ChangeHandler{platform.OnChange("mails", mailTicket)},
		Frontend:       frontend.New(frontend.Config{Files: files, Dir: "web/dist", Hashed: "assets"}),
		Migrations:     migrations,
		PlatformFile:   platformFile,
		Embedded:       embedded.Servers{},
	}
	accounts.Add(&app, accounts.Config{})
	return app
}

func mailTicket(ctx context.Context, c platform.Change[*pb.Seat]) error {
	if c.After.GetState() != pb.Seat_SOLD || c.Before.GetState() == pb.Seat_SOLD {
		return nil
	}
	return send(ctx, c.ID, c.After)
}

// send stands in for a mail service, which would use key to recognize a repeated message.
func send(ctx context.Context, key string, seat *pb.Seat) error {
	slog.InfoContext(ctx, "ticket sent", "key", key, "seat", seat.GetId())
	return nil
}

// Command exchange is a trading venue built with Rocketcycle: order books with atomic settlement, and a live page.
package main

import (
	"embed"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/examples/exchange/bots"
	"github.com/rocketcycle/rocketcycle/examples/exchange/db"
	"github.com/rocketcycle/rocketcycle/examples/exchange/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/exchange/proto/exchange/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/frontend"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/embedded"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

//go:embed platform.yaml
var platformFile []byte

//go:embed page
var files embed.FS

func main() { os.Exit(cli.Main(application())) }

func application() platform.Application {
	return platform.Application{
		Name:         "exchange",
		Concerns:     logic.Concerns(fakeBank{}),
		Services:     []platform.Service{pb.NewExchange(logic.Exchange{})},
		Frontend:     frontend.New(frontend.Config{Files: files, Dir: "page"}),
		Migrations:   db.Migrations,
		PlatformFile: platformFile,
		Embedded:     embedded.Servers{},
		Commands:     []*cobra.Command{bots.Command()},
	}
}

// fakeBank pretends to pay to any address that has an @. A real bank must pay once per call.IdempotencyKey, and
// repeat its first response for that key.
type fakeBank struct{}

func (fakeBank) Pay(call concern.Call, w *pb.Withdrawal, _ *emptypb.Empty) (*pb.Withdrawal, error) {
	if !strings.Contains(w.Address, "@") {
		return nil, txn.Errorf(errcode.FailedPrecondition, "the bank does not know the address %q", w.Address).
			With(errdetail.StoredResponse, "true")
	}
	return &pb.Withdrawal{Id: w.Id, Reference: call.IdempotencyKey()}, nil
}

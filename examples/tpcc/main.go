// Command tpcc runs the five transactions of TPC-C on tables imported from PostgreSQL.
package main

import (
	_ "embed"
	"os"

	"github.com/rocketcycle/rocketcycle/examples/tpcc/db"
	"github.com/rocketcycle/rocketcycle/examples/tpcc/driver"
	"github.com/rocketcycle/rocketcycle/examples/tpcc/logic"
	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/embedded"
	"github.com/rocketcycle/rocketcycle/pkg/service"
)

//go:embed platform.yaml
var platformFile []byte

func main() {
	os.Exit(cli.Main(platform.Application{
		Name:         "tpcc",
		Concerns:     logic.Concerns(),
		Services:     []service.Definition{pb.NewTpcc(logic.Service{})},
		Migrations:   db.Migrations(),
		PlatformFile: platformFile,
		Commands:     driver.Commands(),
		Embedded:     embedded.Servers{},
	}))
}

// Command ledger is the first release of the application of TestDrillRelease.
package main

import (
	_ "embed"
	pb "ledger/proto/ledger/v1"
	"os"
	"path/filepath"

	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
)

//go:embed platform.yaml
var platformFile []byte

func main() {
	// The migrations are not embedded, so that each release is linked only once.
	program, err := os.Executable()
	if err != nil {
		panic(err)
	}
	migrations := os.DirFS(filepath.Join(filepath.Dir(program), "..", "db", "migrations"))
	os.Exit(cli.Main(platform.Application{
		Name: "ledger",
		Concerns: []platform.Concern{
			pb.NewAccount(Account{}),
		},
		Services:     []platform.Service{pb.NewLedgerService(Service{})},
		Migrations:   migrations,
		PlatformFile: platformFile,
	}))
}

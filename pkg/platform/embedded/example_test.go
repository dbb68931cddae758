package embedded_test

import (
	"os"

	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/platform/embedded"
)

// With this field, "shop run --embedded" needs no other server.
func ExampleServers() {
	app := platform.Application{Name: "shop", Embedded: embedded.Servers{}}
	os.Exit(cli.Main(app))
}

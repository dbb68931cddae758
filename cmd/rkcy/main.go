// Command rkcy is the Rocketcycle command-line tool.
package main

import (
	"os"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/tool/scaffold"
)

func main() { os.Exit(cli.Tool(scaffold.Commands()...)) }

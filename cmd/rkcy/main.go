// Command rkcy is the Rocketcycle command-line tool.
package main

import (
	"os"

	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/tool/scaffold"
)

func main() { os.Exit(program.Execute(scaffold.Tool(), nil)) }

// Package platform runs an application: a program that brings its Concerns, and gets a
// command line for everything else.
//
//	func main() { os.Exit(platform.Main(application)) }
//
// The program then has "run", "platform update", "edge …" and the commands of an operator;
// its --help lists them.
package platform

import (
	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/platformfile"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Application is what a program brings to the platform: its name, Concerns, services, tables
// and platform file. Fields that are not set turn off what needs them.
type Application = node.Application

// Concern is a part of the data model: what its commands do, and how its instances are stored.
type Concern = node.Concern

// Main runs the program's command line and returns its exit code: 0 done, 2 wrong usage, 3
// refused, 4 unavailable, 130 interrupted before it served, 1 anything else. The first
// interrupt ends what runs in order, the second one at once.
func Main(app Application) int { return cli.Main(app) }

// Command returns the program's command line, for tests and for programs with a command line
// of their own.
func Command(app Application) *cobra.Command { return cli.New(app) }

// ExitCode returns the exit code that Main would return for an error of Command.
func ExitCode(err error) int { return cli.ExitCode(err) }

// Addresses are where a platform serves, as "run --ready-file FILE" writes them.
type Addresses = cli.Addresses

// LocalRun returns the addresses of the "run --embedded" that goes on in the current folder.
func LocalRun(app string) (at Addresses, ok bool) { return cli.LocalRun(app) }

const (
	// DefaultGRPCAddr is where the edge serves gRPC unless the platform file says otherwise.
	DefaultGRPCAddr = platformv1.Default_Edge_Grpc
	// EnvPostgresDSN names the variable with the address of the primary database.
	EnvPostgresDSN = platformfile.EnvPostgresDSN
)

// ExitError is an error of one of the application's own commands that chooses the exit code.
type ExitError = edgecmd.ExitError

// Exit codes for ExitError.
const (
	ExitOther       = edgecmd.ExitOther
	ExitUsage       = edgecmd.ExitUsage
	ExitRefused     = edgecmd.ExitRefused
	ExitUnavailable = edgecmd.ExitUnavailable
)

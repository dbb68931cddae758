// Package platform runs an application. The application supplies its Concerns and services, and
// Main provides a complete command line:
//
//	func main() { os.Exit(platform.Main(application)) }
//
// The program then has the commands "run", "platform update" and "edge …", as well as commands for
// operators. Run it with --help to list them.
package platform

import (
	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// Application describes an application: its name, Concerns, services, tables and platform file.
// Leaving a field unset disables the features that need it.
type Application = node.Application

// Concern is an entity type: its commands and the storage mapping of its instances.
type Concern = node.Concern

// Main runs the program's command line and returns the exit code: 0 for success, 2 for a usage
// error, 3 if the request was rejected, 4 if the platform was unavailable, 130 if interrupted
// during startup, and 1 for any other error. The first interrupt starts a graceful shutdown; a
// second one exits immediately.
func Main(app Application) int { return cli.Main(app) }

// Command returns the program's root command, for use in tests or in a larger command line.
func Command(app Application) *cobra.Command { return cli.New(app) }

// ExitCode returns the exit code that Main would return for an error from Command.
func ExitCode(err error) int { return cli.ExitCode(err) }

// Addresses holds a platform's listening addresses, as written by "run --ready-file FILE".
type Addresses = cli.Addresses

// LocalRun returns the addresses of the "run --embedded" process that is running in the current
// directory, and whether there is one.
func LocalRun(app string) (at Addresses, ok bool) { return cli.LocalRun(app) }

const (
	// DefaultGRPCAddr is the edge's gRPC address if the platform file does not set one.
	DefaultGRPCAddr = platformv1.Default_Edge_Grpc
	// EnvPostgresDSN is the environment variable that holds the DSN of the primary database.
	EnvPostgresDSN = platformfile.EnvPostgresDSN
)

// ExitError is an error with an exit code, for use in the application's own commands.
type ExitError = edgecmd.ExitError

// Exit codes for ExitError.
const (
	ExitOther       = edgecmd.ExitOther
	ExitUsage       = edgecmd.ExitUsage
	ExitRefused     = edgecmd.ExitRefused
	ExitUnavailable = edgecmd.ExitUnavailable
)

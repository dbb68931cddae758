package platform

import (
	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// Main runs the program's command line and returns the exit code: 0 for success, 2 for a usage
// error, 3 if the request was rejected, 4 if the platform was unavailable, 130 if interrupted
// during startup, and 1 for any other error. The first interrupt starts a graceful shutdown; a
// second one exits immediately.
func Main(app Application) int { return cli.Main(node.Application(app)) }

// Command returns the program's root command, for use in tests or in a larger command line.
func Command(app Application) *cobra.Command { return cli.New(node.Application(app)) }

// ExitCode returns the exit code that Main would return for an error from Command.
func ExitCode(err error) int { return cli.ExitCode(err) }

// Addresses holds a platform's listening addresses, as written by "run --ready-file FILE".
// An address is empty if it is unknown or the process does not serve it.
type Addresses struct {
	// HTTP is the edge's HTTP and WebSocket address.
	HTTP string `json:"http"`
	// GRPC is the edge's gRPC address.
	GRPC string `json:"grpc"`
	// Kafka is the bootstrap address of the brokers.
	Kafka string `json:"kafka"`
	// Postgres is the DSN of the database.
	Postgres string `json:"postgres"`
	// Portal is the portal's HTTP address.
	Portal string `json:"portal,omitempty"`
	// PortalGRPC is the gRPC address of the portal's API.
	PortalGRPC string `json:"portal_grpc,omitempty"`
	// Metrics is the address that Prometheus scrapes.
	Metrics string `json:"metrics,omitempty"`
	// PID is the ID of the process.
	PID int `json:"pid"`
}

// LocalRun returns the addresses of the "run --embedded" process that is running in the current
// directory, and whether there is one.
func LocalRun(app string) (at Addresses, ok bool) {
	a, ok := cli.LocalRun(app)
	return Addresses{
		HTTP: a.HTTP, GRPC: a.GRPC, Kafka: a.Kafka, Postgres: a.Postgres, Portal: a.Portal, PortalGRPC: a.PortalGRPC,
		Metrics: a.Metrics, PID: a.PID,
	}, ok
}

const (
	// DefaultGRPCAddr is the edge's gRPC address if the platform file does not set one.
	DefaultGRPCAddr = "127.0.0.1:11371"
	// EnvPostgresDSN is the environment variable that holds the DSN of the primary database.
	EnvPostgresDSN = "RKCY_POSTGRES_DSN"
)

// ExitError is an error with an exit code, for use in the application's own commands.
type ExitError struct {
	// Code is the program's exit code.
	Code int
	// Err is the error that Main prints.
	Err error
}

// Error returns the text of Err.
func (e *ExitError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *ExitError) Unwrap() error { return e.Err }

// As lets the command line treat e like the exit errors of its built-in commands.
func (e *ExitError) As(target any) bool {
	builtin, ok := target.(**edgecmd.ExitError)
	if ok {
		*builtin = (*edgecmd.ExitError)(e)
	}
	return ok
}

// Exit codes for ExitError.
const (
	ExitOther       = 1
	ExitUsage       = 2
	ExitRejected    = 3
	ExitUnavailable = 4
)

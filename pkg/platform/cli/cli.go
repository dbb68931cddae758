package cli

import (
	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

// Main runs the program's command line and returns the exit code: 0 for success, 2 for a usage
// error, 3 if the request was rejected, 4 if the platform was unavailable, 130 if interrupted
// during startup, and 1 for any other error. The first interrupt starts a graceful shutdown; a
// second one exits immediately.
func Main(app platform.Application) int { return cli.Main(node.Application(app)) }

// Command returns the program's root command, for use in tests or in a larger command line.
func Command(app platform.Application) *cobra.Command { return cli.New(node.Application(app)) }

// ExitCode returns the exit code that Main would return for an error from Command.
func ExitCode(err error) int { return program.ExitCode(err) }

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
	// APIKey makes a caller an admin in development mode, and is otherwise empty. See [Addresses.KeyFor].
	APIKey string `json:"api_key,omitempty"`
	// PID is the ID of the "run" process that serves these addresses, with which a script or a test can stop it.
	PID int `json:"pid"`
}

// KeyFor returns the value for client.Config.APIKey with which a command is an admin at the gRPC address addr. It is empty
// unless addr belongs to this run, so that the key reaches no other platform.
func (a Addresses) KeyFor(addr string) string {
	return cli.Addresses{GRPC: a.GRPC, PortalGRPC: a.PortalGRPC, APIKey: a.APIKey}.KeyFor(addr)
}

// LocalRun returns the addresses of the "run --embedded" process that is running in the current directory, and whether
// there is one. app is the application's Name. One of your own commands, such as a load generator, can use it to
// connect without flags during development. It reports false if environment variables name other servers.
func LocalRun(app string) (at Addresses, ok bool) {
	a, ok := cli.LocalRun(app)
	return Addresses{
		HTTP: a.HTTP, GRPC: a.GRPC, Kafka: a.Kafka, Postgres: a.Postgres, Portal: a.Portal, PortalGRPC: a.PortalGRPC,
		Metrics: a.Metrics, APIKey: a.APIKey, PID: a.PID,
	}, ok
}

const (
	// DefaultGRPCAddr is the edge's gRPC address if the platform file does not set one. One of your own commands can
	// connect to it if it is given no address and [LocalRun] finds none.
	DefaultGRPCAddr = "127.0.0.1:11371"
	// EnvPostgresDSN is the environment variable that holds the DSN of the primary database. One of your own commands
	// can read it to query the same database as the built-in commands.
	EnvPostgresDSN = "RKCY_POSTGRES_DSN"
)

package platform

import (
	"context"
	"io/fs"
	"log/slog"
	"net/http"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/pkg/job"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Application describes an application. Name and Concerns are required. Leaving another field unset
// disables the features that need it.
type Application struct {
	// Name is the program's name, as users type it.
	Name string
	// Concerns lists the application's entity types.
	Concerns []Concern
	// Functions lists the transaction functions and saga functions that belong to no service.
	Functions []txn.Function
	// ConfigConcerns lists small sets of configuration that command handlers can read. Their names
	// must differ from those of Concerns.
	ConfigConcerns []ConfigConcern
	// ChangeHandlers react to committed changes. They run in processes with the storage role.
	ChangeHandlers []ChangeHandler
	// Jobs lists backfills and other bulk jobs. They run in processes with the storage role. The first one adds a
	// Concern for their state; see package job.
	Jobs []job.Definition
	// Services lists the gRPC services that the edge serves, with their functions. The edge role
	// requires at least one.
	Services []Service
	// Mail, if set, is the sender of the application's mail, usually from mail.FromEnv. Each process checks its settings at
	// startup, and "status" reports its failures. accounts.Add sets it if it is nil.
	Mail *mail.Sender
	// CheckCall, if set, can refuse a call at the edge by returning a txn.Error, for example to ban a user. It must not
	// block. See edge.Config.CheckCall.
	CheckCall func(caller txn.Caller, method string) error
	// ObserveCall, if set, is called after each call at the edge, for example to record metrics. It must not block.
	ObserveCall func(caller txn.Caller, method string, code codes.Code, took time.Duration)
	// Interceptors wrap every call of a unary method at the edge: on every protocol, for each item of a batch, for
	// schedules and sources, and for the platform's own methods. The first is the outermost. They run after the
	// caller has been authorized, and can reject the request with a txn.Error. The visibility rules apply to the
	// response that they return. They also wrap routes that are not public, whose request and response they see as
	// empty messages. They do not run in the portal.
	//
	// Even one that does nothing raises the CPU time of a simple transaction by 60 to 85%, because each call then needs a
	// goroutine, a context and decoded messages. CheckCall and ObserveCall have no such cost.
	Interceptors []grpc.UnaryServerInterceptor
	// StreamInterceptors is the equivalent of Interceptors for streaming methods.
	StreamInterceptors []grpc.StreamServerInterceptor
	// Frontend, if set, serves the HTTP paths that the API does not claim, without authentication. For a built web
	// application, use package frontend. See edge.Config.Frontend.
	Frontend http.Handler
	// Wrap, if set, is middleware around the edge's HTTP handler, for example to add response headers or to redirect
	// old paths. It runs before authentication; see edge.Config.Wrap. Clients can bypass it with gRPC or a WebSocket,
	// so use CheckCall to restrict access.
	Wrap func(http.Handler) http.Handler
	// Examples holds example arguments for the help of the "edge …" commands, by method name:
	// {"Deposit": "id=alice amount=100"}.
	Examples map[string]string
	// Migrations holds the files, named NNNNN_name.sql, with which "db migrate" creates the tables.
	Migrations fs.FS
	// PlatformFile is the content of platform.yaml, which configures the brokers, the databases and the edge. Set it
	// with go:embed, so that the program runs without that file. A file named on the command line is used instead.
	PlatformFile []byte
	// Commands are added to the built-in commands.
	Commands []*cobra.Command
	// Embedded enables "run --embedded" if it is set to embedded.Servers{}. Without it, the
	// development servers are not linked into the program.
	Embedded Servers
	// UnauthenticatedOnLoopback makes --allow-unauthenticated the default of "run" while it listens only on loopback.
	// It is for demonstrations. Never set it in a program that you deploy, because a proxy opens loopback to everyone.
	UnauthenticatedOnLoopback bool
	// KafkaToken returns a token for the brokers, such as one for Amazon MSK's IAM. It is used if kafka.security has
	// the mechanism OAUTHBEARER and no token_url, and is called again after half of each token's lifetime, and
	// when the brokers reject the token, so it must not cache one. It must return when its context is done.
	KafkaToken func(context.Context) (token string, expires time.Time, err error)
}

// Concern is an entity type with its handlers. Create one with the constructor NewM, which the code generator writes for
// each Concern message M. Its fields are of no use to an application.
type Concern = rkcyimpl.Concern

// ConfigConcern is a small set of configuration that handlers can read, such as prices. Create one with the constructor
// NewMConfig, which the code generator writes for each Concern message M that has the option config.
type ConfigConcern = rkcyimpl.ConfigConcern

// Service is a gRPC service, to list in Application.Services. For a service S with functions, the code generator writes
// the constructor NewS. For a service that is entirely hand-written, set the field Register; see [service.Definition].
type Service = service.Definition

// Servers starts a broker and a database for development. Applications neither implement it nor call its methods: they
// set Application.Embedded to embedded.Servers{}, which is in a package of its own so that other programs need not link
// the servers.
type Servers interface {
	// StartBroker is called by "run --embedded". It starts a Kafka-compatible broker with its log in dir, which listens
	// on addr, or on a free port if addr is empty.
	StartBroker(ctx context.Context, dir, addr string, logger *slog.Logger) (bootstrap string, stop func() error, err error)
	// StartDatabase is called by "run --embedded". It starts PostgreSQL with its data in dir, and passes status
	// messages to the progress function.
	StartDatabase(ctx context.Context, dir string, logger *slog.Logger, progress func(string)) (dsn string, stop func() error, err error)
}

package embedded

import (
	"context"
	"log/slog"

	"github.com/rocketcycle/rocketcycle/internal/tool/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// Servers is the value for Application.Embedded. The command line calls its methods.
type Servers struct{}

// StartBroker starts a broker in this process, with its log in dir. It listens on addr, or on a free port if
// that is empty. It syncs every write before it acknowledges it.
func (Servers) StartBroker(ctx context.Context, dir, addr string, logger *slog.Logger) (bootstrap string, stop func() error, err error) {
	broker, err := devbroker.StartEmbedded(ctx, devbroker.EmbeddedConfig{DataDir: dir, Sync: true, Addr: addr, Logger: logger})
	if err != nil {
		return "", nil, err
	}
	return broker.Bootstrap(), func() error { broker.Close(); return nil }, nil
}

// StartDatabase starts PostgreSQL as a child process, with its data in dir. It downloads PostgreSQL
// first if it is not installed, and passes status messages to the progress function.
func (Servers) StartDatabase(
	ctx context.Context, dir string, logger *slog.Logger, progress func(string),
) (dsn string, stop func() error, err error) {
	server, err := devpostgres.Start(ctx, devpostgres.Config{
		DataDir: dir, Elsewhere: "/var/lib/rocketcycle", Database: "rkcy", Logger: logger, Progress: progress,
	})
	if err != nil {
		return "", nil, err
	}
	return server.DSN(), server.Stop, nil
}

package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/datadir"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// embedded holds the broker and database that "run --embedded" starts, and the lock on their data
// directory.
type embedded struct {
	servers        platform.Servers
	bootstrap, dsn string
	stops          []func() error
	lock           *os.File
	serversPath    string // path of the serversFile
}

// startEmbedded starts the broker, and also a database unless f or an earlier run has named the user's own.
func startEmbedded(ctx context.Context, app node.Application, f runFlags, logger *slog.Logger, progress io.Writer) (*embedded, error) {
	if f.dev.migrations != "" {
		return joinEmbedded(f.dataDir)
	}
	e, dir, err := openDataDir(app, f.dataDir)
	if err != nil {
		return nil, err
	}
	if f.file.postgres != "" {
		if err := datadir.RecordDatabase(dir, f.file.postgres); err != nil {
			return nil, errors.Join(err, e.stop())
		}
	}
	brokerDir := filepath.Join(dir, "kafka")
	if err := os.MkdirAll(brokerDir, 0o700); err != nil {
		return nil, errors.Join(fmt.Errorf("--data-dir: %w", err), e.stop())
	}
	bootstrap, stop, err := e.servers.StartBroker(ctx, brokerDir, f.kafkaAddr, logger)
	if err != nil {
		return nil, errors.Join(err, e.stop())
	}
	e.bootstrap, e.stops = bootstrap, append(e.stops, stop)
	if err := e.startDatabase(ctx, dir, logger, progress); err != nil {
		return nil, err
	}
	key, err := f.apiKey()
	if err == nil {
		err = writeReady(e.serversPath, Addresses{Kafka: e.bootstrap, Postgres: e.dsn, APIKey: key, PID: os.Getpid()})
	}
	if err != nil {
		return nil, errors.Join(err, e.stop())
	}
	return e, nil
}

// startDatabase starts only the database of a stopped embedded run.
func startDatabase(ctx context.Context, app node.Application, dir string, progress io.Writer) (*embedded, error) {
	e, dir, err := openDataDir(app, dir)
	if err != nil {
		return nil, err
	}
	_, _ = terminal.Fprintf(progress, "using the database of the embedded run in %s\n", dir)
	return e, e.startDatabase(ctx, dir, nil, progress)
}

// startDatabase starts the database, unless dir belongs to one of the user's. On failure, it stops everything that
// e has started.
func (e *embedded) startDatabase(ctx context.Context, dir string, logger *slog.Logger, progress io.Writer) error {
	switch dsn, err := datadir.RecordedDatabase(dir); {
	case err != nil:
		return errors.Join(err, e.stop())
	case dsn != "":
		e.dsn = dsn
		_, _ = terminal.Fprintf(progress, "using the database %s, as recorded in %s\n",
			pgclient.Redact(dsn), filepath.Join(dir, datadir.DSNFile))
		return nil
	}
	dsn, stop, err := e.servers.StartDatabase(ctx, filepath.Join(dir, datadir.DatabaseDir), logger, func(text string) {
		_, _ = terminal.Fprintf(progress, "%v\n", text)
	})
	if err != nil {
		return errors.Join(fmt.Errorf("embedded PostgreSQL: %w", err), e.stop())
	}
	e.dsn, e.stops = dsn, append(e.stops, stop)
	return nil
}

// openDataDir creates the data directory if necessary, and locks it for this process.
func openDataDir(app node.Application, name string) (e *embedded, dir string, err error) {
	if app.Embedded == nil {
		return nil, "", usagef("%s was built without embedded servers; add Embedded: embedded.Servers{} "+
			"(package pkg/platform/embedded) to its Application, or use your own Kafka and PostgreSQL", app.Name)
	}
	dir, err = filepath.Abs(name)
	if err != nil {
		return nil, "", usagef("--data-dir: %w", err)
	}
	// When we run as root, PostgreSQL runs as another user, which must be able to traverse the
	// directory.
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // the contents have restrictive permissions
		return nil, "", usagef("--data-dir: %w", err)
	}
	// A directory that already exists may not be traversable by that user. Relaxing its permissions
	// is safe, because its contents have restrictive permissions of their own.
	if info, err := os.Stat(dir); err == nil && os.Geteuid() == 0 && info.Mode().Perm()&0o001 == 0 {
		if err := os.Chmod(dir, info.Mode().Perm()|0o001); err != nil {
			return nil, "", usagef("--data-dir: %w", err)
		}
	}
	e = &embedded{servers: app.Embedded, serversPath: filepath.Join(dir, serversFile)}
	e.lock, err = lockDir(dir)
	if err != nil {
		return nil, "", err
	}
	if err := writeReady(e.serversPath, Addresses{PID: os.Getpid()}); err != nil {
		return nil, "", errors.Join(err, e.stop())
	}
	return e, dir, nil
}

// lockDir takes an exclusive lock on a data directory. Closing the file releases the lock.
func lockDir(dir string) (*os.File, error) {
	lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, usagef("--data-dir: %w", err)
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = lock.Close()
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"the data directory %s is in use by another process; stop that process, or choose another --data-dir", dir)
	}
	return lock, nil
}

func (e *embedded) stop() error {
	if e.lock == nil { // the servers belong to another process
		return nil
	}
	var err error
	_ = os.Remove(e.serversPath)
	for _, stop := range slices.Backward(e.stops) {
		err = errors.Join(err, stop())
	}
	return errors.Join(err, e.lock.Close())
}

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
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// embedded are the servers that a process brings along.
type embedded struct {
	servers        node.Servers
	bootstrap, dsn string
	stops          []func() error
	lock           *os.File
	note           string // the file with the addresses
}

func startEmbedded(ctx context.Context, app node.Application, f runFlags, logger *slog.Logger, progress io.Writer) (*embedded, error) {
	e, dir, err := takeDir(app, f.dataDir)
	if err != nil {
		return nil, err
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
	if err := writeReady(e.note, Addresses{Kafka: e.bootstrap, Postgres: e.dsn, PID: os.Getpid()}); err != nil {
		return nil, errors.Join(err, e.stop())
	}
	return e, nil
}

// startDatabase starts the database of an embedded run that does not go on, alone.
func startDatabase(ctx context.Context, app node.Application, dir string, progress io.Writer) (*embedded, error) {
	e, dir, err := takeDir(app, dir)
	if err != nil {
		return nil, err
	}
	_, _ = terminal.Fprintf(progress, "using the database of the embedded run in %s\n", dir)
	return e, e.startDatabase(ctx, dir, nil, progress)
}

// startDatabase starts the database, or stops all that was started.
func (e *embedded) startDatabase(ctx context.Context, dir string, logger *slog.Logger, progress io.Writer) error {
	dsn, stop, err := e.servers.StartDatabase(ctx, filepath.Join(dir, databaseDir), logger, func(text string) { _, _ = terminal.Fprintf(progress, "%v\n", text) })
	if err != nil {
		return errors.Join(fmt.Errorf("embedded PostgreSQL: %w", err), e.stop())
	}
	e.dsn, e.stops = dsn, append(e.stops, stop)
	return nil
}

// databaseDir is where the data directory of an embedded run has the database.
const databaseDir = "postgres"

// takeDir makes a data directory the one of this process.
func takeDir(app node.Application, name string) (e *embedded, dir string, err error) {
	if app.Embedded == nil {
		return nil, "", usagef("%s was built without embedded servers; add Embedded: embedded.Servers{} (package pkg/platform/embedded) to its Application, or use your own Kafka and PostgreSQL", app.Name)
	}
	dir, err = filepath.Abs(name)
	if err != nil {
		return nil, "", usagef("--data-dir: %w", err)
	}
	// The database's user must be able to pass through.
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // what is in it is closed
		return nil, "", usagef("--data-dir: %w", err)
	}
	// A folder that was made beforehand may be closed to others; what is in it
	// is closed by itself.
	if info, err := os.Stat(dir); err == nil && os.Geteuid() == 0 && info.Mode().Perm()&0o001 == 0 {
		if err := os.Chmod(dir, info.Mode().Perm()|0o001); err != nil {
			return nil, "", usagef("--data-dir: %w", err)
		}
	}
	e = &embedded{servers: app.Embedded, note: filepath.Join(dir, serversFile)}
	if e.lock, err = lockDir(dir); err != nil {
		return nil, "", err
	}
	if err := writeReady(e.note, Addresses{PID: os.Getpid()}); err != nil {
		return nil, "", errors.Join(err, e.stop())
	}
	return e, dir, nil
}

// lockDir makes sure that a data directory is used by one process.
func lockDir(dir string) (*os.File, error) {
	lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, usagef("--data-dir: %w", err)
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil { //nolint:gosec // a file descriptor
		_ = lock.Close()
		return nil, txn.Errorf(errcode.FailedPrecondition, "the data directory %s is in use by another process; stop that process, or choose another --data-dir", dir)
	}
	return lock, nil
}

func (e *embedded) stop() error {
	var err error
	_ = os.Remove(e.note)
	for _, stop := range slices.Backward(e.stops) {
		err = errors.Join(err, stop())
	}
	return errors.Join(err, e.lock.Close())
}

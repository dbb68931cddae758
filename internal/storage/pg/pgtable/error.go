package pgtable

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ApplyError wraps an error from a write, marking it as permanent if a retry cannot succeed.
func ApplyError(err error) error {
	if errors.Is(err, storageapi.ErrStale) || errors.Is(err, storageapi.ErrPermanent) {
		return err
	}
	switch pgclient.Classify(err) {
	case pgclient.ClassRow:
		return fmt.Errorf("postgres: %w: %w", ErrRejected, pgclient.Describe(err))
	case pgclient.ClassRejected:
		return fmt.Errorf("postgres: %w: %w", storageapi.ErrPermanent, pgclient.Describe(err))
	case pgclient.ClassUnavailable, pgclient.ClassRetry, pgclient.ClassSchema:
	}
	return fmt.Errorf("postgres: %w", pgclient.Describe(err))
}

// LoadError converts a read error into the error returned to the transactions that needed the read.
func LoadError(concern string, err error) *txn.Error {
	if e, ok := errors.AsType[*txn.Error](err); ok {
		return e
	}
	switch pgclient.Classify(err) {
	case pgclient.ClassSchema, pgclient.ClassRejected, pgclient.ClassRow:
		return txn.Errorf(errcode.Internal, "instances of %s cannot be read: %w", concern, pgclient.Describe(err))
	case pgclient.ClassUnavailable, pgclient.ClassRetry:
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return txn.Errorf(errcode.Unavailable, "the database did not respond in time; try again later: %w", err)
	}
	return txn.Errorf(errcode.Unavailable, "the database is unavailable; try again later: %w", err)
}

// ErrRejected is wrapped by errors that a single row causes, such as a constraint violation.
var ErrRejected = fmt.Errorf("%w: the database rejected a row", storageapi.ErrPermanent)

// Diagnose returns the cause and the remedy of an error with which a running server rejects all work on a table, or
// empty strings for any other error. The cause contains no address and no row values.
func Diagnose(err error) (cause, remedy string) {
	e, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case errors.Is(err, ErrAbandoned):
		return ErrAbandoned.Error(), "stop that server, and make the address lead to the current primary; see the runbook storage-lag"
	case !ok:
	case pgclient.Classify(err) == pgclient.ClassSchema:
		return e.Message, `the tables do not match the program: run "db migrate", or replace the processes with the ` +
			`release that the tables were migrated for; but if the database replaces a lost one, run "db restore"`
	case e.Code == pgclient.InsufficientPrivilege:
		return e.Message, `grant the privilege to the role of that process; "db grants --apply" does so for the platform's roles`
	case e.Code == pgclient.ReadOnly:
		return "it is read-only", "check its disk, and reset default_transaction_read_only; " +
			"then make its connection pooler reconnect, if it has one"
	case e.Code == "53100":
		return "its disk is full", "free or add disk space on the database server"
	}
	return "", ""
}

// ErrAbandoned is the error for a server that was replaced in a failover, but acts as a primary again.
var ErrAbandoned = errors.New("the server is a former primary: a failover has abandoned its timeline")

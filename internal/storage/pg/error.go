package pg

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// class categorizes a database error by how it should be handled.
type class int

const (
	// classUnavailable means that the server is unreachable or cannot serve requests now.
	classUnavailable class = iota
	// classRetry means that the server is healthy and a retry may succeed.
	classRetry
	// classSchema means that a table or column does not match the mapping.
	classSchema
	// classRejected means that the server rejected the statement.
	classRejected
	// classRow means that the server rejected the values of a row.
	classRow
)

// SQLSTATEs of constraint violations.
const (
	foreignKeyViolation = "23503"
	uniqueViolation     = "23505"
	exclusionViolation  = "23P01"
)

// queryCanceled is the SQLSTATE of a statement that has timed out, or that an operator has canceled.
const queryCanceled = "57014"

// classify categorizes an error by its SQLSTATE. An error that did not come from the server means
// that the server is unreachable.
func classify(err error) class {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return classUnavailable
	}
	switch e.Code {
	case queryCanceled,
		"55P03", // lock not available
		"0A000": // the cached plan no longer fits, after a migration
		return classRetry
	case "42P01", "42703", "42804", "42P10", "3F000", "42883", "42846":
		return classSchema
	}
	switch e.Code[:min(2, len(e.Code))] {
	case "08", "57", "58", "53", "28", "3D": // connection, shutdown, system, resources, authorization, no such database
		return classUnavailable
	case "40", "25", "XX": // serialization and deadlock, a read-only standby, internal
		return classRetry
	case "22", "23", "27", "44", "54", "P0": // data, constraints, triggers, views with a check, limits of an index
		return classRow
	}
	return classRejected
}

const migrateHint = "have the migrations been run?"

// Describe adds context to a database error: a remedy if one is known, and the table, column and
// constraint that the server named. It never adds row values. It also marks an outage for CodeOf.
func Describe(err error) error {
	if isOutage(err) {
		err = outageError{err}
	}
	if todo := connectRemedy(err); todo != "" {
		return fmt.Errorf("%w; %s", err, todo)
	}
	if todo, _ := poolerRemedy(err); todo != "" {
		return fmt.Errorf("%w; %s", err, todo)
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return err
	}
	var at []string
	for _, part := range [][2]string{{"table", e.TableName}, {"column", e.ColumnName}, {"constraint", e.ConstraintName}} {
		if part[1] != "" {
			at = append(at, part[0]+" "+part[1])
		}
	}
	if len(at) > 0 {
		err = fmt.Errorf("%w (%s)", err, strings.Join(at, ", "))
	}
	if classify(err) == classSchema {
		err = fmt.Errorf("%w; %s", err, migrateHint)
	}
	return err
}

// applyError wraps an error from a write, marking it as permanent if a retry cannot succeed.
func applyError(err error) error {
	if errors.Is(err, sink.ErrStale) || errors.Is(err, sink.ErrPermanent) {
		return err
	}
	switch classify(err) {
	case classRow:
		return fmt.Errorf("postgres: %w: %w", errRejected, Describe(err))
	case classRejected:
		return fmt.Errorf("postgres: %w: %w", sink.ErrPermanent, Describe(err))
	case classUnavailable, classRetry, classSchema:
	}
	return fmt.Errorf("postgres: %w", Describe(err))
}

// schemaError wraps an error from reading the schema, marking it for IsUnavailable if it is transient.
func schemaError(err error) error {
	err = fmt.Errorf("postgres: read the schema: %w", Describe(err))
	if c := classify(err); c == classUnavailable || c == classRetry {
		return unavailable(err)
	}
	return err
}

// loadError converts a read error into the error returned to the transactions that needed the read.
func loadError(concern string, err error) *txn.Error {
	if e, ok := errors.AsType[*txn.Error](err); ok {
		return e
	}
	switch classify(err) {
	case classSchema, classRejected, classRow:
		return txn.Errorf(errcode.Internal, "instances of %s cannot be read: %w", concern, Describe(err))
	case classUnavailable, classRetry:
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return txn.Errorf(errcode.Unavailable, "the database did not respond in time; try again later: %w", err)
	}
	return txn.Errorf(errcode.Unavailable, "the database is unavailable; try again later: %w", err)
}

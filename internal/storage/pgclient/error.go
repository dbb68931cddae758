package pgclient

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// Class categorizes a database error by how it should be handled.
type Class int

// The classes of errors.
const (
	// ClassUnavailable means that the server is unreachable or cannot serve requests now.
	ClassUnavailable Class = iota
	// ClassRetry means that the server is healthy and a retry may succeed.
	ClassRetry
	// ClassSchema means that a table or column does not match the mapping.
	ClassSchema
	// ClassRejected means that the server rejected the statement.
	ClassRejected
	// ClassRow means that the server rejected the values of a row.
	ClassRow
)

// SQLSTATEs of constraint violations.
const (
	ForeignKeyViolation = "23503"
	UniqueViolation     = "23505"
	ExclusionViolation  = "23P01"
)

// Other SQLSTATEs.
const (
	// QueryCanceled means that a statement has timed out, or that an operator has canceled it.
	QueryCanceled = "57014"
	// LockNotAvailable means that the wait for a lock has timed out.
	LockNotAvailable = "55P03"
	// ReadOnly means that a read-only transaction has tried to write.
	ReadOnly              = "25006"
	InsufficientPrivilege = "42501"
)

// Classify categorizes an error by its SQLSTATE. An error that did not come from the server means
// that the server is unreachable.
func Classify(err error) Class {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return ClassUnavailable
	}
	switch e.Code {
	case QueryCanceled, LockNotAvailable,
		"0A000": // the cached plan no longer fits, after a migration
		return ClassRetry
	case "42P01", "42703", "42804", "42P10", "3F000", "42883", "42846":
		return ClassSchema
	}
	switch e.Code[:min(2, len(e.Code))] {
	case "08", "57", "58", "53", "28", "3D": // connection, shutdown, system, resources, authorization, no such database
		return ClassUnavailable
	case "40", "25", "XX": // serialization and deadlock, a read-only session, internal
		return ClassRetry
	case "22", "23", "27", "44", "54", "P0": // data, constraints, triggers, views with a check, limits of an index
		return ClassRow
	}
	return ClassRejected
}

// MigrateHint is the remedy for tables that do not match the program.
const MigrateHint = "have the migrations been run?"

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
	if Classify(err) == ClassSchema {
		err = fmt.Errorf("%w; %s", err, MigrateHint)
	}
	return err
}

// SchemaError wraps an error from reading the schema, marking it for IsUnavailable if it is transient.
func SchemaError(err error) error {
	err = fmt.Errorf("postgres: read the schema: %w", Describe(err))
	if c := Classify(err); c == ClassUnavailable || c == ClassRetry {
		return Unavailable(err)
	}
	return err
}

// HasCode reports whether err is an error of the server with one of the given SQLSTATEs.
func HasCode(err error, codes ...string) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && slices.Contains(codes, e.Code)
}

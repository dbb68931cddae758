package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// class is what an error of the database asks for.
type class int

const (
	// classAway: nobody answers, or says that it cannot serve now.
	classAway class = iota
	// classRetry: the database is well; the same again may succeed.
	classRetry
	// classSchema: a table or column is not as the mapping has it.
	classSchema
	// classRefused: the database does not take this statement.
	classRefused
	// classRow: nor does it take these values.
	classRow
)

// classify sorts errors by SQLSTATE. What did not come from the server means
// that it could not be asked.
func classify(err error) class {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return classAway
	}
	switch e.Code {
	case "57014", // cancelled: by us after a time-out, or by an operator
		"55P03", // lock not available
		"0A000": // the cached plan no longer fits, after a migration
		return classRetry
	case "42P01", "42703", "42804", "42P10", "3F000", "42883", "42846":
		return classSchema
	}
	switch e.Code[:min(2, len(e.Code))] {
	case "08", "57", "58", "53", "28", "3D": // connection, shutdown, system, resources, authorization, no such database
		return classAway
	case "40", "25", "XX": // serialization and deadlock, a read-only standby, internal
		return classRetry
	case "22", "23", "27", "44", "54", "P0": // data, constraints, triggers, views with a check, limits of an index
		return classRow
	}
	return classRefused
}

const migrateHint = "have the migrations been run?"

// describe adds to an error of the server what its text leaves out, except for
// values of the rows, and what to do.
func describe(err error) error {
	if todo := refusal(err); todo != "" {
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

// applyError marks what trying again does not cure.
func applyError(err error) error {
	switch classify(err) {
	case classRow:
		return fmt.Errorf("postgres: %w: %w", storage.ErrRefused, describe(err))
	case classRefused:
		return fmt.Errorf("postgres: %w: %w", storage.ErrPermanent, describe(err))
	case classAway, classRetry, classSchema:
	}
	return fmt.Errorf("postgres: %w", describe(err))
}

// schemaError tells a database that could not be asked from one that refuses.
func schemaError(err error) error {
	err = fmt.Errorf("postgres: read the schema: %w", describe(err))
	if c := classify(err); c == classAway || c == classRetry {
		return unasked(err)
	}
	return err
}

// loadError is what the transactions that needed the read are told.
func loadError(concern string, err error) *txn.Error {
	switch classify(err) {
	case classSchema, classRefused, classRow:
		return txn.Errorf(errcode.Internal, "instances of %s cannot be read: %w", concern, describe(err))
	case classAway, classRetry:
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return txn.Errorf(errcode.Unavailable, "the database did not answer in time; try again later: %w", err)
	}
	return txn.Errorf(errcode.Unavailable, "the database is away; try again later: %w", err)
}

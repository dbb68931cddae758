package pg

import (
	"context"
	"errors"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// applyError wraps an error from a write, marking it as permanent if a retry cannot succeed.
func applyError(err error) error {
	if errors.Is(err, storageapi.ErrStale) || errors.Is(err, storageapi.ErrPermanent) {
		return err
	}
	switch pgclient.Classify(err) {
	case pgclient.ClassRow:
		return fmt.Errorf("postgres: %w: %w", errRejected, pgclient.Describe(err))
	case pgclient.ClassRejected:
		return fmt.Errorf("postgres: %w: %w", storageapi.ErrPermanent, pgclient.Describe(err))
	case pgclient.ClassUnavailable, pgclient.ClassRetry, pgclient.ClassSchema:
	}
	return fmt.Errorf("postgres: %w", pgclient.Describe(err))
}

// loadError converts a read error into the error returned to the transactions that needed the read.
func loadError(concern string, err error) *txn.Error {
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

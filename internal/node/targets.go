package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// targetSet holds the open storage targets of a node, by name.
type targetSet map[string]Target

func openTargets(cfg *Config) (targetSet, error) {
	set := targetSet{}
	for _, t := range cfg.openedTargets() {
		target, err := cfg.OpenTarget(t)
		if err != nil {
			set.close()
			return nil, txn.Errorf(errcode.InvalidArgument, "storage target %s: %w", t.GetName(), err)
		}
		set[t.GetName()] = target
	}
	return set, nil
}

func (s targetSet) close() {
	for _, t := range s {
		t.Close()
	}
}

// check compares the tables of each target that the node uses with the mappings, and backfills
// the indexes of rows that predate the platform. An unavailable database does not prevent the
// node from starting: cached instances can still be served, and the storage workers wait for the
// database.
func (s targetSet) check(ctx context.Context, cfg *Config, state *registry.State) error {
	var schemaErrs, valueErrs []error
	for _, used := range cfg.usedTargets() {
		name, t := used.GetName(), s[used.GetName()]
		limited, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := t.CheckSchema(limited)
		if db, ok := t.(*pg.Target); ok && err == nil {
			err = pg.CheckSignatures(limited, db)
		}
		cancel()
		schemaOK := err == nil
		if schemaOK {
			err = writer.CompleteValues(ctx, cfg.log(), state.Current.GetConfig(), t, state.Indexes()...)
		}
		switch {
		case err == nil:
		case txn.CodeOf(err) == errcode.Unavailable, txn.CodeOf(err) == errcode.Unauthenticated:
			// An operator can fix permissions without a restart.
			message := "a database is unavailable; starting without it"
			if schemaOK {
				message = "cannot index the existing rows; a storage worker will do it"
			}
			cfg.Logger.Warn(message, "target", name, "error", err)
		case schemaOK, errors.Is(err, pg.ErrUnsafeSchema), errors.Is(err, pg.ErrUnaccepted): // no migration is missing
			valueErrs = append(valueErrs, fmt.Errorf("storage target %s: %w", name, err))
		default:
			schemaErrs = append(schemaErrs, fmt.Errorf("storage target %s: %w", name, err))
		}
	}
	if err := errors.Join(schemaErrs...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition,
			"%w; run \"db migrate\" to create the tables, or \"db draft\" to write a missing migration", err)
	}
	if err := errors.Join(valueErrs...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	return nil
}

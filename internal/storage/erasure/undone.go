package erasure

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// obligationPrefix precedes the ID of an erasure in the ID of the obligation to repeat it.
const obligationPrefix = "erasure-"

// Database is a database or a dump. pg.Eraser and pg.DumpFile implement it.
type Database interface {
	// MissingErasures returns those of the given erasures that the database has not been through.
	MissingErasures(ctx context.Context, ids []string) ([]string, error)
}

// Undone returns the finished erasures in an audit log that a database predates. Erase notes its ID in every
// database before it finishes, so no clock is involved.
func Undone(ctx context.Context, audit []*rkcyv1.Operation, db Database) ([]*rkcyv1.Operation, error) {
	finished := slices.DeleteFunc(slices.Clone(audit), func(op *rkcyv1.Operation) bool {
		return op.GetAction() != action || !strings.HasPrefix(op.GetOutcome(), outcomeDone)
	})
	if len(finished) == 0 {
		return nil, nil
	}
	ids := make([]string, len(finished))
	for i, op := range finished {
		ids[i] = op.GetId()
	}
	missing, err := db.MissingErasures(ctx, ids)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(finished, func(op *rkcyv1.Operation) bool { return !slices.Contains(missing, op.GetId()) }), nil
}

// Obligation returns the obligation to repeat an erasure. The platform cannot do that itself, because it keeps no keys.
func Obligation(erasure *rkcyv1.Operation) *rkcyv1.Obligation {
	return &rkcyv1.Obligation{
		Id: obligationPrefix + erasure.GetId(),
		Cause: fmt.Sprintf("a database from before erasure %s (%s; reason: %s) brings back erased data",
			erasure.GetId(), erasure.GetSubject(), erasure.GetReason()),
		Remedy: `delete the instances if they exist, and run "instance erase" again`,
	}
}

// checkNotUndone returns an error if an erasure must be repeated. It considers all erasures, because the check of one
// covers the earlier ones.
func (p *platform) checkNotUndone(ctx context.Context) error {
	open := p.state.Obligations
	err := p.eachTarget(func(_ string, t *pg.Target) error {
		undone, err := Undone(ctx, p.state.Operations, pg.Eraser{Target: t})
		for _, op := range undone {
			open = registry.WithObligations(open, Obligation(op))
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, o := range open {
		if strings.HasPrefix(o.GetId(), obligationPrefix) {
			return txn.Errorf(errcode.FailedPrecondition, `%s; %s; then run "log recover --settle %s"`,
				o.GetCause(), o.GetRemedy(), o.GetId())
		}
	}
	return nil
}

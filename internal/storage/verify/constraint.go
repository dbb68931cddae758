package verify

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Constraint is the result of comparing the rows of a Concern with one of its indexes, or with the rows that they refer to.
type Constraint struct {
	Concern, Target string
	// Either Index names a unique field's or a secondary index, or Parent names the Concern that the rows refer to.
	Index, Parent string
	// Different is the number of missing and stale entries, or of rows without a parent. Keys names the first such rows.
	Different int64
	Keys      []string
	// Skipped, if not empty, says why there was no comparison.
	Skipped string
}

// verifyConstraints checks the indexes and references of the requested Concerns in one target. It returns the results that
// must be recorded: the differences, and those that clear an earlier one.
func (v *Verifier) verifyConstraints(ctx context.Context, r Request, target string) (record []*rkcyv1.Mismatch, _ error) {
	state, err := v.readState(ctx)
	if err != nil {
		return nil, err
	}
	for _, c := range v.constraintsOf(r.Concerns, target) {
		if c.Index != "" {
			err = v.compareIndex(ctx, &c, state.Index(c.Index))
		} else {
			err = v.findOrphans(ctx, &c)
		}
		switch {
		case err == nil:
		case pg.IsIncomparable(err):
			c.Skipped = pgclient.Redact(txn.AsError(err).Message)
		default:
			return record, fmt.Errorf("the indexes and references of %s in storage target %s: %w", c.Concern, target, err)
		}
		r.Checked(c)
		m := &rkcyv1.Mismatch{Concern: c.Concern, Target: target, Index: c.Index, Parent: c.Parent, Count: c.Different}
		m.Keys = slices.DeleteFunc(slices.Clone(c.Keys), func(key string) bool { return txnlimit.CheckKey(key) != nil })
		if c.Skipped == "" && (c.Different > 0 || earlierResult(state, m) != nil) {
			record = append(record, m)
		}
	}
	return record, nil
}

// constraintsOf lists the comparisons for some Concerns. An index is included if it or its indexed Concern is named.
func (v *Verifier) constraintsOf(concerns []string, target string) (all []Constraint) {
	for _, m := range v.cfg.Mappings {
		named := slices.Contains(concerns, m.Concern)
		if m.Index != nil && (named || slices.Contains(concerns, m.Index.Of.Concern)) {
			all = append(all, Constraint{Concern: m.Index.Of.Concern, Target: target, Index: m.Concern})
		}
		var parents []string
		for _, r := range v.cfg.References[m.Concern] {
			hasTable := tableOf(v.cfg.Mappings, r.Concern).Table != "" // a config Concern has none
			if named && hasTable && !m.InsertOnly && !slices.Contains(parents, r.Concern) {
				parents = append(parents, r.Concern)
				all = append(all, Constraint{Concern: m.Concern, Target: target, Parent: r.Concern})
			}
		}
	}
	return all
}

// compareIndex compares an index that had the state x a moment ago.
func (v *Verifier) compareIndex(ctx context.Context, c *Constraint, x *rkcyv1.IndexState) error {
	const inactive = `it is not active; "status" says why`
	if x.GetPhase() != rkcyv1.IndexState_PHASE_ACTIVE {
		c.Skipped = inactive
		return nil
	}
	comparison := pg.Comparison{Index: c.Index, From: storageapi.Position{
		Log: topology.LogOf(v.cfg.Published), CutNumber: x.GetCompleteFrom(),
	}}
	if err := comparison.Run(ctx, v.cfg.Targets[c.Target]); err != nil {
		return err
	}
	state, err := v.readState(ctx)
	if err != nil {
		return err
	}
	if state.Index(c.Index).GetRevision() != x.GetRevision() { // the snapshot may have changes that did not maintain it
		c.Skipped = inactive
		return nil
	}
	c.Different, c.Keys = comparison.Differences, comparison.Keys
	if comparison.Violation != nil { // a row that the index cannot hold has no entry to miss
		c.Different = max(c.Different, 1)
	}
	return nil
}

// findOrphans checks all references of c.Concern to c.Parent.
func (v *Verifier) findOrphans(ctx context.Context, c *Constraint) (err error) {
	c.Different, c.Keys, err = pg.Orphans(ctx, v.cfg.Targets[c.Target], c.Concern, c.Parent, func(m proto.Message) (keys []string) {
		for _, r := range v.cfg.References[c.Concern] {
			if r.Concern == c.Parent && r.Key(m) != "" {
				keys = append(keys, r.Key(m))
			}
		}
		return keys
	})
	return err
}

func (v *Verifier) readState(ctx context.Context) (*registry.State, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	return registry.Read(ctx, v.cfg.Log, v.log.names)
}

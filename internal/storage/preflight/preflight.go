// Package preflight checks a release before it is deployed: whether it can run next to the current one, whether it can run
// the pending calls, whether the data satisfies its constraints, and whether it can be rolled back. It changes nothing.
// The data may change afterwards, so nothing else relies on the result.
package preflight

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Check compares the Concerns of a program, including its index Concerns, with the state of the platform and with the
// primary database, which may be nil.
func Check(ctx context.Context, concerns []rkcyimpl.Concern, s *registry.State, db *pg.Target) *adminv1.ReleaseCheck {
	out := &adminv1.ReleaseCheck{}
	has := func(name string) bool {
		return slices.ContainsFunc(concerns, func(c rkcyimpl.Concern) bool { return c.Name == name })
	}
	for _, x := range s.Indexes() {
		if x.GetPhase() == rkcyv1.IndexState_PHASE_ACTIVE && has(x.GetOf()) && !has(x.GetName()) {
			out.Notes = append(out.Notes, fmt.Sprintf(
				"index %s is dropped: the running program cannot read it once a new processor is active",
				x.GetName()))
		}
	}
	inactive := map[string][]rkcyimpl.Mapping{} // by indexed Concern
	for _, c := range concerns {
		source := c.Mapping.Index
		if source == nil || s.Index(c.Name).GetPhase() == rkcyv1.IndexState_PHASE_ACTIVE {
			continue
		}
		of := source.Of.Concern
		inactive[of] = append(inactive[of], c.Mapping)
		if !slices.ContainsFunc(s.Current.GetConfig().GetConcerns(), func(p *rkcyv1.ConcernConfig) bool { return p.GetName() == of }) {
			continue // no earlier program writes the Concern
		}
		out.Notes = append(out.Notes, fmt.Sprintf("index %s is built once every processor has it, and cannot be read until then", c.Name))
		if source.Unique() {
			out.Irreversible = append(out.Irreversible, fmt.Sprintf(
				"replacing the last old processor makes %s of %s unique; a program without that option then no longer starts",
				source.Field, of))
		}
	}
	if db == nil {
		out.Unchecked = append(out.Unchecked, "the fields and the rows, because the primary database has no address")
		return out
	}
	var err error
	out.Conflicts, err = pg.Incompatibilities(ctx, db)
	if err != nil {
		out.Unchecked = append(out.Unchecked, "the fields and the rows: "+pgclient.Redact(txn.AsError(err).Message))
		return out
	}
	if deadline, ok := ctx.Deadline(); ok { // leave time to return the findings so far
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)*9/10)
		defer cancel()
	}
	calls, err := pg.CheckCalls(ctx, db)
	if err != nil {
		out.Unchecked = append(out.Unchecked, "the pending calls: "+pgclient.Redact(txn.AsError(err).Message))
	}
	out.Conflicts = append(out.Conflicts, calls.Conflicts...)
	out.Notes = append(out.Notes, calls.Notes...)
	out.Irreversible = append(out.Irreversible, calls.Irreversible...)
	for _, c := range concerns {
		if c.Mapping.Index != nil || c.Mapping.InsertOnly || c.Fit == nil && len(inactive[c.Name]) == 0 {
			continue
		}
		t := &tableCheck{
			db: db, concern: c, indexes: inactive[c.Name], owners: map[[2]string]string{}, parents: map[string]map[string]bool{},
		}
		err := pg.ScanRows(ctx, db, c.Name, func(keys []string, instances []proto.Message) error { return t.check(ctx, keys, instances) })
		if err != nil {
			out.Unchecked = append(out.Unchecked, fmt.Sprintf("the rows of %s after the first %d: %s",
				c.Name, t.rows, pgclient.Redact(txn.AsError(err).Message)))
		}
		for _, v := range t.violations {
			if v.rows > 1 {
				v.example += fmt.Sprintf(" (and %d more)", v.rows-1)
			}
			out.Violations = append(out.Violations, v.example)
		}
	}
	return out
}

// violation counts the rows that violate one constraint.
type violation struct {
	constraint, example string
	rows                int
}

// tableCheck tests the rows of one Concern against its limits, and against the indexes that are not active.
type tableCheck struct {
	db      *pg.Target
	concern rkcyimpl.Concern
	indexes []rkcyimpl.Mapping
	// owners maps a unique index and a value to the key of the first row that has it.
	owners map[[2]string]string
	// parents holds the keys of each Concern to which a new reference points.
	parents    map[string]map[string]bool
	rows       int
	violations []violation
}

func (t *tableCheck) add(constraint, example string) {
	if i := slices.IndexFunc(t.violations, func(v violation) bool { return v.constraint == constraint }); i >= 0 {
		t.violations[i].rows++
	} else {
		t.violations = append(t.violations, violation{constraint, example, 1})
	}
}

func (t *tableCheck) check(ctx context.Context, keys []string, instances []proto.Message) error {
	for _, r := range t.concern.References {
		if slices.ContainsFunc(t.indexes, func(m rkcyimpl.Mapping) bool { return m.Concern == r.Index }) {
			if err := t.checkParents(ctx, r, keys, instances); err != nil {
				return err
			}
		}
	}
	for i, key := range keys {
		for _, index := range t.indexes {
			value, _, err := pg.PositionIn(index, key, instances[i])
			if owner, taken := t.owners[[2]string{index.Concern, value}]; taken {
				err = pg.ErrDuplicate(index, owner, key)
			} else if value != "" && index.Index.Unique() {
				t.owners[[2]string{index.Concern, value}] = key
			}
			if err != nil {
				t.add(index.Concern, txn.AsError(err).Message)
			}
		}
		if t.concern.Fit == nil {
			continue
		}
		if err := t.concern.Fit(time.Now(), instances[i]); err != nil {
			t.add("", fmt.Sprintf("%s %q could not be written again: %s", t.concern.Name, key, txn.AsError(err).Message))
		}
	}
	t.rows += len(keys)
	return nil
}

func (t *tableCheck) checkParents(ctx context.Context, r rkcyimpl.Reference, keys []string, instances []proto.Message) error {
	exists := t.parents[r.Concern]
	if exists == nil {
		exists = map[string]bool{}
		if err := pg.ScanRows(ctx, t.db, r.Concern, func(keys []string, _ []proto.Message) error {
			for _, key := range keys {
				exists[key] = true
			}
			return nil
		}); err != nil {
			return err
		}
		t.parents[r.Concern] = exists
	}
	for i, m := range instances {
		if parent := r.Key(m); parent != "" && !exists[parent] {
			t.add("parent in "+r.Index, fmt.Sprintf("%s %q refers to %s %q, which does not exist",
				t.concern.Name, keys[i], r.Concern, parent))
		}
	}
	return nil
}

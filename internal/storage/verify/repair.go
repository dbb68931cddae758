package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// The places from which a repair can take the state of an instance.
const (
	// FromLog is the last change in the storage topics.
	FromLog = "log"
	// FromDatabase is the row in the primary target.
	FromDatabase = "database"
	// FromCache is the state in the memory of the instance's processor.
	FromCache = "cache"
)

// Repair is a plan to give an instance the same state in the log, the cache and all storage targets.
type Repair struct {
	// Differences lists the differences in the primary target and the cache or, if there are none, in
	// the first other target that has any.
	Differences []Difference
	// State is the state to write. It has version 0 if the instance is to be deleted.
	State *rkcyv1.Instance

	verifier           *Verifier
	table              table
	concern, key, from string
	// before is the last state in the log or, if that is unknown, the one that the processor serves.
	before *rkcyv1.Instance
	// version is the version that the processor currently serves. The repair's transaction requires it
	// as a precondition.
	version uint64
}

// PrepareRepair inspects an instance and plans its repair. It changes nothing. The Concern must have a
// mapping, and Config.Targets must have all storage targets.
func (v *Verifier) PrepareRepair(ctx context.Context, concern, key, from string) (*Repair, error) {
	if err := txnlimit.CheckKey(key); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	r := &Repair{verifier: v, table: tableOf(v.cfg.Mappings, concern), concern: concern, key: key, from: from}
	if r.table.InsertOnly {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"the table of %s has no key, so the platform cannot find its rows; correct them with SQL", concern)
	}
	o, err := r.inspect(ctx, v.cfg.Primary)
	if err != nil {
		return nil, err
	}
	for _, target := range slices.Sorted(maps.Keys(v.cfg.Targets)) {
		if target != v.cfg.Primary && len(r.Differences) == 0 {
			if _, err := r.inspect(ctx, target); err != nil {
				return nil, err
			}
		}
	}
	// Write even if nothing differs. A standby may have loaded the row while it was wrong, and only a change reaches it.
	switch {
	case o.later != nil:
		return nil, r.errChanged()
	case o.unreadable != nil && (o.cached == nil || from == FromDatabase):
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"%w; bypass the write guard to correct the row, or to delete it if you repair from the log, and run the command again",
			o.unreadable)
	case from == FromLog && !o.known:
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"the log does not have the last change of %s %q; repair it from the cache or from the database", concern, key)
	case from == FromCache && o.cached == nil:
		return nil, txn.Errorf(errcode.FailedPrecondition, "%s %q is not cached; repair it from the log or from the database", concern, key)
	}
	absent := &rkcyv1.Instance{}
	// The precondition is checked against what the processor serves, which is the row if nothing is cached.
	served := cmp.Or(o.cached, o.row, absent)
	source := map[string]*rkcyv1.Instance{FromLog: o.logged, FromDatabase: o.row, FromCache: o.cached}[from]
	r.State, r.version, r.before = proto.CloneOf(cmp.Or(source, absent)), served.GetVersion(), served
	if o.known {
		// The indexes have the entries of the last state in the log, which the repair must remove.
		r.before = cmp.Or(o.logged, absent)
	}
	return r, nil
}

// inspect observes the instance in one target, and sets r.Differences.
func (r *Repair) inspect(ctx context.Context, target string) (o *observation, err error) {
	concern, err := topology.ConcernOf(r.verifier.cfg.Published, r.concern)
	if err != nil {
		return nil, err
	}
	p := &pass{
		Verifier: r.verifier, concern: concern, table: r.table, target: target, of: selection{key: r.key},
		progress: func(float64) {}, observe: func(found *observation) { o = found },
	}
	if err := p.run(ctx); err != nil {
		return nil, fmt.Errorf("storage target %s: %w", target, err)
	}
	// p.differing is empty if no processor was asked about the instance. Only the processor knows the sequence
	// number of the partition's last change. Without it, a change that has not reached the database yet could go
	// unnoticed.
	if target == r.verifier.cfg.Primary && len(p.differing) == 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"no processor serves %s %q, so it cannot be repaired; start one, or resume its partition", r.concern, r.key)
	}
	r.Differences = p.differences(o)
	return o, nil
}

func (r *Repair) errChanged() error {
	return txn.Errorf(errcode.Aborted,
		"a transaction has changed %s %q during the repair, and that change will overwrite its rows; nothing was done. "+
			"Check with \"instance show --history\" that the transaction did not read a wrong value, and run the command again",
		r.concern, r.key)
}

// Apply records the repair in the audit log, runs its transaction, and waits until all storage targets
// have the result. It then removes the instance from the recorded differences.
//
// The transaction's ID is zero if none has committed. If another transaction has changed the instance
// since PrepareRepair, the error has errcode.Aborted.
func (r *Repair) Apply(ctx context.Context, reason string) (id txn.ID, auditID string, err error) {
	v := r.verifier
	op := v.operation("repair", fmt.Sprintf("%s %q from the %s", r.concern, r.key, r.from), reason)
	if err := v.record(ctx, op); err != nil {
		return id, "", err
	}
	id, err = r.write(ctx)
	op.Outcome = fmt.Sprintf("written by transaction %v", id)
	if err == nil {
		op.Repaired = &rkcyv1.InstanceName{Concern: r.concern, Key: r.key}
	} else {
		op.Outcome = "failed: " + errcode.Name(txn.CodeOf(err)) // the message may quote a sensitive value
		if id != (txn.ID{}) {
			op.Outcome = fmt.Sprintf("written by transaction %v, but not confirmed in all storage targets", id)
		}
	}
	return id, op.GetId(), errors.Join(err, v.record(ctx, op))
}

// write runs the transaction and waits for the storage targets.
func (r *Repair) write(ctx context.Context) (txn.ID, error) {
	after := proto.CloneOf(r.State)
	if after.GetVersion() > 0 { // never reuse a version, even if another program has lowered it in the row
		after.Version = max(after.GetVersion(), r.before.GetVersion())
	}
	payload := &rkcyv1.RepairPayload{After: after}
	if !proto.Equal(r.before, after) { // the indexes may have the entries of that state
		payload.Before = &rkcyv1.Instance{Value: r.before.GetValue(), Version: r.before.GetVersion()}
	}
	step := txn.Step{
		Concern: r.concern, Key: r.key, Command: txnstate.CommandRepair, Payload: payload,
		Precondition: &txn.Precondition{Absent: true},
	}
	if r.version > 0 {
		step.Precondition = &txn.Precondition{Versions: []uint64{r.version}}
	}
	result, err := r.verifier.cfg.Client.Run(ctx, step)
	// After an edit, the table's indexes cannot be loaded until their rebuild has begun.
	for end := time.Now().Add(stallTimeout); pg.NeedsIndex(err) && time.Now().Before(end); {
		_ = supervise.Sleep(ctx, 250*time.Millisecond) // Run fails if ctx has ended
		result, err = r.verifier.cfg.Client.Run(ctx, step)
	}
	if err != nil && txn.AsError(err).Details[errdetail.Precondition] != "" {
		err = r.errChanged()
	}
	if err != nil {
		return txn.ID{}, err
	}
	return result.ID, r.awaitTargets(ctx, result.ID)
}

// awaitTargets waits until every storage target has applied a transaction, and checks its row.
func (r *Repair) awaitTargets(ctx context.Context, id txn.ID) error {
	v := r.verifier
	topic, partition, err := topology.NewRouter(v.cfg.Published).Route(r.concern, r.key)
	if err != nil {
		return err
	}
	position, err := v.cfg.Client.Position(ctx, topic, partition)
	if err != nil {
		return fmt.Errorf("transaction %v has committed, but its position is unknown: %w", id, err)
	}
	of := storageapi.Partition{Concern: r.concern, Generation: v.log.names.Generation(r.concern), Partition: partition}
	for _, target := range slices.Sorted(maps.Keys(v.cfg.Targets)) {
		err := await(ctx, "the change has not arrived", func(ctx context.Context) (bool, error) {
			at, err := v.cfg.Targets[target].Position(ctx)
			return at.Applied[of].Number >= position.GetChanges(), err
		})
		if err != nil {
			return fmt.Errorf("transaction %v has committed, but is not confirmed in storage target %s: %w", id, target, err)
		}
		// Inspect a copy, so that r keeps the differences that were repaired.
		check := *r
		if _, err := check.inspect(ctx, target); err != nil {
			return fmt.Errorf("transaction %v has committed, but is not confirmed in %w", id, err)
		}
		if len(check.Differences) > 0 {
			return txn.Errorf(errcode.FailedPrecondition, "transaction %v has committed, but %s %q still differs in storage target %s; "+
				"remove the trigger or stop the program that changes its row, and run the command again", id, r.concern, r.key, target)
		}
	}
	return nil
}

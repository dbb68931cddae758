package recovery

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/erasure"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// planCarried sets p.Carried. state is that of the platform topic on the brokers.
func (p *Plan) planCarried(ctx context.Context, state *registry.State) error {
	if p.cfg.Clone { // the audit log and the pauses belong to the original, so its erasures cannot be checked either
		p.Carried = &rkcyv1.PlatformSnapshot{}
		p.Warnings = append(p.Warnings,
			`the clone has the data of instances that were erased after the copy was made; `+
				`delete them, and run "instance erase" on the clone too`)
		return nil
	}
	target := p.database()
	read, db := pg.PlatformCopy{Target: target}.Read, erasure.Database(pg.Eraser{Target: target})
	if p.Restores { // the database is still empty
		read, db = p.cfg.Backup.Dump().PlatformCopy, p.cfg.Backup.Dump()
	}
	saved, err := read(ctx)
	if err != nil {
		return err
	}
	sameLog := p.old == p.From.Log
	p.Carried = merge(saved, state.Durable(), sameLog)
	// The brokers' schedules belong to another log, so they say nothing about the runs that this database has.
	if saved == nil && !sameLog && len(p.config.GetSchedules()) > 0 {
		p.oblige(&rkcyv1.Obligation{
			Id:     "schedules",
			Cause:  "neither the brokers nor the database have the progress of the schedules, so they start at the time of the recovery",
			Remedy: `make up their missed runs with "schedule run"`,
		})
	}
	p.rewindSchedules(time.Now())
	return p.planErasures(ctx, db)
}

// merge combines the database's copy of the platform topic, which may be nil, with the topic on the brokers. If they
// belong to the same log, the later one has everything. Otherwise the schedules and sources continue from the database,
// and the operators' decisions in both logs are kept.
func merge(saved, brokers *rkcyv1.PlatformSnapshot, sameLog bool) *rkcyv1.PlatformSnapshot {
	out := &rkcyv1.PlatformSnapshot{}
	if sameLog && brokers.GetOffset() >= saved.GetOffset() { // the copy is ahead only if the brokers have lost records
		saved = brokers
	}
	proto.Merge(out, saved)
	out.Offset = 0 // it refers to the old platform topic
	if sameLog {
		return out
	}
	// After an interrupted recovery, the brokers may have a new log that began with the same operations.
	for _, op := range brokers.GetOperations() {
		if i := slices.IndexFunc(out.GetOperations(), func(o *rkcyv1.Operation) bool { return o.GetId() == op.GetId() }); i >= 0 {
			out.Operations[i].Outcome = cmp.Or(op.GetOutcome(), out.GetOperations()[i].GetOutcome())
		} else {
			out.Operations = append(out.Operations, op)
		}
	}
	for _, op := range brokers.GetPauses() {
		if !isPaused(out, op.GetScope()) {
			out.Pauses = append(out.Pauses, op)
		}
	}
	out.Obligations = registry.WithObligations(out.GetObligations(), brokers.GetObligations()...)
	return out
}

func isPaused(s *rkcyv1.PlatformSnapshot, scope *rkcyv1.PauseScope) bool {
	return slices.ContainsFunc(s.GetPauses(), func(op *rkcyv1.Operation) bool {
		return registry.ScopeText(op.GetScope()) == registry.ScopeText(scope)
	})
}

func (p *Plan) oblige(o *rkcyv1.Obligation) {
	p.Carried.Obligations = registry.WithObligations(p.Carried.GetObligations(), o)
}

// planErasures refuses to undo an erasure, or obliges the operator to repeat it.
func (p *Plan) planErasures(ctx context.Context, db erasure.Database) error {
	undone, err := erasure.Undone(ctx, p.Carried.GetOperations(), db)
	if err != nil {
		return err
	}
	var causes []string
	for _, op := range undone {
		o := erasure.Obligation(op)
		p.oblige(o)
		causes = append(causes, o.GetCause())
	}
	if len(undone) > 0 && !p.cfg.UndoErasures {
		return txn.Errorf(errcode.FailedPrecondition,
			"%s; recover from a later backup, or pass --undo-erasures and repeat the erasures afterwards", strings.Join(causes, "; "))
	}
	return nil
}

// planPauses adds the recovery's own pauses to p.Carried. Sources are always paused, because their offsets are not part
// of a cut. A clone also pauses everything else that acts without a request, or that tells other systems about changes.
func (p *Plan) planPauses() {
	for _, s := range p.config.GetSources() {
		p.pause(&rkcyv1.PauseScope{Source: s.GetName(), Partition: -1})
		if !p.cfg.Clone {
			p.Warnings = append(p.Warnings, fmt.Sprintf("source %s may have lost its offsets, or be past records whose "+
				"transactions are lost; before you resume it, set its offsets to before %s. Only the records that it first "+
				"processed within idempotency_window are recognized as repeats", s.GetName(), writer.Moment(p.From)))
		}
	}
	if !p.cfg.Clone {
		return
	}
	for _, s := range p.config.GetSchedules() {
		p.pause(&rkcyv1.PauseScope{Schedule: s.GetName(), Partition: -1})
	}
	for _, c := range p.config.GetConcerns() {
		for _, h := range c.GetChangeHandlers() {
			p.pause(&rkcyv1.PauseScope{Target: h.GetName(), Partition: -1})
		}
	}
}

func (p *Plan) pause(scope *rkcyv1.PauseScope) {
	if isPaused(p.Carried, scope) { // by an operator, or by an interrupted recovery
		return
	}
	op := p.operation(registry.ActionPause, registry.ScopeText(scope))
	op.Scope, op.Reason, op.Outcome = scope, `paused by "log recover"`, "done"
	p.Carried.Operations, p.Carried.Pauses = append(p.Carried.Operations, op), append(p.Carried.Pauses, op)
}

// Settle records in the audit log that an operator has met an obligation.
func Settle(ctx context.Context, log kafka.Config, names topology.Names, id, author, reason string) error {
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	state, err := registry.Read(ctx, log, names)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(state.Obligations, func(o *rkcyv1.Obligation) bool { return o.GetId() == id }) {
		return txn.Errorf(errcode.NotFound, `there is no open obligation %q; "status" lists them`, id)
	}
	_, err = registry.Announce(ctx, log, names, &rkcyv1.Operation{
		Id: uuid.NewString(), TimeMs: time.Now().UnixMilli(), Author: author, Action: registry.ActionSettle,
		Subject: id, Reason: reason, Outcome: "done",
	})
	return err
}

package erasure

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// action is the name of the operation in the audit log.
const action = "erase"

// Config describes a platform. All fields are required unless noted.
type Config struct {
	Log   kafka.Config
	Names topology.Names
	// Targets maps the name of every published storage target to its database.
	Targets map[string]*pg.Target
	// History is true if the platform records a transaction history.
	History bool
	// Wait limits the time for which Erase waits for readers and transactions. Check ignores it.
	Wait time.Duration
	// Auditor records the erasure. Check ignores it.
	Auditor Auditor
	Now     func() time.Time
}

// Auditor writes the audit log; see admin.AuditLog.
type Auditor interface {
	// Begin records the start of an operation.
	Begin(ctx context.Context, reason, action, subject string, scope *rkcyv1.PauseScope) (*rkcyv1.Operation, error)
	// End records its outcome.
	End(ctx context.Context, op *rkcyv1.Operation, outcome string) error
}

// Request names the instances to erase.
type Request struct {
	Concern string
	Keys    []string
	// Reason is recorded in the audit log. It must not contain any of the keys.
	Reason string
	// DryRun runs all checks but changes nothing.
	DryRun bool
}

// Result describes an erasure.
type Result struct {
	Report
	// Transactions counts the transactions in the history that have a step on one of the instances.
	Transactions int
	// Responses counts the responses removed from idempotency records, in all targets.
	Responses int
	// Unseen lists the keys that appear in no transaction in the history. They may be misspelled.
	Unseen []string
}

// platform is an open connection to the platform that a Config describes.
type platform struct {
	Config
	admin     *kafka.Admin
	state     *registry.State
	published *rkcyv1.PlatformConfig
}

// open reads the published configuration, and checks that cfg has all its databases. The caller must close
// the result's admin client.
func open(ctx context.Context, cfg Config) (*platform, error) {
	state, err := registry.Read(ctx, cfg.Log, cfg.Names)
	if err != nil {
		return nil, err
	}
	if state.Current == nil {
		return nil, txn.Errorf(errcode.NotFound, "no platform configuration has been published")
	}
	p := &platform{Config: cfg, state: state, published: state.Current.GetConfig()}
	p.Names = topology.NewNames(p.published)
	for _, name := range p.published.GetStorageTargets() {
		if cfg.Targets[name] == nil {
			return nil, txn.Errorf(errcode.FailedPrecondition,
				"the address of storage target %s is not known; use a platform file that has the addresses of all targets", name)
		}
		at, err := cfg.Targets[name].Position(ctx)
		if err == nil {
			err = at.Check(topology.LogOf(p.published))
		}
		if err != nil {
			return nil, fmt.Errorf("storage target %s: %w", name, err)
		}
	}
	p.admin, err = kafka.NewAdmin(cfg.Log)
	return p, err
}

// Erase removes the data of deleted instances from the history and the idempotency records,
// and reports when the data will have expired from the other stores. It changes nothing, and returns an
// error with errcode.FailedPrecondition, if an instance exists or if a store could keep the data
// indefinitely. If it is interrupted, it can be repeated.
func Erase(ctx context.Context, cfg Config, r Request) (*Result, error) {
	r.Keys = slices.Compact(slices.Sorted(slices.Values(r.Keys)))
	if err := r.check(); err != nil {
		return nil, err
	}
	p, err := open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer p.admin.Close()
	if _, err := topology.ConcernOf(p.published, r.Concern); err != nil {
		return nil, err
	}
	if err := r.checkMismatches(p.state.Mismatches); err != nil {
		return nil, err
	}
	// Reject an unlimited retention before waiting for anything.
	if _, err := p.report(ctx, p.Now(), nil); err != nil {
		return nil, err
	}
	if err := p.awaitLastCopy(ctx, r); err != nil {
		return nil, err
	}
	var mention *rkcyv1.Operation
	// Check waits for the audit entries that contain keys of earlier erasures too, so include them.
	earlier := lastAwaited(p.state.Operations)
	for _, op := range p.state.Operations {
		// Find the last audit entry that mentions a key. Skip the subject and outcome of earlier
		// erasures: they never contain keys, but a count in them could match a numeric key.
		inDescription := op.GetAction() != action && r.appearsIn(op.GetSubject()+" "+op.GetOutcome())
		if op == earlier || inDescription || r.appearsIn(op.GetReason()) {
			mention = op
		}
	}
	result, op := &Result{}, &rkcyv1.Operation{TimeMs: p.Now().UnixMilli()}
	if !r.DryRun {
		if op, err = p.Auditor.Begin(ctx, r.Reason, action, fmt.Sprintf("instances of %s: %d", r.Concern, len(r.Keys)), nil); err != nil {
			return nil, err
		}
	}
	err = p.remove(ctx, r, result)
	if err == nil && !r.DryRun {
		// A database that lacks this ID, such as an earlier backup, is then known to have the data again.
		err = p.eachTarget(func(_ string, t *pg.Target) error { return pg.Eraser{Target: t}.Record(ctx, op.GetId()) })
	}
	if err == nil {
		result.Report, err = p.report(ctx, time.UnixMilli(op.GetTimeMs()), mention)
	}
	result.ID = op.GetId()
	switch {
	case r.DryRun:
	case err != nil: // keep the error text out of the audit log, because it could contain a key
		err = errors.Join(fmt.Errorf("%w; run the command again", err), p.Auditor.End(ctx, op, "failed"))
	default:
		err = p.Auditor.End(ctx, op, outcomeOf(result.Deadline, mention))
	}
	if err != nil {
		return nil, err
	}
	return result, nil
}

func (r Request) check() error {
	if len(r.Keys) == 0 {
		return txn.Errorf(errcode.InvalidArgument, "no instance is named; pass at least one key")
	}
	for _, key := range r.Keys {
		if err := txnlimit.CheckKey(key); err != nil {
			return txn.Errorf(errcode.InvalidArgument, "%w", err)
		}
	}
	if strings.TrimSpace(r.Reason) == "" && !r.DryRun {
		return txn.Errorf(errcode.InvalidArgument, "a reason is required for the audit log")
	}
	if r.appearsIn(r.Reason) {
		return txn.Errorf(errcode.InvalidArgument,
			"the reason contains one of the keys, which would stay in the audit log; refer to a ticket instead")
	}
	return nil
}

// checkMismatches returns an error if one of the instances is named in a mismatch, that is, a difference
// between the log and a database that verification has recorded. Mismatches are kept in the platform topic and
// never expire, so the instance's key would survive the erasure.
func (r Request) checkMismatches(mismatches []*rkcyv1.Mismatch) error {
	for _, m := range mismatches {
		for _, key := range m.GetKeys() {
			if m.GetConcern() == r.Concern && slices.Contains(r.Keys, key) {
				return txn.Errorf(errcode.FailedPrecondition,
					`%[1]s %[2]q is recorded as different in storage target %[3]s, which keeps its key in the platform topic; `+
						`delete it and run "db verify %[1]s", and if this error remains, `+
						`run "instance repair %[1]s KEY --from database"`,
					r.Concern, key, m.GetTarget())
			}
		}
	}
	return nil
}

// appearsIn reports whether text contains one of the keys, either as a Go quoted string or as a whole word,
// with no letter or digit directly before or after it.
func (r Request) appearsIn(text string) bool {
	return slices.ContainsFunc(r.Keys, func(key string) bool {
		if strings.Contains(text, strconv.Quote(key)) { // quoting may have escaped some of its characters
			return true
		}
		word := `(^|[^\pL\pN])` + regexp.QuoteMeta(key) + `($|[^\pL\pN])`
		return strings.Contains(text, key) && regexp.MustCompile(word).MatchString(text) // compiling is slow, so it comes last
	})
}

// remove erases the instances' data from the outcome records of every
// storage target, and counts the affected entries in result. In a dry run it only counts them.
func (p *platform) remove(ctx context.Context, r Request, result *Result) error {
	instances, unseen := make([]history.Instance, len(r.Keys)), map[string]bool{}
	for i, key := range r.Keys {
		instances[i], unseen[key] = history.Instance{Concern: r.Concern, Key: key}, true
	}
	// The transactions are collected from all targets first, because one may have a record that another lacks.
	ids, idempotencyKeys := map[txn.ID]bool{}, map[string]bool{}
	err := p.eachTarget(func(_ string, t *pg.Target) error {
		return history.NewTable(t.Pool()).Naming(ctx, instances, func(id txn.ID, named *rkcyv1.Transaction, steps []*rkcyv1.Step) {
			ids[id] = true
			if key := named.GetIdempotency().GetKey(); key != "" {
				idempotencyKeys[key] = true
			}
			for _, s := range steps {
				if s.GetConcern() == r.Concern {
					delete(unseen, s.GetKey())
				}
			}
		})
	})
	if err != nil {
		return err
	}
	result.Transactions = len(ids)
	if p.History { // without one, every key would look misspelled
		result.Unseen = slices.Sorted(maps.Keys(unseen))
	}
	return p.eachTarget(func(_ string, t *pg.Target) error {
		responses, err := history.NewTable(t.Pool()).Erase(ctx, ids, slices.Collect(maps.Keys(idempotencyKeys)), r.DryRun)
		if err != nil {
			return err
		}
		result.Responses += responses
		return nil
	})
}

// eachTarget calls fn for the published storage targets until it fails.
func (p *platform) eachTarget(fn func(name string, t *pg.Target) error) error {
	for _, name := range p.published.GetStorageTargets() {
		if err := fn(name, p.Targets[name]); err != nil {
			return fmt.Errorf("storage target %s: %w", name, err)
		}
	}
	return nil
}

// Package recovery starts a new log from the primary database; see docs/guide/recovery.md. Most of its
// tests need whole programs, and are the drills in test/recovery.
//
// A recovery first restores a backup and replays the old log, if requested. After these steps the
// primary is still a valid, if lagging, copy of the old log. The recovery then marks the databases as
// diverged, and binds the primary to the new log last. No process starts in between, so an interrupted
// recovery can be repeated.
package recovery

import (
	"context"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/configset"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/backup"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// unfinished is the value of storageapi.Position.Diverged during a recovery.
const unfinished = `a recovery has not finished; run "log recover" again`

// Config describes a recovery.
type Config struct {
	Log      kafka.Config
	Platform platformfile.Config
	// ConfigConcerns lists its config Concerns.
	ConfigConcerns []configset.Definition
	// Migrations holds its migrations, which the primary database must have. It may be nil.
	Migrations fs.FS
	// Targets holds every storage target of the platform, by name.
	Targets map[string]*pg.Target
	// Clone accepts a primary database that is bound to another platform or environment.
	Clone bool
	// DiscardPending drops the database's pending retries, scheduled calls and running sagas instead of resuming
	// them. Clone implies it.
	DiscardPending bool
	// AcceptLoss allows the deletion of an old log that has something which the database lacks. Until implies it.
	AcceptLoss bool
	// UndoErasures accepts a database from before an erasure, which the operator must then repeat.
	UndoErasures bool
	// Backup, if not nil, is restored to the primary database, unless an earlier attempt has already
	// restored it.
	Backup *backup.Backup
	// Replay applies the old log to the primary database before the log is deleted.
	Replay bool
	// Until is the time at which the replay ends. If it is zero, the whole log is replayed.
	Until time.Time
	// Progress is called with a description of each step that may take long.
	Progress func(string)
	// Author and Reason are recorded in the audit log.
	Author, Reason string
}

// Plan is a recovery that can be inspected before it is applied.
type Plan struct {
	// Start is the position of the primary database, or of the backup if Restores is true.
	Start storageapi.Position
	// Restores is true if the primary database is empty, and receives the backup.
	Restores bool
	// Replay is the planned replay of the old log, which advances the primary database from position Plan.Start to
	// position Plan.From. It is nil if the old log is not replayed.
	Replay *writer.Replay
	// From is the position of the primary database from which the new log starts.
	From storageapi.Position
	// Log is the new log.
	Log storageapi.Log
	// Removal lists the topics and groups to delete.
	Removal *rollout.Removal
	// Losses describes what only the old log has.
	Losses Losses
	// NeedsConsent is true if the recovery requires Config.AcceptLoss.
	NeedsConsent bool
	// Resumed lists the IDs of the pending retries and running sagas that continue in the new log.
	Resumed []string
	// Calls is the number of scheduled calls that are kept; see CallCount.
	Calls int64
	// Rebound names the targets that continue with the new log, ending with the primary.
	Rebound []string
	// Stale names the other targets, which need a backup of the recovered primary.
	Stale []string
	// Carried is the state with which the new platform topic begins: the audit log, the pauses, the progress of the
	// schedules, and the obligations that are left to the operator.
	Carried *rkcyv1.PlatformSnapshot
	// Republished names the config Concerns whose instances are published from the backup.
	Republished []string
	// Warnings lists conditions that need the operator's attention, such as a replay that stops early.
	Warnings []string

	cfg       Config
	config    *rkcyv1.PlatformConfig         // of the new log
	old       storageapi.Log                 // the log on the brokers; zero if there is none
	positions map[string]storageapi.Position // by target
	configs   map[string][]proto.Message     // the instances of Republished
	step      string                         // the name of the running pass of the replay
}

// Prepare plans a recovery without changing anything. It returns a FailedPrecondition error if a
// process is running, or if the primary database is not one to recover from.
func Prepare(ctx context.Context, cfg Config) (*Plan, error) {
	admin, err := kafka.NewAdmin(cfg.Log)
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	p := &Plan{cfg: cfg, positions: map[string]storageapi.Position{}}
	limited, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	state, err := registry.Read(limited, cfg.Log, cfg.Platform.Names())
	if err != nil {
		return nil, err
	}
	p.config, err = rollout.FirstConfig(limited, admin, cfg.Platform.WithPublishedCounts(state.Current.GetConfig()))
	if err != nil {
		return nil, err
	}
	p.Log, p.config.Recovered = topology.LogOf(p.config), true
	p.old = topology.LogOf(state.Current.GetConfig())
	if err := p.checkPrimary(ctx); err != nil {
		return nil, err
	}
	if err := p.checkStopped(ctx); err != nil { // a replay needs a log that no longer changes
		return nil, err
	}
	if err := p.Removal.CheckReplacement(ctx, p.config); err != nil {
		return nil, err
	}
	if err := p.planReplay(ctx, state); err != nil {
		return nil, err
	}
	if err := p.chooseTargets(ctx); err != nil {
		return nil, err
	}
	// Check again, now that p.Rebound names the databases.
	if err := p.checkStopped(ctx); err != nil {
		return nil, err
	}
	if err := p.planCarried(ctx, state); err != nil {
		return nil, err
	}
	p.planPauses()
	if err := p.planConfigs(ctx); err != nil {
		return nil, err
	}
	pending, err := p.plannedPending(ctx)
	if err != nil {
		return nil, err
	}
	byConcern, err := p.plannedCalls(ctx)
	if err != nil {
		return nil, err
	}
	var calls int64
	cursors := map[string]*rkcyv1.CallCursor{}
	for concern, n := range byConcern {
		calls += n
		cursors[concern] = &rkcyv1.CallCursor{}
	}
	// Refuse now what would otherwise fail after the databases have been detached.
	if _, err := p.initialState(&rkcyv1.IdempotencyBounds{}, pending, cursors); err != nil {
		return nil, err
	}
	pending = resumable(pending)
	p.Losses, err = findLosses(ctx, cfg.Log, admin, cfg.Platform.Names(), state, p.From, pending)
	if err != nil {
		return nil, err
	}
	if err := p.checkConsent(); err != nil {
		return nil, err
	}
	if p.discards() {
		p.Losses.discard(pending)
		return p, p.discardCalls(ctx, calls)
	}
	p.Resumed, p.Calls = idsOf(pending), calls
	return p, nil
}

// checkConsent sets p.NeedsConsent, and returns an error if the recovery would destroy what the operator could still save.
// A confirmation is not enough for that, because every recovery needs one, and scripts skip it.
func (p *Plan) checkConsent() error {
	// What a stopped broker hides may be a loss too.
	losses := slices.Concat(p.Losses.Known, p.Losses.Unreadable)
	// An interrupted recovery has had the consent, and its old log can no longer be replayed.
	p.NeedsConsent = len(losses) > 0 && p.cfg.Until.IsZero() && p.From.Diverged != unfinished
	if !p.NeedsConsent || p.cfg.AcceptLoss {
		return nil
	}
	remedy := "pass --accept-loss to give that up"
	switch {
	case len(p.Losses.Unreadable) > 0:
		remedy = "start any broker that is down, or " + remedy
	case !p.cfg.Replay && p.old == p.From.Log:
		remedy = `save its transactions with "--until now", or ` + remedy
	}
	return txn.Errorf(errcode.FailedPrecondition, "the old log has data that would be lost: %s; nothing was changed; "+
		"review the loss with --dry-run, and %s", strings.Join(losses, "; "), remedy)
}

// primary returns the name of the primary storage target, and database the target itself.
func (p *Plan) primary() string { return p.cfg.Platform.Primary().GetName() }

func (p *Plan) database() *pg.Target { return p.cfg.Targets[p.primary()] }

// checkPrimary sets p.Start, and checks that the database or backup is bound to a log of this platform.
// A clone may be bound to the log of any platform.
func (p *Plan) checkPrimary(ctx context.Context) error {
	err := p.readPrimary(ctx)
	if p.Start.Log == (storageapi.Log{}) && len(p.Start.Applied) > 0 { // the database has been written, but its position was deleted
		p.Start.Log = storageapi.Log{Platform: p.Log.Platform, Environment: p.Log.Environment, ID: "unknown"}
	}
	switch own := p.Start.Log.Platform == p.Log.Platform && p.Start.Log.Environment == p.Log.Environment; {
	case err != nil:
	case p.Start.Log == storageapi.Log{}:
		err = errUnused
	case !own && !p.cfg.Clone:
		err = p.Start.Check(p.Log)
	}
	if err != nil {
		return fmt.Errorf("storage target %s: %w", p.primary(), err)
	}
	return nil
}

// chooseTargets reads the positions of the other targets, and assigns every target to p.Rebound or
// p.Stale.
func (p *Plan) chooseTargets(ctx context.Context) (err error) {
	primary := p.primary()
	p.positions[primary] = p.From
	for name, target := range p.cfg.Targets {
		// An empty database has no position to read. It keeps the zero position, and so counts as stale.
		if name == primary || target.Dumps().CheckEmpty(ctx) == nil {
			continue
		}
		if err = target.CheckSchema(ctx); err == nil {
			p.positions[name], err = target.Position(ctx)
		}
		if err != nil {
			return fmt.Errorf("storage target %s: %w", name, err)
		}
	}
	for _, t := range p.cfg.Platform.GetStorage().GetTargets() {
		at := p.positions[t.GetName()]
		// The target may belong to the log on the brokers although the primary does not.
		onOtherLog := p.old.ID != "" && at.Log == p.old && p.old != p.From.Log
		// An interrupted recovery may already have bound the target to the log that it published.
		resumed := onOtherLog && p.From.Diverged == unfinished && at.CutNumber == 0 && at.Diverged == ""
		switch {
		case t.GetName() == primary:
		case at.Log == p.From.Log && at.CutNumber > p.From.CutNumber && p.cfg.Until.IsZero():
			// With --until, the operator has chosen to discard later transactions.
			return txn.Errorf(errcode.FailedPrecondition,
				"storage target %s is at cut number %d, so it has transactions that the primary, at %d, lacks; "+
					"make it the primary in the platform file, or remove it from the file to give up those transactions",
				t.GetName(), at.CutNumber, p.From.CutNumber)
		case onOtherLog && at.CutNumber > 0:
			return txn.Errorf(errcode.FailedPrecondition, "storage target %s has transactions of the log on the brokers, "+
				"%s, but the primary would start from another log, %s; "+
				"make it the primary in the platform file, or remove it from the file to give up those transactions",
				t.GetName(), p.old.ID, p.From.Log.ID)
		// Only a database with exactly the primary's transactions can continue. The new log cannot supply what any
		// other one lacks.
		case resumed, at.Log == p.From.Log && at.CutNumber == p.From.CutNumber:
			p.Rebound = append(p.Rebound, t.GetName())
		default:
			p.Stale = append(p.Stale, t.GetName())
		}
	}
	p.Rebound = append(p.Rebound, primary)
	return nil
}

// checkStopped returns an error if a process may be using the log or the databases. It sets Removal.
func (p *Plan) checkStopped(ctx context.Context) error {
	names := p.cfg.Platform.Names()
	removal, err := rollout.PrepareDeletion(ctx, p.cfg.Log, names)
	if err != nil {
		return err
	}
	// The instances of config Concerns are in no database, and the offsets of sources belong to other topics than the
	// log's. Both outlive the log.
	removal.Topics = slices.DeleteFunc(removal.Topics, func(topic string) bool { return topic == names.ConfigTopic() })
	removal.Groups = slices.DeleteFunc(removal.Groups, func(group string) bool { return strings.HasPrefix(group, names.SourceGroup("")) })
	p.Removal = removal
	for _, name := range p.Rebound {
		// If the database is bound to a different log, these brokers cannot show whether its processes have stopped.
		// Check the database for client sessions instead.
		if log := p.positions[name].Log; log != p.old {
			if err := checkUnused(ctx, name, p.cfg.Targets[name], log); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkUnused returns an error if a database has other clients. It allows a few seconds for closed
// sessions to end.
func checkUnused(ctx context.Context, name string, target *pg.Target, log storageapi.Log) error {
	for end := time.Now().Add(3 * time.Second); ; {
		n, err := target.OtherClients(ctx)
		switch {
		case err != nil:
			return fmt.Errorf("storage target %s: %w", name, err)
		case n == 0:
			return nil
		case time.Now().After(end):
			return txn.Errorf(errcode.FailedPrecondition,
				"the database of storage target %s has %d other sessions, so %v may still be using it; "+
					"correct its address, or disconnect all clients, including connection poolers", name, n, log)
		}
		if err := supervise.Sleep(ctx, 250*time.Millisecond); err != nil {
			return err
		}
	}
}

// Apply performs the recovery. After a failure, prepare and apply it again.
func (p *Plan) Apply(ctx context.Context) error {
	if err := p.checkStopped(ctx); err != nil { // a process may have started since Prepare
		return err
	}
	// A recovery does not delete and recreate the config topic or the event topics, so raise their message size
	// limit in place.
	if err := rollout.RaiseMessageLimit(ctx, p.cfg.Log, p.config); err != nil && !kafka.IsDenied(err) {
		return err
	}
	if err := p.preparePrimary(ctx); err != nil {
		return errLogUnchanged(p.primary(), err)
	}
	if err := p.checkCanFinish(ctx); err != nil {
		return err
	}
	detached := storageapi.Position{Log: p.From.Log, CutNumber: p.From.CutNumber, Diverged: unfinished}
	// The primary is detached first and rebound last, so no process can start while any database is in between.
	for _, name := range slices.Backward(p.Rebound) {
		err := p.cfg.Targets[name].Detach(ctx, p.positions[name], detached)
		if err == nil { // if the recovery is interrupted, the next one may no longer find the old platform topic
			err = pg.PlatformCopy{Target: p.cfg.Targets[name]}.Replace(ctx, p.Log.ID, p.Carried)
		}
		if err != nil {
			return errLogUnchanged(name, err)
		}
	}
	op := p.operation(registry.ActionRecover, fmt.Sprintf("new log from the database of %v at %s", p.From.Log, writer.Moment(p.From)))
	err := p.replaceLog(ctx, op)
	if err == nil {
		err = p.publishConfigs(ctx)
	}
	if err == nil {
		err = p.rebind(ctx, detached)
	}
	if err != nil {
		return fmt.Errorf("%w; the platform cannot start until \"log recover\" has been run again", err)
	}
	op.Outcome = "log " + p.Log.ID
	if _, err := registry.Announce(ctx, p.cfg.Log, p.cfg.Platform.Names(), op); err != nil {
		return fmt.Errorf("the platform is recovered and can be started, but the audit log lacks the outcome: %w", err)
	}
	return nil
}

// errLogUnchanged reports the failure of a storage target before the old log has been touched.
func errLogUnchanged(target string, err error) error {
	return fmt.Errorf(`storage target %s: %w; the log is unchanged, so fix the cause and run "log recover" again`, target, err)
}

// checkCanFinish is the last step before anything is destroyed. It repeats the checks of the brokers, because the
// restore and the replay may have taken hours.
func (p *Plan) checkCanFinish(ctx context.Context) error {
	for _, name := range p.Rebound {
		if err := p.cfg.Targets[name].CanRebind(ctx, p.discards()); err != nil {
			return errLogUnchanged(name, err)
		}
	}
	if err := p.Removal.CheckReplacement(ctx, p.config); err != nil {
		return err
	}
	return p.checkStopped(ctx)
}

// operation returns a new entry for the audit log.
func (p *Plan) operation(kind, subject string) *rkcyv1.Operation {
	return &rkcyv1.Operation{
		Id: uuid.NewString(), TimeMs: time.Now().UnixMilli(), Author: p.cfg.Author, Action: kind,
		Subject: subject, Reason: p.cfg.Reason,
	}
}

// replaceLog deletes the old log and creates the new one, with op as its latest operation. It publishes
// the configuration last, so no process can see the log without its initial state.
func (p *Plan) replaceLog(ctx context.Context, op *rkcyv1.Operation) error {
	bounds, err := p.database().KeyBounds(ctx, time.Now())
	if err != nil {
		return err
	}
	pending, err := p.pending(ctx)
	if err != nil {
		return err
	}
	calls, err := p.database().CallCursors(ctx)
	if err != nil {
		return err
	}
	state, err := p.initialState(bounds, pending, calls)
	if err != nil {
		return err
	}
	if err := p.Removal.Apply(ctx); err != nil {
		return err
	}
	admin, err := kafka.NewAdmin(p.cfg.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	if _, err := admin.EnsureTopics(ctx, topology.Topics(p.config)); err != nil {
		return kafka.Unavailable(err)
	}
	if err := p.write(ctx, state); err != nil {
		return err
	}
	if err := registry.Seed(ctx, p.cfg.Log, p.config, p.Carried); err != nil {
		return err
	}
	if _, err := registry.Announce(ctx, p.cfg.Log, p.cfg.Platform.Names(), op); err != nil {
		return err
	}
	return registry.Publish(ctx, p.cfg.Log, &rkcyv1.PlatformVersion{
		Version: 1, Config: p.config, TimeMs: time.Now().UnixMilli(), Author: p.cfg.Author, Reason: p.cfg.Reason,
	})
}

// discards reports whether the database's pending transactions are dropped.
func (p *Plan) discards() bool { return p.cfg.Clone || p.cfg.DiscardPending }

// pending reads the pending transactions of the primary database.
func (p *Plan) pending(ctx context.Context) ([]*rkcyv1.SuspendedVisit, error) {
	return pg.ReadPending(ctx, p.database())
}

// hasEnded reports whether a pending transaction only has to complete its idempotency record. It does so even if the
// others are discarded.
func hasEnded(s *rkcyv1.SuspendedVisit) bool { return s.GetOutcome() != nil }

// resumable returns the pending transactions that have not ended.
func resumable(pending []*rkcyv1.SuspendedVisit) []*rkcyv1.SuspendedVisit {
	return slices.DeleteFunc(slices.Clone(pending), hasEnded)
}

// initialState returns the first records of the new state topics.
func (p *Plan) initialState(
	bounds *rkcyv1.IdempotencyBounds, pending []*rkcyv1.SuspendedVisit, calls map[string]*rkcyv1.CallCursor,
) ([]logrecord.Record, error) {
	r := engine.Recovery{
		Concerns: map[string]*engine.Concern{}, Coordinator: p.config.GetIdempotencyCoordinator(),
		Bounds: bounds,
	}
	if !p.discards() {
		r.Calls = calls
	}
	r.Pending = slices.DeleteFunc(slices.Clone(pending), func(s *rkcyv1.SuspendedVisit) bool { return p.discards() && !hasEnded(s) })
	if err := checkSizes(r.Pending, topology.MessageBytes(p.config)); err != nil {
		return nil, err
	}
	names := topology.NewNames(p.config)
	for _, c := range p.config.GetConcerns() {
		r.Concerns[c.GetName()] = &engine.Concern{
			Topics:      engine.Topics{Process: names.ProcessTopic(c.GetName()), State: names.StateTopic(c.GetName())},
			Partitions:  c.GetPartitions(),
			Partitioner: topology.PartitionerOf(c),
		}
	}
	records, err := r.Records()
	if err != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"%w; use the program and the platform file that wrote the database, or pass --discard-pending", err)
	}
	return records, nil
}

// checkSizes returns an error if pending transactions are too large for a message limit.
func checkSizes(pending []*rkcyv1.SuspendedVisit, messageBytes int) error {
	limit := txnlimit.RecordBytes(messageBytes)
	large := slices.DeleteFunc(slices.Clone(pending), func(s *rkcyv1.SuspendedVisit) bool {
		// Count only the transaction and the steps of a saga, without their errors. The engine does not limit the other
		// fields, so with them a valid transaction could exceed the limit even if the limit has not changed.
		size := proto.Size(s.GetVisit().GetTxn())
		for _, step := range s.GetVisit().GetSaga().GetSteps() {
			size += proto.Size(step) - proto.Size(step.GetResult().GetError())
		}
		return size <= limit
	})
	if len(large) == 0 {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"pending transactions may have at most %d bytes while kafka.max_message_bytes is %d, but these have more: %s; "+
			"raise that setting, delete their rows from rkcy_pending, or pass --discard-pending to drop all pending transactions",
		limit, messageBytes, strings.Join(idsOf(large), ", "))
}

// write appends records to the new log.
func (p *Plan) write(ctx context.Context, records []logrecord.Record) error {
	producer, err := kafka.NewProducer(p.cfg.Log)
	if err != nil {
		return err
	}
	defer producer.Close()
	if _, err := producer.DeliverPaced(ctx, records); err != nil {
		return kafka.Unavailable(err)
	}
	return nil
}

// rebind binds the databases in p.Rebound to the new log. They must be at the position given by detached, in which
// they are marked as diverged. The primary comes last, and its database transaction is the commit point of the
// recovery.
func (p *Plan) rebind(ctx context.Context, detached storageapi.Position) error {
	for _, name := range p.Rebound {
		if err := p.cfg.Targets[name].Rebind(ctx, detached, p.Log, p.discards()); err != nil {
			return fmt.Errorf("storage target %s: %w", name, err)
		}
	}
	return nil
}

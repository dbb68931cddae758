// Package maintenance runs the periodic tasks of a platform as a whole: it deletes records and topics
// that are no longer needed, renews the offsets of idle change handlers, fences members that ignore a
// published version and edges that have lost their sessions, resolves overdue locks, and restores topic settings.
//
// Every eligible process calls Run, but only the maintenance leader acts. The election is not
// exclusive, so each task must be safe when two processes run it at once.
package maintenance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// interval is the time from the end of a round to the start of the next.
	interval = time.Minute
	// rechecks is the number of checks between two rounds; see awaitRound.
	rechecks = 3
	// taskTimeout bounds each task.
	taskTimeout = 30 * time.Second
	// maxPlatformRecords is the number of records at which the platform topic is compacted into a
	// snapshot.
	maxPlatformRecords = 1000
	// maxAuditSubject limits the subject of an audit entry, in bytes.
	maxAuditSubject = 1000
)

// Config configures a Worker. All fields are required unless noted.
type Config struct {
	Log    kafka.Config
	Router *topology.Router
	// Member is the ID of this process in the platform topic.
	Member string
	// State returns the latest state of the platform topic. It must not return nil.
	State func() *registry.State
	// Author is the name recorded in the fences that this process writes.
	Author string
	// Targets are the storage targets in the local platform file. Their changes are retained even if
	// the published version does not list them.
	Targets     []string
	Operator    Operator
	Checkpoints Checkpoints
	// RenewOffsets commits a change handler's offsets in a storage topic again, so that they do not
	// expire.
	RenewOffsets func(ctx context.Context, c *rkcyv1.ConcernConfig, handler, topic string) error
	// Processor is true if this process owns partitions, and thus trims their state topics.
	Processor bool
	// Report publishes a maintenance stall in the member record. A nil argument clears the stall.
	Report func(*rkcyv1.Problem)
	// Failed, if set, is told of each task that fails.
	Failed func(task string)
	Logger *slog.Logger
}

// Operator performs audited operations; see admin.Service.
type Operator interface {
	// Begin records the start of an operation in the audit log.
	Begin(ctx context.Context, reason, action, subject string, scope *rkcyv1.PauseScope) (*rkcyv1.Operation, error)
	// End records its outcome.
	End(ctx context.Context, op *rkcyv1.Operation, outcome string) error
	// ResolveLocks releases the locks in the given process partitions that belong to transactions with a recorded
	// outcome.
	ResolveLocks(ctx context.Context, partitions []logrecord.TopicPartition) error
}

// Worker runs the maintenance tasks. It is not safe for concurrent use.
type Worker struct {
	cfg   Config
	admin *kafka.Admin

	// late is empty if this process was not the leader in the previous round.
	late lateMembers
	// renewals holds the time of the last renewal for each idle change handler, by consumer group.
	renewals map[string]time.Time
	// journalEnds are the end offsets of the journals in the previous round.
	journalEnds map[logrecord.TopicPartition]int64
	// denied is the stall that checkDeletion has reported, or nil.
	denied *rkcyv1.Problem
	// deniedAsLeader is true if the brokers denied DeleteRecords in the last conclusive check of the topics
	// that only the maintenance leader trims. checkDeletion uses it to ignore a single denial.
	deniedAsLeader bool
}

// New returns a Worker that uses admin, which the caller closes.
func New(cfg Config, admin *kafka.Admin) *Worker { return &Worker{cfg: cfg, admin: admin} }

// Run runs a round at once and then every minute, until ctx is done.
func Run(ctx context.Context, cfg Config) error {
	admin, err := kafka.SharedAdmin(cfg.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	w := New(cfg, admin)
	for round := 1; ; round++ {
		w.Round(ctx, round)
		if !w.awaitRound(ctx, interval) {
			return nil
		}
	}
}

// awaitRound waits for the given time, and returns false if ctx is done first. In the meantime it watches for late
// members that catch up. It also repeats checkDeletion while the brokers deny DeleteRecords, so that an operator soon
// sees whether the remedy has worked.
func (w *Worker) awaitRound(ctx context.Context, wait time.Duration) bool {
	pause := wait / (rechecks + 1)
	for range rechecks {
		if supervise.Sleep(ctx, pause) != nil {
			return false
		}
		w.try(ctx, "check late members", w.forgiveRecovered)
		if w.denied != nil {
			leader, known := w.isLeader(ctx)
			w.checkDeletion(ctx, leader, known)
		}
	}
	return supervise.Sleep(ctx, pause) == nil
}

// Round runs the tasks once if this process is the leader. Rounds are numbered from 1. A task that
// fails is logged, and does not stop the others.
func (w *Worker) Round(ctx context.Context, round int) {
	leader, known := w.isLeader(ctx)
	w.checkDeletion(ctx, leader, known)
	if !leader {
		w.late = lateMembers{} // if this process leads again, give late members a full round to acknowledge
		return
	}
	w.try(ctx, "compact the platform topic", w.compactPlatformTopic)
	w.try(ctx, "renew the offsets of idle change handlers", w.renewIdleOffsets)
	w.TrimTopics(ctx, time.Now())
	w.try(ctx, "trim journals", w.TrimJournals)
	w.try(ctx, "delete the topics of retired generations", func(ctx context.Context) error {
		return w.DeleteRetired(ctx, w.cfg.Router.Config(), w.targets(), time.Now())
	})
	w.try(ctx, "delete the data of failed repartitionings", func(ctx context.Context) error { return w.DeleteAbandoned(ctx, time.Now()) })
	w.try(ctx, "fence late members", w.fenceLateMembers)
	w.try(ctx, "resolve overdue locks", w.resolveLocks)
	if round > 1 { // skip the first round: a process often starts while "platform update" is changing the settings
		w.try(ctx, "restore topic settings", w.RestoreSettings)
	}
}

// try runs a task with a timeout and logs its error. It logs nothing if the process is stopping, or if the
// error is a DeleteRecords denial that checkDeletion has already found.
func (w *Worker) try(ctx context.Context, action string, task func(context.Context) error) {
	limited, cancel := context.WithTimeout(ctx, taskTimeout)
	defer cancel()
	if err := task(limited); err != nil && ctx.Err() == nil && (!w.isDenied() || !errors.Is(err, kafka.ErrDeleteDenied)) {
		w.cfg.Logger.Warn("cannot "+action+"; retrying in a later round", "error", err)
		if w.cfg.Failed != nil {
			w.cfg.Failed(action)
		}
	}
}

// isLeader reports whether this process is the maintenance leader. If the live members cannot be listed, the
// leader is unknown, and both results are false.
func (w *Worker) isLeader(ctx context.Context) (leader, known bool) {
	w.try(ctx, "determine the maintenance leader", func(ctx context.Context) error {
		alive, err := registry.Alive(ctx, w.admin, w.cfg.Router.Names())
		known = err == nil
		leader = known && w.cfg.State().MaintenanceLeader(alive).GetId() == w.cfg.Member
		return err
	})
	return leader, known
}

// targets returns the storage targets in the published version or in the platform file.
func (w *Worker) targets() []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(w.cfg.Router.Config().GetStorageTargets(), w.cfg.Targets))))
}

func (w *Worker) compactPlatformTopic(ctx context.Context) error {
	_, err := registry.Compact(ctx, w.cfg.Log, w.cfg.Router.Names(), maxPlatformRecords, time.Now())
	return err
}

// resolveLocks releases overdue locks whose transactions have a recorded outcome.
func (w *Worker) resolveLocks(ctx context.Context) error {
	var overdue []logrecord.TopicPartition
	for _, m := range w.cfg.State().Members() {
		for _, s := range m.GetProblems() {
			if !health.LockOverdue.Is(s) {
				continue
			}
			for _, p := range s.GetPartitions() {
				if tp := (logrecord.TopicPartition{
					Topic: w.cfg.Router.Names().ProcessTopic(s.GetConcern()), Partition: p,
				}); !slices.Contains(overdue, tp) {
					overdue = append(overdue, tp)
				}
			}
		}
	}
	if len(overdue) == 0 {
		return nil
	}
	return w.cfg.Operator.ResolveLocks(ctx, overdue)
}

// RestoreSettings gives the topics the settings that the published version and their replicas call for, and records any
// correction in the audit log; see rollout.Drift.
func (w *Worker) RestoreSettings(ctx context.Context) error {
	drift, err := rollout.Drift(ctx, w.admin, w.cfg.Router.Config())
	// Do not restore the maximum message size; leave that to "platform update". If the brokers do not allow
	// the published size, they would reject the whole request in every round, and the other settings would
	// never be restored.
	for topic, config := range drift {
		delete(config, kafka.SettingMessageBytes)
		if len(config) == 0 {
			delete(drift, topic)
		}
	}
	if err != nil || len(drift) == 0 {
		return err
	}
	var settings []string
	for _, topic := range slices.Sorted(maps.Keys(drift)) {
		for _, name := range slices.Sorted(maps.Keys(drift[topic])) {
			settings = append(settings, fmt.Sprintf("%s %s=%s", topic, name, cmp.Or(drift[topic][name], "(default)")))
		}
	}
	subject := strings.Join(settings, ", ")
	w.cfg.Logger.Warn("restoring topic settings that differ from the published version", "settings", subject)
	const reason = "with their current settings, the topics could lose needed records or keep obsolete ones"
	op, err := w.cfg.Operator.Begin(ctx, reason, "restore settings", subject[:min(len(subject), maxAuditSubject)], nil)
	if err != nil {
		return err
	}
	if err := w.admin.AlterTopics(ctx, drift); err != nil {
		return err
	}
	return w.cfg.Operator.End(ctx, op, "done")
}

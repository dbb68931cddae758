package writer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Writer.
type Config struct {
	// Stream configures the Kafka clients.
	Stream kafka.Config
	// Published returns the current configuration of the platform.
	Published func() *rkcyv1.PlatformConfig
	// State returns the latest state of the platform topic, for the phases of the indexes. Default: it has none.
	State func() *registry.State
	// Target is the database to write to. If it is an IndexedTarget, the writer also backfills it.
	Target storageapi.Target
	// TargetName is the name of the target in the platform file.
	TargetName string
	// TracerProvider and MeterProvider, if set, receive the spans and metrics of updates.
	TracerProvider trace.TracerProvider
	MeterProvider  metric.MeterProvider
	// FlowControl makes the writer slow down new writes while the target is overloaded. It is for the primary target.
	FlowControl bool
	// BatchMax is the number of changes at which an update is written without waiting for more, however fast the target
	// is; see updateSizer. An update can be larger, because it never divides a cut number. Default 100,000.
	BatchMax int
	// BatchBytes is like BatchMax, for the size of the changes in bytes. Default 32 MiB.
	BatchBytes int
	// Linger is the minimum time between updates that are not full, so that an instance that
	// changes several times is written once. A change that follows an idle period is written
	// immediately. Under load the interval grows by Linger for every 1,000 changes in the last
	// update, up to four times Linger, unless that update took longer. Default 100 ms.
	Linger time.Duration
	// ApplyTimeout limits the duration of an update within BatchMax and BatchBytes. A larger
	// update gets proportionally more time, and each timeout doubles the next. Default 30 s.
	ApplyTimeout time.Duration
	// StopTimeout limits how long an update in progress may continue after Run's context ends.
	// Default 5 s.
	StopTimeout time.Duration
	// RetryMax is the maximum backoff between attempts to write. Default 2 s.
	RetryMax time.Duration
	// SessionTimeout is the consumer group's session timeout. Default 6 s.
	SessionTimeout time.Duration
	// Process is kafka.GroupConfig.Process. With it, others can remove the writer from its group after a crash.
	Process string
	Logger  *slog.Logger
}

// WithDefaults returns a copy of c with zero fields set to their defaults.
func (c Config) WithDefaults() Config {
	if c.State == nil {
		c.State = func() *registry.State { return &registry.State{} }
	}
	c.BatchMax = cmp.Or(c.BatchMax, 100_000)
	c.BatchBytes = cmp.Or(c.BatchBytes, 32<<20)
	c.Linger = cmp.Or(c.Linger, 100*time.Millisecond)
	c.StopTimeout = cmp.Or(c.StopTimeout, 5*time.Second)
	c.ApplyTimeout = cmp.Or(c.ApplyTimeout, 30*time.Second)
	c.RetryMax = cmp.Or(c.RetryMax, 2*time.Second)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return c
}

// Validate returns an error that lists every invalid field.
func (c Config) Validate() error {
	var errs []error
	if c.Published == nil || c.Target == nil || c.TargetName == "" {
		errs = append(errs, errors.New("the fields Published, Target and TargetName are required"))
	}
	if c.BatchMax < 0 || c.BatchBytes < 0 || c.Linger < 0 || c.ApplyTimeout < 0 || c.StopTimeout < 0 || c.RetryMax < 0 {
		errs = append(errs, errors.New("limits and timeouts must not be negative"))
	}
	return errors.Join(errs...)
}

const (
	// heartbeatInterval is the time between heartbeats. A writer that stands by learns from one that the active writer is
	// gone, and lists wait meanwhile.
	heartbeatInterval = 250 * time.Millisecond
	// positionInterval is how often an idle writer reads the target's position, to notice a restore.
	positionInterval = time.Second
	// checkInterval is how often a writer repeats Check, to notice a log that was truncated.
	checkInterval = 10 * time.Second
	// checkTimeout bounds such a check, during which nothing is written.
	checkTimeout = 4 * time.Second
	// maxReports is the number of unconsumed reports at which a writer stops reading more.
	maxReports = 10_000
)

// Writer applies the changes of a platform to one target. It retries indefinitely while the database
// is unavailable, and never skips a change. Only Status is safe for concurrent use.
type Writer struct {
	cfg   Config
	names topology.Names
	// cutTopic is the partition of the cut topic.
	cutTopic  logrecord.TopicPartition
	telemetry *instruments
	status    statusBoard
	flow      flowBoard
	// active is true while the group has assigned the cut topic to this writer.
	active atomic.Bool
	// caughtUp is the position at which the session has caught up with the log, or nil if it has not.
	caughtUp atomic.Pointer[storageapi.Position]
	// wakeValues tells watchValues that caughtUp has been set.
	wakeValues chan struct{}

	// The remaining fields belong to the goroutine that calls Run.

	group *kafka.Group
	admin *kafka.Admin
	// session is nil while the writer stands by, and after a failure.
	session *session
	size    updateSizer
	// endOfReports is the end offset that the cut topic had when the session began.
	endOfReports int64
	// reading is true while the group fetches the cut topic.
	reading bool
	// outage tracks transient failures of the target, such as an unreachable database. blockage tracks all other
	// failures, which retrying may not fix, such as an unreadable log or an update that the target rejects as a
	// whole.
	outage, blockage backoff
	// nextPosition and nextCheck are the times of the next periodic checks.
	nextPosition, nextCheck time.Time
	// uncommitted holds the applied offsets that have not yet been committed to the consumer group.
	uncommitted map[logrecord.TopicPartition]kafka.Position
	commitRetry backoff
}

// New returns a writer. Call Run to start it.
func New(cfg Config) (*Writer, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("storage writer: %w", err)
	}
	names := topology.NewNames(cfg.Published())
	telemetry, err := newInstruments(cfg, names.TargetGroup(cfg.TargetName))
	if err != nil {
		return nil, fmt.Errorf("storage writer: %w", err)
	}
	return &Writer{
		cfg: cfg, names: names, cutTopic: logrecord.TopicPartition{Topic: names.CutTopic()}, telemetry: telemetry,
		wakeValues: make(chan struct{}, 1), status: statusBoard{counts: map[string]Status{}},
		uncommitted: map[logrecord.TopicPartition]kafka.Position{}, size: updateSizer{limit: firstUpdateChanges},
	}, nil
}

// Run writes changes until ctx ends, and then finishes the update in progress and leaves the group.
// It may be called only once.
func (w *Writer) Run(ctx context.Context) (err error) {
	w.admin, err = kafka.SharedAdmin(w.cfg.Stream)
	if err != nil {
		return fmt.Errorf("storage writer: %w", err)
	}
	defer w.admin.Close()
	w.group, err = kafka.NewGroup(w.cfg.Stream, kafka.GroupConfig{
		Group: w.names.TargetGroup(w.cfg.TargetName), Topics: []string{w.cutTopic.Topic},
		Partitions: map[string]int32{w.cutTopic.Topic: 1}, SessionTimeout: w.cfg.SessionTimeout,
		Process: w.cfg.Process, HeartbeatInterval: heartbeatInterval,
	}, w)
	if err != nil {
		return fmt.Errorf("storage writer: %w", err)
	}
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	background.Go(func() { w.watchRejected(ctx) })
	if target, ok := w.cfg.Target.(IndexedTarget); ok {
		background.Go(func() { w.watchValues(ctx, target) })
	}
	if w.cfg.FlowControl {
		background.Go(func() { w.watchFlow(ctx) })
	}
	for ctx.Err() == nil {
		if err := w.step(ctx); err != nil {
			return errors.Join(fmt.Errorf("storage writer: %w", err), w.group.Close())
		}
	}
	w.commit() // the offsets of the last update, which let the processors evict its instances
	return w.group.Close()
}

// Assigned implements kafka.Listener.
func (w *Writer) Assigned(tps []logrecord.TopicPartition) { w.active.Store(len(tps) > 0) }

// Revoked implements kafka.Listener.
func (w *Writer) Revoked([]logrecord.TopicPartition, bool) {
	w.active.Store(false)
	w.endSession()
	w.reading, w.outage, w.blockage = false, backoff{}, backoff{}
	clear(w.uncommitted) // they could overwrite the newer ones of the next writer
	w.publish()
}

// step runs one iteration of the main loop. It returns only errors of the group.
func (w *Writer) step(ctx context.Context) error {
	if err := w.pollReports(ctx); err != nil {
		return err
	}
	backingOff := !w.outage.due() || !w.blockage.due()
	if w.active.Load() && !backingOff && ctx.Err() == nil { // a writer that stands by only polls its group
		w.handle(ctx, w.work(ctx))
	}
	w.commit()
	w.publish()
	return nil
}

// pollReports reads the cut topic. It polls even while it wants no reports, so that the member stays
// in its group.
func (w *Writer) pollReports(ctx context.Context) error {
	wait := pollWait
	// During a backoff the session does no work, so its shorter waits would make the loop spin.
	if w.session != nil && w.outage.due() && w.blockage.due() {
		wait = w.session.wait()
	}
	// While the target is down, the reports would pile up in memory.
	want := w.session != nil && len(w.session.reports) < maxReports
	if want != w.reading {
		set := w.group.Pause
		w.reading = want
		if want {
			set = w.group.Resume
		}
		if err := set(w.cutTopic); err != nil {
			return err
		}
	}
	reports, err := w.group.Poll(ctx, maxReports, wait)
	if w.session != nil { // the poll may have ended the session
		w.session.reports = append(w.session.reports, reports...)
	}
	return err
}

// targetError is a failure of the target, as opposed to one of the log.
type targetError struct{ error }

func (e targetError) Unwrap() error { return e.error }

// work advances the session by one step, and starts one if there is none.
func (w *Writer) work(ctx context.Context) error {
	if last := w.session; last == nil || last.stalled || last.tooLarge {
		w.endSession()
		if err := w.startSession(ctx); err != nil {
			return err
		}
		if last != nil && last.stalled {
			w.session.reach = w.endOfReports
		}
	}
	s := w.session
	if err := w.recheck(ctx); err != nil {
		return err
	}
	w.noteCaughtUp()
	if err := s.prepare(ctx); err != nil {
		return err
	}
	if s.update == nil {
		// Normally only a successful update clears a failure. An idle writer has no update to try, so it clears
		// the failure here. After a blockage it first waits for RetryMax, because a new session looks idle until
		// it has fetched the record on which the previous session failed.
		if w.isIdle() && (w.blockage.ok() || time.Since(s.began) > w.cfg.RetryMax) {
			w.recovered()
		}
		return nil
	}
	w.publish() // the update may stall, and the lag must show meanwhile
	// The update stays in the session. If the failed attempt has committed after all, the retry finds the position
	// changed, and starts a new session.
	if err := w.apply(ctx, s.update); err != nil {
		s.stalled = errors.Is(err, storageapi.ErrTooManyRejected)
		return targetError{err}
	}
	w.recovered()
	u := s.update
	_, changes := s.covered(u)
	w.status.count(changes)
	err := s.applied()
	s.backlog.drop(s.position.Applied)
	w.stage(u.To.Applied)                             // even if the session ends, because the update has been written
	w.nextPosition = time.Now().Add(positionInterval) // the update has just compared the position
	return err
}

// startSession loads the target's position, checks it against the log, and starts to read there. It
// binds a new database to the log.
func (w *Writer) startSession(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.ApplyTimeout)
	defer cancel()
	// After a failover the former primary may still answer. The target must know the latest timeline before it reads.
	if _, err := FollowWriters(ctx, w.admin, w.names, w.cfg.TargetName, w.cfg.Target); err != nil {
		return err
	}
	at, err := w.cfg.Target.Position(ctx)
	if err != nil {
		return targetError{err}
	}
	w.session, err = newSession(w, at)
	if err != nil {
		return err
	}
	w.flow.setPosition(at.Applied)
	config := w.cfg.Published()
	if err := check(ctx, w.session.checker, config, at); err != nil {
		return err
	}
	if at.Log == (storageapi.Log{}) { // a new database; from now on it refuses any other log
		w.session.position.Log = topology.LogOf(config)
		if err := w.cfg.Target.Apply(ctx, storageapi.Update{To: storageapi.Position{Log: topology.LogOf(config)}}); err != nil {
			w.endSession() // handle keeps the session after a failure of the target, but this one is only half started
			return targetError{err}
		}
	}
	ends, err := w.admin.EndOffsets(ctx, []logrecord.TopicPartition{w.cutTopic})
	if err != nil {
		return err
	}
	if err := w.stageAll(ctx); err != nil {
		return err
	}
	w.endOfReports, w.reading = ends[w.cutTopic], true
	w.nextPosition, w.nextCheck = time.Now().Add(positionInterval), time.Now().Add(checkInterval)
	w.cfg.Logger.Debug("storage session started", "cut_number", at.CutNumber)
	// The database's position decides where to resume, not the group's offset, which is wrong after a restore.
	return w.group.Start(w.cutTopic, w.session.frontier.Next())
}

func (w *Writer) endSession() {
	if w.session != nil {
		w.session.follower.Close()
		w.session.checker.Close()
		w.session = nil
		w.caughtUp.Store(nil)
	}
}

// recheck periodically checks that neither the database nor the log has gone back in time.
func (w *Writer) recheck(ctx context.Context) error {
	s := w.session
	ctx, cancel := context.WithTimeout(ctx, w.cfg.ApplyTimeout)
	defer cancel()
	// An update compares the position itself. An idle writer would never notice that a backup was restored.
	if s.update == nil && time.Now().After(w.nextPosition) {
		at, err := w.cfg.Target.Position(ctx)
		if err != nil {
			return targetError{err}
		}
		moved := at.Log != s.position.Log || at.CutNumber != s.position.CutNumber
		if moved || at.Diverged != "" { // the next session's check finds out which
			return storageapi.ErrStale
		}
		if err := w.advanceMarks(ctx, at); err != nil {
			return targetError{err}
		}
		w.nextPosition = time.Now().Add(positionInterval)
	}
	// A failed offset commit makes the check due, and without its backoff would repeat it in every iteration.
	if time.Now().Before(w.nextCheck) || !w.commitRetry.due() {
		return nil
	}
	defer func() { w.nextCheck = time.Now().Add(checkInterval) }()
	ctx, cancel = context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	err := check(ctx, s.checker, w.cfg.Published(), s.position)
	if txn.CodeOf(err) == errcode.FailedPrecondition {
		// The log and the database disagree; any other error must not stop the writing.
		return err
	}
	if err == nil {
		err = w.stageAll(ctx)
	}
	if err != nil { // the brokers are unavailable, which the status command reports
		w.cfg.Logger.Debug("cannot check the log", "error", err)
	}
	return nil
}

// apply writes an update. After ctx ends, it lets the transaction finish for up to StopTimeout.
func (w *Writer) apply(ctx context.Context, u *storageapi.Update) error {
	for i, b := range u.Batches {
		// The table of a deleted index may be gone. Its records without a key belong to transactions, and are still needed.
		if topology.DeletedIndex(w.cfg.Published(), b.Partition.Concern) != nil {
			u.Batches[i].Changes = slices.DeleteFunc(b.Changes, func(c *rkcyv1.Change) bool { return c.GetKey() != "" })
		}
	}
	u.Indexes = w.indexPhases(u.To.CutNumber) // after the loop, so that it lists every index whose changes are left out
	// A cut cannot be divided, so it can be of any size.
	batches := max(countChanges(u)/w.cfg.BatchMax, countBytes(u)/w.cfg.BatchBytes, 1)
	timeout := (w.cfg.ApplyTimeout * time.Duration(batches)) << w.size.doublings
	applyCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		select {
		case <-time.After(w.cfg.StopTimeout):
			cancel()
		case <-applyCtx.Done():
		}
	})()
	changes, _ := w.session.covered(u)
	began := time.Now()
	w.flow.beginUpdate(changes)
	stop := w.session.readAhead()
	err := w.cfg.Target.Apply(applyCtx, *u)
	took, timedOut := time.Since(began), applyCtx.Err() != nil
	stop()
	w.flow.endUpdate(u, changes, err)
	w.telemetry.recordUpdate(u, &w.session.backlog, began, err)
	if err == nil {
		w.size.succeeded(changes, took)
		w.session.nextCut = time.Now().Add(pauseAfter(countChanges(u), took, w.cfg.Linger))
		return nil
	}
	// An update that is refused at once, for what it contains, or by a database that is down, would fail at any size.
	atOnce := took < time.Second && !timedOut
	refused := atOnce || errors.Is(err, storageapi.ErrPermanent) || errors.Is(err, storageapi.ErrStale)
	if refused || !w.targetAnswers(ctx) {
		return err
	}
	w.session.tooLarge = w.size.failed(changes, timedOut)
	if timedOut {
		return fmt.Errorf("%w: %d changes in %v: %w", ErrUpdateTimeout, changes, timeout, err)
	}
	return err
}

// ErrUpdateTimeout is wrapped by Status.Outage if the database answers, but has not finished the last update in time.
var ErrUpdateTimeout = errors.New("the database has not finished an update in time")

func (w *Writer) targetAnswers(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	_, err := w.cfg.Target.Position(ctx)
	return err == nil
}

// handle processes the error, if any, that Writer.work returned. Depending on its cause, it ends the session,
// marks the database as diverged, or records the failure so that the next attempt is delayed.
func (w *Writer) handle(ctx context.Context, err error) {
	_, ofTarget := errors.AsType[targetError](err)
	switch {
	case err == nil, ctx.Err() != nil:
	case errors.Is(err, errRestart):
		w.endSession()
	case errors.Is(err, storageapi.ErrStale): // nothing is wrong with the target, so there is no backoff
		w.cfg.Logger.Warn("the position of the database has changed, " +
			"because it was restored or another writer has advanced it; resuming from there")
		w.endSession()
	case ofTarget && !errors.Is(err, storageapi.ErrPermanent): // keep the session, so that its changes need not be read again
		isNew := w.outage.fail(w.cfg.RetryMax, err)
		if errors.Is(err, ErrUpdateTimeout) {
			w.cfg.Logger.Warn("the storage target is slow, or a table is locked; retrying with fewer changes and more time", "error", err)
		} else if isNew {
			w.cfg.Logger.Warn("the storage target is unavailable; retrying", "error", err)
		}
	default:
		if errors.Is(err, consistentcut.ErrDiverged) {
			w.markDiverged(ctx, err)
		}
		if !ofTarget { // if the target rejected the update, keep the session, which knows how to retry it
			w.endSession()
		}
		w.endOutage() // the blockage is now the reason, and status should not also show an old outage
		isNew := w.blockage.fail(w.cfg.RetryMax, err)
		if isNew {
			w.cfg.Logger.Error("the storage worker is blocked; retrying", "error", err)
		}
	}
}

// markDiverged records in the database that the log has lost records. The evidence may disappear as
// the log grows, but the mark stops every process until an operator recovers the platform. If it
// cannot be written, the next session finds the evidence again.
func (w *Writer) markDiverged(ctx context.Context, evidence error) {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.ApplyTimeout)
	defer cancel()
	at := w.session.position
	at.Diverged, at.Applied = evidence.Error(), nil       // the update moves no offset
	if e, ok := errors.AsType[*txn.Error](evidence); ok { // it comes from Check, and names the remedy
		at.Diverged = e.Message
	} else {
		at.Diverged += "; " + storageapi.RecoverRemedy
	}
	if err := w.cfg.Target.Apply(ctx, storageapi.Update{From: at.CutNumber, To: at}); err != nil {
		w.cfg.Logger.Warn("cannot mark the database as diverged", "error", err)
	}
}

// recovered ends the current failures, once an update has succeeded or nothing is left to write.
func (w *Writer) recovered() {
	if !w.blockage.ok() {
		w.cfg.Logger.Info("the storage worker has resumed")
	}
	w.blockage = backoff{}
	w.endOutage()
}

func (w *Writer) endOutage() {
	if !w.outage.ok() {
		w.cfg.Logger.Info("the storage target is available again")
	}
	w.outage = backoff{}
}

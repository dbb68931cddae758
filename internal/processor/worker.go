package processor

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

const (
	// tickInterval is the longest that a worker waits for an event. It is therefore the resolution of timers and lock
	// deadlines.
	tickInterval = 50 * time.Millisecond
	// idleTickInterval replaces tickInterval once a worker has had nothing to do, or to wait for, for idleAfter.
	idleTickInterval = 250 * time.Millisecond
	idleAfter        = 3 * time.Second
)

// maxIteration is the time after which a worker interrupts a series of new requests, to commit what it has done and to take
// the messages of other workers. Their senders cannot respond to anyone until then, and the transactions hold locks.
const maxIteration = 10 * time.Millisecond

// minShares gives every Concern at least the capacity of four partitions.
const minShares = 4

// sendTimeout is the time within which the brokers must acknowledge a record. After that, the
// worker treats the commit as failed and restores its partitions.
//
// It must outlast the replacement of a crashed broker, or a restore would prolong that outage. By default, Kafka takes
// 9 s to notice the crash (broker.session.timeout.ms), and about 4 s more if the broker was also the active controller.
const sendTimeout = 20 * time.Second

// finishWait is the time that a stopping worker has to finish its work. It can be shorter than sendTimeout, because the
// next owner treats an abandoned commit like one that a crash has interrupted.
const finishWait = 15 * time.Second

// worker runs a share of the processor's partitions. Its poll loop passes input to the engine and the
// engine's batches to the commit pipeline, and it coordinates its parts when partitions move.
//
// The loop runs on the worker goroutine, which also runs command handlers and the assigner's callbacks.
// That role passes to a new goroutine when a handler is abandoned; see supervise.
type worker struct {
	p   *Processor
	cfg Config
	// first is set for the worker that lends its Kafka clients to the processor's background work.
	first bool

	// These components are set once and never replaced. Each documents which goroutines may use its
	// fields.
	member       *member
	poller       *poller
	pipeline     *commitPipeline
	checkpointer *checkpointer
	restorer     *restorer
	calls        *callRunner
	database     *database
	reporter     *cutReporter
	recorder     *stepRecorder
	watchdog     watchdog
	stalls       stallSet
	pace         pace
	status       workerStatus

	intake
	// callbacks carries functions from the assigner to the worker goroutine.
	callbacks chan func()
	// released is closed once the worker has stopped and released its partitions.
	released chan struct{}

	// The remaining fields belong to the worker goroutine.

	// engine holds the state of the running partitions. The restart method replaces it.
	engine *engine.Engine
	// paused is the set of pauses that the worker has applied.
	paused *PauseSet
	// stopped is the set of partitions in which an invariant of the engine was violated.
	stopped map[logrecord.TopicPartition]bool
	// fetched maps each process partition to the offset after the last record polled from it.
	fetched map[logrecord.TopicPartition]int64
	// lastEvent is when the worker last had input, or a result of background work.
	lastEvent time.Time
	// failures tracks failed commits in order to report a stall.
	failures commitFailures
}

// intake carries records from Processor.Submit to the worker goroutine.
type intake struct {
	// submissions has the requests of edges, and relayed the messages of other workers.
	submissions, relayed chan []*engine.Submission
	// waiters wait for the results of the local edge's submissions, and finish its calls.
	waiters goroutines
	// served changes whenever the worker runs requests after a new commit. Any goroutine may load it.
	served atomic.Uint64
	// requests holds the submissions that the worker goroutine has received, but has had no time to run; see maxIteration.
	requests []*engine.Submission
}

func newWorker(p *Processor) *worker {
	m := &member{p: p, cfg: p.cfg, wake: make(chan struct{}, 1), lease: newLease()}
	w := &worker{
		p: p, cfg: p.cfg, member: m,
		checkpointer: &checkpointer{member: m, pending: map[logrecord.TopicPartition]engine.Checkpoint{}},
		calls:        &callRunner{member: m, results: make(chan *driver.CallResult, 256), scopes: map[logrecord.TopicPartition]callScope{}},
		database:     newDatabase(m),
		reporter:     &cutReporter{member: m, wake: make(chan struct{}, 1)},
		recorder:     newStepRecorder(p.telemetry),
		watchdog:     watchdog{now: p.cfg.Now},
		intake:       intake{submissions: make(chan []*engine.Submission, 256), relayed: make(chan []*engine.Submission, 256)},
		callbacks:    make(chan func()),
		released:     make(chan struct{}),
		stopped:      map[logrecord.TopicPartition]bool{},
		fetched:      map[logrecord.TopicPartition]int64{},
	}
	w.poller = newPoller(m)
	w.pipeline = &commitPipeline{
		member: m, recorder: w.recorder, reporter: w.reporter, relay: &relay{from: w, paused: make(chan struct{}, 1)},
		ownWriters: map[uint64]bool{},
	}
	w.restorer = &restorer{
		member: m, pipeline: w.pipeline, stalls: &w.stalls,
		running: map[logrecord.TopicPartition]runningRestore{}, results: make(chan restoredPartition, 1024),
	}
	w.engine = w.newEngine()
	return w
}

func (w *worker) newEngine() *engine.Engine {
	n := int64(w.cfg.Workers)
	return engine.New(engine.Config{
		Sequencer: saga.Driver{}, Budgets: &budget.Worker{Ledger: w.cfg.Budgets},
		Functions: w.cfg.Functions, EdgeWaiters: w.cfg.EdgeWaiters, ProcessTopics: w.cfg.ProcessTopics,
		Paused:   func(concern string, partition int32) bool { return w.paused.Has(concern, partition) },
		Concerns: w.p.served, ResponseTopic: w.cfg.ResponseTopic, History: w.cfg.History, TraceCalls: w.cfg.TraceCalls,
		Router: w.cfg.Router, BatchRecords: w.cfg.BatchMax, CacheBytes: w.cfg.CacheBytes / n,
		UnflushedBytes:    max(w.cfg.UnflushedBytes/n, 1), // 0 would select the default
		StateRecords:      w.cfg.StateRecords,
		RecordBytes:       txnlimit.RecordBytes(w.cfg.Stream.MaxMessageBytes),
		IdempotencyWindow: w.cfg.IdempotencyWindow, MinShares: minShares,
		Watchdog: &w.watchdog, Observer: w.recorder.observer(),
		OnMiss: w.p.telemetry.onMiss(), Logger: w.cfg.Logger,
	})
}

// run connects to Kafka, and runs the poll loop until ctx ends.
func (w *worker) run(ctx context.Context) (err error) {
	released := sync.OnceFunc(func() { close(w.released) })
	defer released()
	// The base context outlives ctx so that work in progress can finish. It is cancelled at most
	// finishWait after ctx, because that work may never finish if the brokers are unavailable.
	base, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	w.member.base = base
	defer context.AfterFunc(ctx, func() {
		select {
		case <-time.After(finishWait):
			stop()
		case <-base.Done():
		}
	})()

	w.member.admin, err = kafka.SharedAdmin(w.cfg.Stream)
	if err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	defer w.member.admin.Close()
	reader, err := kafka.NewSharedReader(w.cfg.Stream, w.member.admin)
	if err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	defer reader.Close()
	w.cfg.Stream.Shared, w.member.cfg.Stream.Shared = reader, reader
	stream := w.cfg.Stream.WithDefaults()
	// A worker that cannot reach the brokers must find that out soon, and restore its partitions.
	stream.SendTimeout = min(stream.SendTimeout, sendTimeout)
	w.member.fast, err = kafka.NewProducer(stream)
	if err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	defer w.member.fast.Close()
	w.member.bulk, err = kafka.NewProducer(stream)
	if err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	defer w.member.bulk.Close()
	w.member.input, err = kafka.NewFollower(w.cfg.Stream, kafka.FollowerConfig{})
	if err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	defer w.member.input.Close()
	w.member.wg.Go(func() { w.member.input.Prepare(ctx, w.p.processTopics()) })
	w.member.wg.Go(w.poller.run)
	defer func() {
		w.poller.close()
		if owned := w.member.ownedPartitions(); len(owned) > 0 {
			if err == nil {
				w.engine.ForgetCrashes()
			}
			// An orderly release saves the next owner the replay of the journal.
			w.onRevoked(owned, false)
		}
		released() // the processor may leave the group now; the rest only frees resources
		w.calls.close()
		stop()
		w.member.wg.Wait()
		if c := w.pipeline.committer.Load(); c != nil { // a restore may have acquired a journal after the release
			c.close()
		}
	}()
	w.member.wg.Go(func() { w.database.pollAppliedOffsets(base) })
	w.member.wg.Go(func() { w.member.keepLease(base) })
	w.member.wg.Go(func() { w.reporter.run(base) })
	if w.first {
		if tables := w.cfg.Tables; tables != nil {
			w.member.wg.Go(func() { w.p.tableVersions.run(base, &w.p.cfg, "the write guards", tables.TableVersions) })
		}
		w.member.wg.Go(func() { w.p.callTotals.run(base, &w.p.cfg, "the totals of scheduled calls", w.cfg.Loader.CallTotals) })
		w.member.wg.Go(func() { w.p.standby.run(base, w.member) })
		w.member.wg.Go(func() { w.p.preloader.supervise(ctx) })
	}
	if err := w.supervise(ctx); err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	return nil
}

// call runs f on the worker goroutine, and waits for it. If the worker is stopping, call instead waits
// until it has released all its partitions.
func (w *worker) call(f func()) {
	done := make(chan struct{})
	select {
	case w.callbacks <- func() { defer close(done); f() }:
		<-done
	case <-w.released:
	}
}

// iterate runs one iteration of the poll loop. It waits for an event, passes any input to the engine,
// and starts a commit. While a commit is in flight, the open batch keeps growing instead.
func (w *worker) iterate(tick <-chan time.Time) error {
	w.applyPauses()
	w.renewOffsets()
	w.takeDelivered()
	if len(w.restorer.running)+len(w.restorer.results) > 0 { // adoption waits for the poll, so it must not be a long one
		w.poller.interrupt()
	}
	// A poll in progress may still return records from before a partition was restored, and a failing commit would
	// replace the engine.
	if w.pipeline.inFlight == nil && !w.poller.busy {
		w.adopt()
	}
	// Partitions can be adopted only while no poll or commit is in flight. A busy worker never
	// reaches that state by itself, so it stops taking input while a restored partition waits.
	room, pending := w.engine.Room(), w.engine.Pending()
	awaitsAdoption := len(w.restorer.results) > 0 && w.pipeline.committer.Load() != nil
	full := room == 0 || awaitsAdoption
	if !full && !w.poller.busy && !w.engine.Backlogged() { // records that the engine cannot take yet would only pile up in memory
		w.poller.request(room, len(w.restorer.running) > 0)
	}
	if !full && pending { // resume work that did not fit in the last batch
		w.process(nil, nil)
	} else if err := w.await(tick, full); err != nil {
		return err
	}
	// Under load, the select in await may keep choosing input. The next commit must not wait for that.
	if len(w.pipeline.inFlight) > 0 {
		w.finishCommit(<-w.pipeline.inFlight)
	}
	if w.pipeline.inFlight == nil { // otherwise the open batch keeps growing
		// Engine.Tick can run command handlers, so it is called here but not in worker.drain. That method runs
		// during a rebalance, when the worker could not abandon a handler that hangs.
		began := time.Now()
		if len(w.restorer.results) == 0 { // a backlog of timers would start one commit after another, and so prevent the adoption
			w.engine.Tick()
			w.recordAttempts()
		}
		w.database.startLoads(w.engine)
		w.startCommit(w.checkpointer.due(w.pipeline.committer.Load(), w.pace))
		w.status.addBusy(began)
		w.publish()
	}
	return nil
}

// await waits for one event, such as the result of a poll or of a commit, and handles it. The full argument is
// true if the worker takes no more input for now; await then accepts no submissions and no results of external
// calls or loads.
func (w *worker) await(tick <-chan time.Time, full bool) error {
	submissions, relayed, callResults, wake := w.submissions, w.relayed, w.calls.results, w.member.wake
	if full { // a nil channel is never ready
		submissions, relayed, callResults, wake = nil, nil, nil, nil
	}
	if w.poller.lagging { // transactions in progress take priority over new ones
		submissions = nil
	}
	// Requests are left over from the last time slice. They compete in the select like new ones, so that other events
	// get their share.
	if submissions != nil && len(w.requests) > 0 {
		submissions = make(chan []*engine.Submission)
		close(submissions) // always ready, and adds nothing
	}
	select {
	case first := <-submissions:
		w.requests = gatherSubmissions(append(w.requests, first...), w.submissions)
		w.runRequests()
	case first := <-relayed:
		w.process(nil, gatherSubmissions(first, relayed))
	case r := <-callResults:
		w.calls.collect(r)
		w.process(nil, nil)
	case <-wake:
		w.process(nil, nil)
	case got := <-w.poller.results:
		records, err := w.poller.take(got)
		if err != nil {
			return err
		}
		if len(records) == 0 { // a poll that has timed out is no event, or the worker would never count as idle
			return nil
		}
		if err := w.checkFetched(records); err != nil { // input has been lost, and running what follows would hide that
			w.restartAfterFailure(err)
		} else {
			w.process(records, nil)
		}
	case f := <-w.callbacks:
		f()
	case r := <-w.pipeline.inFlight:
		w.finishCommit(r)
	case <-tick:
		w.pace = w.pace.after(time.Since(w.lastEvent))
		w.process(nil, nil) // even during a commit, or a backlog of timers would stop the engine's clock
		w.followJournal()
		return nil
	}
	w.lastEvent = time.Now()
	return nil
}

// runRequests runs the waiting messages of other workers, and then requests for about maxIteration. The first step has one
// submission, and each further one has as many as should fit in the remaining time.
func (w *worker) runRequests() {
	// Relayed messages go first. Their transactions hold locks, and their senders' responses wait for them.
	if len(w.relayed) > 0 {
		w.step(nil, gatherSubmissions(<-w.relayed, w.relayed))
	}
	w.served.Store(w.status.counts.Commits) // tells the waiting edges that the queue moves; see whileServing
	began := time.Now()
	for n, done := 1, 0; n > 0 && w.engine.Room() > 0; {
		next := w.requests[:n:n]
		w.requests, done = w.requests[n:], done+n // before the step, which may be abandoned
		w.step(nil, next)
		took := max(time.Since(began), 1)
		// At the pace so far, this many fit in the rest of the time. The loop ends when none does.
		n = min(int(time.Duration(done)*(maxIteration-took)/took), len(w.requests))
	}
	w.startReads()
}

// isIdle reports whether the worker has had no event for idleAfter, and has no work that depends on ticks.
func (w *worker) isIdle() bool {
	// Waiters have deadlines, and locks can become overdue, which only ticks notice.
	if time.Since(w.lastEvent) < idleAfter || w.status.waiting != (engine.Waiting{}) {
		return false
	}
	_, hasTimer := w.engine.NextDue()
	return !hasTimer && len(w.restorer.running)+len(w.database.scans) == 0
}

// process runs one step of the engine, and starts the reads of the database that it needs.
func (w *worker) process(records []logrecord.Record, direct []*engine.Submission) {
	w.step(records, direct)
	w.startReads()
}

func (w *worker) startReads() {
	w.database.startLoads(w.engine)
	w.database.startScans(w.engine)
}

// step runs one step of the engine with records, submissions, and the results of background work.
func (w *worker) step(records []logrecord.Record, direct []*engine.Submission) {
	began := time.Now()
	in := engine.Input{
		Now: w.cfg.Now, Config: w.cfg.ConfigSet(), Fenced: w.paused.fencedEdges(), CutLog: w.reporter.permit(w.pace),
		Records: records, Submissions: direct, CallResults: w.calls.take(), LogRouting: w.cfg.LogRouting(),
	}
	w.database.fill(&in)
	w.engine.SetIndexes(w.cfg.Indexes())
	if len(in.Offers) > 0 { // direct reads wake nobody, so only frequent ticks take their rows in time
		w.lastEvent = began
	}
	decline(w.engine.Step(in))
	w.recordAttempts()
	w.status.addBusy(began)
}

// startCommit closes the open batch and passes it to the commit pipeline, unless the batch is empty
// and no checkpoint is needed. The argument requests a checkpoint batch. No commit may be in
// flight.
func (w *worker) startCommit(checkpoint bool) {
	c := w.pipeline.committer.Load() // nil while the worker has no journal
	caughtUp := false                // whether the checkpoints can move past other writers' records
	if c != nil {
		caughtUp = c.caughtUp.Swap(false)
	}
	overdue := checkpoint && w.engine.CheckpointDue() // an idle engine needs checkpoints too, for its logs to be trimmed
	changed := caughtUp || w.engine.Dirty() || overdue
	checkpoint = w.checkpointer.begin(checkpoint, changed)
	for c != nil && len(c.released) > 0 {
		w.engine.Reuse(<-c.released)
	}
	b, err := w.engine.Ready(checkpoint)
	if err != nil {
		w.stopPartition(err)
		return
	}
	if c == nil { // without a journal the engine has no partitions, so the batch has no effects
		decline(b.Submissions)
		w.engine.Committed()
		return
	}
	if b.Report != nil {
		// Even an empty batch then goes through the pipeline, because its report must follow the earlier messages.
		w.reporter.lastReport = time.Now()
	} else if b.IsEmpty() && !checkpoint {
		completeSubmissions(b, w.cfg.Edge.DeliverOwn) // any submissions in an empty batch are duplicates of committed ones
		w.engine.Committed()
		return
	}
	w.checkpointer.started(checkpoint)
	w.pace = w.pace.next(len(b.Replies))
	w.pipeline.start(c, b, w.pace)
}

// finishCommit handles the result of the commit in flight.
func (w *worker) finishCommit(r commitResult) {
	w.pipeline.inFlight = nil
	if r.err != nil { // the batch may be in the journal or not, and only a takeover can tell
		w.restartAfterFailure(r.err)
		return
	}
	w.status.counts.Commits++
	w.status.counts.Records += uint64(r.records)
	// External calls start only now. Otherwise a customer could be charged for a step that was never committed.
	w.calls.start(w.engine.Committed())
}

// drain commits the open batch with a checkpoint and waits until all effects are delivered. It
// reports whether it succeeded, in which case the next owner does not need the journal.
func (w *worker) drain() bool {
	w.pipeline.relay.pause() // the receivers may be draining too, and would then take no input
	if w.pipeline.inFlight != nil {
		w.finishCommit(<-w.pipeline.inFlight)
	}
	c := w.pipeline.committer.Load()
	if c == nil {
		return true // no partition has been taken over yet
	}
	w.startCommit(true)
	if w.pipeline.inFlight != nil {
		w.finishCommit(<-w.pipeline.inFlight)
	}
	// Each failure restarts the worker, which gives up this committer.
	for w.pipeline.committer.Load() == c {
		undelivered := w.takeDelivered()
		if w.pipeline.committer.Load() != c {
			return false // the committer has failed and will not signal again
		}
		if undelivered == 0 {
			w.checkpointer.wait(w.engine) // so that no older checkpoint or group offset follows the final one
			return true
		}
		select {
		case <-c.wake:
		case <-w.member.base.Done():
			return false
		}
	}
	return false
}

// takeDelivered reports delivered batches to the engine, starts to write their checkpoints, and
// returns the number of undelivered batches. It restarts the worker if the committer has failed.
func (w *worker) takeDelivered() (undelivered int) {
	c := w.pipeline.committer.Load()
	if c == nil {
		return 0
	}
	if err := c.failure(); err != nil {
		w.restartAfterFailure(err)
		return 0
	}
	delivered, undelivered := c.take()
	for _, s := range delivered {
		w.checkpointer.truncate(s.batch.Obsolete) // only now is the snapshot known to be in the state topic
		maps.Copy(w.checkpointer.pending, w.engine.Delivered(s.batch, s.last,
			engine.JournalPosition{Writer: c.journal.Writer(), Journal: c.journal.Partition(), From: s.from}))
	}
	w.checkpointer.startWrite(w.engine)
	return undelivered
}

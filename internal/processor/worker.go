package processor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// pollWait is how long a poll waits for the first record, and how long a worker waits for
// anything: the resolution of deadlines of parked visits, and how soon a restored partition starts.
const pollWait = 50 * time.Millisecond

// checkpointInterval is how often a worker writes checkpoints of its partitions. Whoever takes them over
// has to read that much of the journal.
const checkpointInterval = 500 * time.Millisecond

const (
	// sendTimeout is how long a record may take to be acknowledged before a commit counts as lost.
	sendTimeout = 10 * time.Second
	// bulkLinger is long enough to give the library all that a round has for a partition.
	bulkLinger = 3 * time.Millisecond
)

// finishWait is how long a worker that is told to stop works on the batch in
// flight.
const finishWait = 15 * time.Second

// worker is one member of the consumer group: a loop that turns each polled
// batch into one record of its journal. Everything but the restores and the
// watermarks happens on its goroutine.
type worker struct {
	p     *Processor
	cfg   Config
	index int

	group      *kafka.Group
	poller     *poller
	admin      *kafka.Admin
	fast, bulk *kafka.Producer
	// committer has the journal; nil until a partition has been taken over. claiming is
	// held by whoever makes one.
	committer atomic.Pointer[committer]
	claiming  sync.Mutex
	tails     tails
	engine    *engine.Engine
	status    atomic.Pointer[Status]
	joined    atomic.Bool // the group has given it its share
	counts    Status
	past      engine.Stats // of engines thrown away
	watchdog  watchdog
	recorder  *stepRecorder
	waiting   engine.Waiting
	looked    time.Time // when waiting was
	stalls    stallSet
	failures  commitFailures

	// keyScan is the running scan of idempotency keys, or nil.
	keyScan *keyScan

	// paused are the partitions that are not to be worked on.
	paused *PauseSet
	// stopped are the partitions in which an invariant of the engine has failed.
	stopped map[record.TopicPartition]bool
	// restores under way, by process partition.
	restoring map[record.TopicPartition]context.CancelFunc
	restored  chan restoredPartition
	// flight tells what became of the batch in flight; nil if there is
	// none.
	flight chan commitResult
	// submissions come from edges.
	submissions chan []*engine.Submission
	// called gets the outcomes of calls of other services, answers are those that wait for the next batch. calls
	// has the scopes of the partitions that have some, calling counts them.
	called  chan *engine.CallResult
	answers []*engine.CallResult
	calls   map[record.TopicPartition]callScope
	calling sync.WaitGroup
	// checked is when the last checkpoint began, dirty that something was committed since.
	checked time.Time
	dirty   bool
	// checkpoints are those not written yet, by process partition.
	checkpoints map[record.TopicPartition]engine.Checkpoint
	// checkpointWrite is the write in progress, or nil.
	checkpointWrite *checkpointWrite
	// saveFailed is when SaveCheckpoint last failed.
	saveFailed time.Time
	// ownWriters has the journal writers that this worker has given up and that checkpoints may still name.
	ownWriters map[uint64]bool
	// fetched has the offset after the last record that was polled from each process partition.
	fetched map[record.TopicPartition]int64

	wg sync.WaitGroup
	//nolint:containedctx // the lifetime of restores that the rebalance callback starts
	base context.Context

	mu         sync.Mutex
	watermarks map[record.TopicPartition]uint64 // by process partition
	owned      []record.TopicPartition
	// foreign has what other programs have changed, by Concern; foreignAll: it may be anything.
	foreign    map[string][]string
	foreignAll bool

	// For direct reads: until when ownership is certain, what renews that at once,
	// and what reads have loaded.
	lease    lease
	assigned chan struct{}
	offered  chan engine.Offer
}

type restoredPartition struct {
	ctx       context.Context //nolint:containedctx // tells whether the restore was cancelled
	partition record.TopicPartition
	restorer  *engine.Restorer
	// checkpoint is that of the previous owner, advanced to the end of its journal.
	checkpoint engine.Checkpoint
}

func newWorker(p *Processor, index int) *worker {
	w := &worker{
		p: p, cfg: p.cfg, index: index,
		restoring: map[record.TopicPartition]context.CancelFunc{}, restored: make(chan restoredPartition, 1024),
		stopped: map[record.TopicPartition]bool{}, checkpoints: map[record.TopicPartition]engine.Checkpoint{},
		fetched:    map[record.TopicPartition]int64{},
		ownWriters: map[uint64]bool{},
		assigned:   make(chan struct{}, 1), offered: make(chan engine.Offer, 1024), submissions: make(chan []*engine.Submission, 256),
		called: make(chan *engine.CallResult, 256), calls: map[record.TopicPartition]callScope{},
	}
	w.poller, w.recorder = newPoller(w), newStepRecorder(p.telemetry)
	w.engine = w.newEngine()
	return w
}

func (w *worker) newEngine() *engine.Engine {
	n := int64(w.cfg.Workers)
	return engine.New(engine.Config{
		Concerns: w.p.served, ResponseTopic: w.cfg.ResponseTopic, History: w.cfg.History, Router: w.cfg.Router, Database: database{w},
		BatchRecords: w.cfg.BatchMax, CacheBytes: w.cfg.CacheBytes / n, UnflushedBytes: max(w.cfg.OverlayBytes/n, 1), StateRecords: w.cfg.StateRecords,
		IdempotencyBytes: w.cfg.IdempotencyBytes, IdempotencyWindow: w.cfg.IdempotencyWindow, IdempotencyFilterBytes: w.cfg.IdempotencyFilterBytes,
		SaveCheckpoint: w.saveCheckpoint, Exclusive: &w.p.attempts, Watchdog: &w.watchdog, Observer: w.recorder.observer(), Logger: w.cfg.Logger,
	})
}

func (w *worker) run(ctx context.Context) (err error) {
	// Work that was taken in is finished after ctx has ended, but not for ever:
	// the brokers may be away.
	base, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	w.base = base
	defer context.AfterFunc(ctx, func() {
		select {
		case <-time.After(finishWait):
			stop()
		case <-base.Done():
		}
	})()

	if w.admin, err = kafka.NewAdmin(w.cfg.Stream); err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	defer w.admin.Close()
	log := w.cfg.Stream
	log = log.WithDefaults()
	log.SendTimeout, log.MaxMessageBytes = min(log.SendTimeout, sendTimeout), engine.MaxBatchBytes
	if w.fast, err = kafka.NewProducer(log); err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	defer w.fast.Close()
	log.Linger = bulkLinger
	if w.bulk, err = kafka.NewProducer(log); err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	defer w.bulk.Close()
	topics := slices.Sorted(maps.Keys(w.p.served))
	w.group, err = kafka.NewGroup(w.cfg.Stream, kafka.GroupConfig{
		Group: w.cfg.Group, Topics: topics, SessionTimeout: w.cfg.SessionTimeout, Cooperative: w.cfg.Cooperative,
	}, w.poller)
	if err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	w.poller.group = w.group
	w.wg.Go(func() { w.poller.run(ctx) })
	defer func() {
		w.poller.end()
		// This revokes the partitions, for which the other clients are needed.
		err = errors.Join(err, w.group.Close())
		w.awaitCalls()
		stop()
		w.wg.Wait()
		if c := w.committer.Load(); c != nil {
			c.close()
		}
	}()
	w.wg.Add(1)
	go func() {
		defer w.wg.Done()
		w.followWatermarks(base)
	}()
	w.wg.Go(func() { w.keepLease(base) })
	w.wg.Go(func() { w.follow(base) })
	if err := w.supervise(ctx); err != nil {
		return fmt.Errorf("processor: %w", err)
	}
	return nil
}

// turn is one round of the loop: wait until something comes, take it in, and commit it unless a
// batch is in flight. Then the next one grows until that is in the journal.
func (w *worker) turn(tick <-chan time.Time) error {
	w.applyPauses()
	w.takeArrived()
	if w.flight == nil && !w.poller.busy {
		w.adopt()
	}
	// Restored partitions are taken in when nothing is read or in flight. While there is always
	// something to do that has to be brought about.
	room, pending := w.engine.Room(), w.engine.Pending()
	full := room == 0 || len(w.restored) > 0 && w.committer.Load() != nil
	if !full && !w.poller.busy && !w.engine.Backlogged() {
		w.poller.ask(room)
	}
	if !full && pending { // the last batch was full
		w.process(nil, nil)
	} else if err := w.await(tick, full); err != nil {
		return err
	}
	if w.flight == nil {
		w.engine.Tick() // not in settle: handlers must not run inside a rebalance, where they could not be abandoned
		w.startCommit(time.Since(w.checked) >= checkpointInterval)
		w.publish()
	}
	return nil
}

// await waits until something comes, and works on it.
func (w *worker) await(tick <-chan time.Time, full bool) error {
	submissions, called := w.submissions, w.called
	if full {
		submissions, called = nil, nil
	}
	if w.poller.behind { // transactions that are under way go before new ones
		submissions = nil
	}
	select {
	case first := <-submissions:
		w.process(nil, w.moreSubmitted(first))
	case r := <-called:
		w.answers = append(w.answers, r)
		for len(called) > 0 {
			w.answers = append(w.answers, <-called)
		}
		w.process(nil, nil)
	case got := <-w.poller.given:
		records, err := w.poller.take(got)
		if err != nil {
			return err
		}
		if err := w.checkFetched(records); err != nil {
			w.startAgain(err)
		} else if len(records) > 0 {
			w.process(records, nil)
		}
	case f := <-w.poller.calls:
		f()
	case r := <-w.flight:
		w.committed(r)
	case <-tick:
		if w.flight == nil {
			w.process(nil, nil)
		}
	}
	return nil
}

// process passes records, submissions and all other news to the engine.
func (w *worker) process(records []record.Record, direct []*engine.Submission) {
	in := engine.Input{
		Now: w.cfg.Now, Config: w.cfg.ConfigSet(), Fenced: w.paused.fencedEdges(),
		Records: records, Submissions: direct, CallResults: w.answers, KeyScan: w.finishedKeyScan(),
	}
	w.answers = nil
	w.mu.Lock()
	in.Applied, in.Stale, in.AllStale = w.watermarks, w.foreign, w.foreignAll
	w.watermarks, w.foreign, w.foreignAll = nil, nil, false
	w.mu.Unlock()
	for range len(w.offered) {
		in.Offers = append(in.Offers, <-w.offered)
	}
	decline(w.engine.Step(in))
	w.startKeyScan()
}

// commitResult is what became of a batch.
type commitResult struct {
	records int // input records in it
	err     error
}

// startCommit ends the batch and brings it into the journal, if there is anything in it.
// Nothing is in flight.
func (w *worker) startCommit(checkpoint bool) {
	c := w.committer.Load() // nil until a partition is taken over
	w.dirty = w.dirty || w.engine.Dirty()
	checkpoint = checkpoint && w.dirty && c != nil
	b, err := w.engine.Ready(checkpoint)
	if err != nil {
		w.stopPartition(err)
		return
	}
	if c == nil {
		decline(b.Submissions)
		w.engine.Committed()
		return
	}
	if b.IsEmpty() && !checkpoint {
		completeSubmissions(b) // they are duplicates of committed ones
		w.engine.Committed()
		return
	}
	w.dirty = !checkpoint
	if checkpoint {
		w.checked = time.Now()
	}
	done := make(chan commitResult, 1)
	r := commitResult{records: b.Inputs}
	w.flight = done
	told, began := w.recorder.take(), time.Now()
	w.wg.Add(1)
	go func() {
		defer w.wg.Done()
		if r.err = c.commit(b); r.err != nil {
			failSubmissions(b, r.err)
		}
		ended := time.Now()
		done <- r
		w.recorder.settle(told, began, ended, r.err)
	}()
}

// committed takes note of what became of the batch in flight.
func (w *worker) committed(r commitResult) {
	w.flight = nil
	if r.err != nil {
		w.startAgain(r.err)
		return
	}
	w.counts.Commits++
	w.counts.Records += uint64(r.records) //nolint:gosec // not negative
	w.makeCalls(w.engine.Committed())
}

// settle brings what was built into the journal, and waits until all that follows from it has
// arrived. It reports whether that is so: then a new owner needs no journal.
func (w *worker) settle() bool {
	if w.flight != nil {
		w.committed(<-w.flight)
	}
	c := w.committer.Load()
	if c == nil {
		return true // nothing was taken over yet
	}
	w.startCommit(true)
	if w.flight != nil {
		w.committed(<-w.flight)
	}
	for w.committer.Load() == c {
		left := w.takeArrived()
		if w.committer.Load() != c {
			return false // it failed, and has no more news
		}
		if left == 0 {
			w.awaitCheckpoints()
			return true
		}
		select {
		case <-c.news:
		case <-w.base.Done():
			return false
		}
	}
	return false
}

// takeArrived notes which batches have arrived, and returns how many have not.
func (w *worker) takeArrived() (left int) {
	c := w.committer.Load()
	if c == nil || w.flight != nil && c.failure() != nil {
		return 0 // what is in flight fails, too
	}
	if err := c.failure(); err != nil {
		w.startAgain(err)
		return 0
	}
	arrived, left := c.take()
	for _, s := range arrived {
		w.truncate(s.batch.Obsolete)
		maps.Copy(w.checkpoints, w.engine.Delivered(s.batch, s.last, engine.JournalPosition{Writer: c.journal.Writer(), Journal: c.journal.Partition(), From: s.from}))
	}
	w.flushCheckpoints()
	return left
}

// followWatermarks reads how far the primary target has come.
func (w *worker) followWatermarks(ctx context.Context) {
	tick := time.NewTicker(w.cfg.WatermarkInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		byGroup := map[string][]record.TopicPartition{}
		for _, tp := range w.ownedPartitions() {
			c := w.p.served[tp.Topic]
			if c.Retired != nil {
				continue
			}
			group := w.p.storage[tp.Topic].StorageGroup
			byGroup[group] = append(byGroup[group], record.TopicPartition{Topic: c.Topics.Storage, Partition: tp.Partition})
		}
		for group, tps := range byGroup {
			positions, err := w.admin.GroupPositions(ctx, group, tps)
			if err != nil {
				if ctx.Err() == nil {
					w.cfg.Logger.Debug("watermarks could not be read", "group", group, "error", err)
				}
				continue
			}
			w.mu.Lock()
			if w.watermarks == nil {
				w.watermarks = map[record.TopicPartition]uint64{}
			}
			for topic, c := range w.p.served {
				for tp, at := range positions {
					if tp.Topic == c.Topics.Storage {
						w.watermarks[record.TopicPartition{Topic: topic, Partition: tp.Partition}] = at.AppliedOffset().Number
					}
				}
			}
			w.mu.Unlock()
		}
	}
}

// truncate deletes state records that a snapshot has replaced.
func (w *worker) truncate(before map[record.TopicPartition]int64) {
	maps.DeleteFunc(before, func(_ record.TopicPartition, offset int64) bool { return offset <= 0 })
	if len(before) == 0 {
		return
	}
	w.wg.Go(func() {
		ctx, cancel := context.WithTimeout(w.base, 30*time.Second)
		defer cancel()
		if err := w.admin.DeleteRecordsBefore(ctx, before); err != nil && w.base.Err() == nil {
			// The next snapshot tries again, with a later offset.
			w.cfg.Logger.Warn("state records could not be deleted", "error", err)
		}
	})
}

func (w *worker) publish() {
	s, current := w.counts, w.engine.Status()
	s.Stats = w.past.Add(current.Stats)
	s.Partitions, s.Restoring = len(w.ownedPartitions()), len(w.restoring)
	s.CacheBytes, s.PinnedBytes, s.Instances = current.CacheBytes, current.PinnedBytes, current.Instances
	if now := time.Now(); now.Sub(w.looked) >= waitingInterval {
		w.waiting, w.looked = w.engine.Waiting(), now
		w.observeConditions(now)
	}
	s.Waiting = w.waiting
	w.status.Store(&s)
}

// waitingInterval is how often a worker looks what stands in its partitions.
const waitingInterval = 500 * time.Millisecond

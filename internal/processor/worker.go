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

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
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
	// maxCommitBytes is the largest record of a journal.
	maxCommitBytes = 16 * defaultRecordBytes // sizeLimits.commit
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
	engine    *engine
	status    atomic.Pointer[Status]
	joined    atomic.Bool // the group has given it its share
	counts    Status
	past      Stats // of engines thrown away
	watchdog  watchdog
	recorder  *stepRecorder
	waiting   Waiting
	looked    time.Time // when waiting was
	stalls    stallSet
	failures  commitFailures

	// keyScan is the running scan of idempotency keys, or nil.
	keyScan *keyScan

	// paused are the partitions that are not to be worked on.
	paused *PauseSet
	// restores under way, by process partition.
	restoring map[record.TopicPartition]context.CancelFunc
	restored  chan restoredPartition
	// flight tells what became of the batch in flight; nil if there is
	// none. built counts the input records of the batch being built, and their bytes.
	flight            chan commitResult
	built, builtBytes int
	// inputs are records that wait for the next batch, since this one is full.
	inputs   []*input
	unpacked []record.Record // reused
	// submissions come from edges, taken are those in the batch being built.
	submissions chan []*submission
	taken       []*submission
	// called gets the outcomes of calls of other services, answers are those that wait for the next batch. calls
	// has the scopes of the partitions that have some, calling counts them.
	called  chan *called
	answers []*called
	calls   map[record.TopicPartition]callScope
	calling sync.WaitGroup
	// checked is when the last checkpoint began, dirty that something was committed since.
	checked time.Time
	dirty   bool
	// checkpoints are those not written yet, by process partition.
	checkpoints map[record.TopicPartition]checkpoint
	// checkpointWrite is the write in progress, or nil.
	checkpointWrite *checkpointWrite
	// saveFailed is when saveCheckpoint last failed.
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
	offered  chan directLoad
}

type restoredPartition struct {
	ctx      context.Context //nolint:containedctx // tells whether the restore was cancelled
	restorer *restorer
	// checkpoint is that of the previous owner, advanced to the end of its journal.
	checkpoint checkpoint
}

func newWorker(p *Processor, index int) *worker {
	w := &worker{
		p: p, cfg: p.cfg, index: index,
		restoring: map[record.TopicPartition]context.CancelFunc{}, restored: make(chan restoredPartition, 1024),
		watermarks: map[record.TopicPartition]uint64{}, checkpoints: map[record.TopicPartition]checkpoint{},
		fetched:    map[record.TopicPartition]int64{},
		ownWriters: map[uint64]bool{},
		assigned:   make(chan struct{}, 1), offered: make(chan directLoad, 1024), submissions: make(chan []*submission, 256),
		called: make(chan *called, 256), calls: map[record.TopicPartition]callScope{},
	}
	w.poller, w.recorder = newPoller(w), newStepRecorder(p.telemetry)
	w.engine = w.newEngine()
	return w
}

func (w *worker) newEngine() *engine {
	n := int64(w.cfg.Workers)
	return newEngine(engineConfig{
		served: w.p.served, responseTopic: w.cfg.ResponseTopic, history: w.cfg.History, router: w.cfg.Router, retired: w.p.retired,
		cacheBytes: w.cfg.CacheBytes / n, overlayBytes: w.cfg.OverlayBytes / n,
		stateRecords: w.cfg.StateRecords, logger: w.cfg.Logger,
		claimBytes: w.cfg.IdempotencyBytes, claimWindow: w.cfg.IdempotencyWindow, keyFilterBytes: w.cfg.IdempotencyFilterBytes,
		holdsOff: failpoint.Off(failpoint.Locks), cutsOff: failpoint.Off(failpoint.ReadEpochs), watchdog: &w.watchdog, observer: w.recorder.observer(),
		saveCheckpoint: w.saveCheckpoint, exclusive: &w.p.attempts,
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
	log.SendTimeout, log.MaxMessageBytes = min(log.SendTimeout, sendTimeout), maxCommitBytes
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
	full := w.isFull() || len(w.restored) > 0 && w.committer.Load() != nil
	if !full && !w.poller.busy && len(w.inputs) == 0 {
		w.poller.ask(w.cfg.BatchMax - w.built)
	}
	if !full && (len(w.inputs) > 0 || w.engine.hasDeferred()) { // the last batch was full
		w.process(nil, nil)
	} else if err := w.await(tick, full); err != nil {
		return err
	}
	if w.flight == nil {
		w.engine.expire() // not in settle: handlers must not run inside a rebalance, where they could not be abandoned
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

// batchBytes bounds the records that are worked on in one batch. What follows
// from them is bounded by the engine.
const batchBytes = 16 << 20

// isFull says that the batch being built takes in no more.
func (w *worker) isFull() bool {
	return w.built >= w.cfg.BatchMax || w.builtBytes >= batchBytes || w.engine.isFull()
}

// process runs the engine on records, and on what came without the log.
func (w *worker) process(records []record.Record, direct []*submission) {
	w.takeWatermarks()
	w.takeChanged()
	w.takeOffers()
	w.scanKeys()
	for i := range records {
		r := &records[i]
		if r.Next() == r.Offset && w.engine.repeats(r) {
			continue // most are copies of what came directly; the last of a pack stands for all
		}
		if in := w.engine.decode(*r); in != nil {
			w.inputs = append(w.inputs, in)
			w.builtBytes += len(r.Value)
		}
	}
	for _, s := range direct {
		w.decodeSubmitted(s)
	}
	w.load(w.inputs) // also for those that wait from the last batch, which may have evicted their instances
	w.engine.begin(w.cfg.Now(), w.cfg.ConfigSet())
	w.engine.lookUpKeys(w.inputs, w.loadKeys)
	for _, r := range w.answers {
		w.engine.called(r)
	}
	w.answers = nil
	within := false // a pack: records that share an offset are worked on together
	for n, in := range w.inputs {
		if w.engine.isFull() && !within {
			w.inputs = slices.Delete(w.inputs, 0, n)
			return
		}
		w.engine.process(in)
		w.built++
		switch s := in.submission; {
		case s == nil:
		case in.declined:
			s.end(nil, kafka.ErrNotTaken)
		default:
			w.taken = append(w.taken, s)
		}
		within = in.record.Next() == in.record.Offset
		w.engine.recycle(in)
	}
	w.inputs = w.inputs[:0]
}

// commitResult is what became of a batch.
type commitResult struct {
	records int // input records in it
	calls   []*outsideCall
	err     error
}

// startCommit ends the batch and brings it into the journal, if there is anything in it.
// Nothing is in flight.
func (w *worker) startCommit(checkpoint bool) {
	built := w.built
	w.built, w.builtBytes = 0, 0 // also if nothing is to be committed: else duplicates would keep the next batch full
	c := w.committer.Load()
	if c == nil { // no partition was taken over yet
		w.refuse(nil)
		w.engine.finish(false)
		w.engine.committed()
		return
	}
	w.dirty = w.dirty || built > 0
	checkpoint = checkpoint && (w.dirty || w.engine.isTouched())
	b := w.engine.finish(checkpoint)
	b.submitted, w.taken = w.taken, nil
	if b.isEmpty() && !checkpoint {
		b.tell() // repeats of what was committed
		w.engine.committed()
		return
	}
	w.dirty = !checkpoint
	if checkpoint {
		w.checked = time.Now()
	}
	done := make(chan commitResult, 1)
	r := commitResult{records: built, calls: b.calls}
	w.flight = done
	told, began := w.recorder.take(), time.Now()
	w.wg.Add(1)
	go func() {
		defer w.wg.Done()
		if r.err = c.commit(b); r.err != nil {
			b.lose(r.err)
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
	w.engine.committed()
	w.makeCalls(r.calls)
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
		w.engine.arrived(s.last)
		w.truncate(s.batch.obsolete)
		maps.Copy(w.checkpoints, w.engine.checkpoints(s.batch, journalPosition{c.journal.Writer(), c.journal.Partition(), s.from}))
	}
	w.flushCheckpoints()
	return left
}

// load reads the instances that the inputs and the parked visits need, with
// one read per Concern.
func (w *worker) load(inputs []*input) {
	missing := map[*servedConcern]map[string]*partition{}
	need := func(p *partition, key string) {
		if missing[p.concern] == nil {
			missing[p.concern] = map[string]*partition{}
		}
		missing[p.concern][key] = p
	}
	for _, in := range inputs {
		if key, ok := w.engine.missing(in); ok {
			need(in.part, key)
		}
	}
	for _, ref := range w.engine.wants() {
		need(ref.part, ref.key)
	}
	for c, keys := range missing {
		ctx, cancel := context.WithTimeout(w.base, w.cfg.LoadTimeout)
		found, err := w.cfg.Loader.Load(ctx, c.commands.def.Name, slices.Sorted(maps.Keys(keys)))
		cancel()
		failed := newLoadErrors(w.cfg.Logger, c.commands.def.Name, len(keys), found, err)
		for key, p := range keys {
			if err := failed.of(key); err != nil {
				w.engine.unavailable(p, key, err)
			} else {
				w.engine.loaded(p, key, found[key])
			}
		}
	}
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
			if c.retired != nil {
				continue
			}
			byGroup[c.storageGroup] = append(byGroup[c.storageGroup], record.TopicPartition{Topic: c.topics.Storage, Partition: tp.Partition})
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
			for topic, c := range w.p.served {
				for tp, at := range positions {
					if tp.Topic == c.topics.Storage {
						w.watermarks[record.TopicPartition{Topic: topic, Partition: tp.Partition}] = at.AppliedOffset().Number
					}
				}
			}
			w.mu.Unlock()
		}
	}
}

func (w *worker) takeWatermarks() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for tp, number := range w.watermarks {
		w.engine.advance(tp, number)
	}
	clear(w.watermarks)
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
	s := w.counts
	s.Stats = w.past.Add(w.engine.total())
	s.Partitions, s.Restoring = len(w.ownedPartitions()), len(w.restoring)
	s.CacheBytes, s.PinnedBytes = w.engine.cache.used, w.engine.cache.pinnedBytes
	for _, p := range w.engine.order {
		s.Instances += len(p.instances)
	}
	if now := time.Now(); now.Sub(w.looked) >= waitingInterval {
		w.waiting, w.looked = w.engine.waiting(), now
		w.observeConditions(now)
	}
	s.Waiting = w.waiting
	w.status.Store(&s)
}

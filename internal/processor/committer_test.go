package processor

import (
	"bytes"
	"errors"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newCommittingWorker returns a worker that has a journal, and no partitions.
func newCommittingWorker(t *testing.T) (*worker, *committer) {
	t.Helper()
	r := newRig(t, 1)
	p, err := New(r.config(0))
	if err != nil {
		t.Fatal(err)
	}
	w := newWorker(p)
	w.member.base = t.Context()
	w.member.group, err = kafka.NewGroup(r.cfg,
		kafka.GroupConfig{Group: r.prefix, Topics: []string{r.prefix + ".list.process"}}, kafkatest.NopListener{})
	if err != nil {
		t.Fatal(err)
	}
	w.member.input, err = kafka.NewFollower(r.cfg, kafka.FollowerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		w.member.input.Close()
		if err := w.member.group.Close(); err != nil {
			t.Error(err)
		}
	})
	producer, err := kafka.NewProducer(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(producer.Close)
	journal, err := journal.Acquire(t.Context(), r.cfg, producer, logrecord.TopicPartition{Topic: r.prefix + ".list.journal"})
	if err != nil {
		t.Fatal(err)
	}
	c := newCommitter(t.Context(), journal, producer, producer, w.pipeline.relay, w.reporter.enqueue, w.cfg.Edge)
	w.member.fast, w.member.bulk = producer, producer
	w.pipeline.committer.Store(c)
	return w, c
}

// drain must not wait for a signal from a committer that has already failed.
func TestDrainReturnsWhenCommitterHasFailed(t *testing.T) {
	w, c := newCommittingWorker(t)
	c.undelivered = 1
	c.stop(errors.New("a send failed and its notification was consumed"))
	done := make(chan bool, 1)
	go func() { done <- w.drain() }()
	select {
	case drained := <-done:
		if drained || w.pipeline.committer.Load() != nil {
			t.Errorf("drain returned %v; want false and no committer", drained)
		}
	case <-time.After(time.Minute):
		t.Fatal("drain still waits for a committer that has failed")
	}
}

// cancelRecords returns one record for tp, which cancels the transaction id until expires.
func cancelRecords(t *testing.T, tp logrecord.TopicPartition, id txn.ID, expires time.Time) []logrecord.Record {
	t.Helper()
	cancel, err := proto.Marshal(&rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Cancel{Cancel: &rkcyv1.Cancel{TxnId: id[:], ExpiresMs: expires.UnixMilli()}},
	})
	if err != nil {
		t.Fatal(err)
	}
	return []logrecord.Record{{Topic: tp.Topic, Value: cancel}}
}

// stepCancel puts a record in the open batch of a worker that has no partitions yet.
func stepCancel(t *testing.T, w *worker) {
	t.Helper()
	w.engine.Step(engine.Input{Now: time.Now, Records: cancelRecords(t, adoptEmpty(w), txn.NewID(), time.Now())})
}

// A restart replaces the engine, so it must dispose of the commit in flight. The new engine would panic on the result of
// a successful commit, and a cancelled one would cause a second restart.
func TestRestartWhileCommitIsInFlight(t *testing.T) {
	cause := errors.New("the cause of the restart")
	restarts := map[string]func(*worker, *committer){
		"deleted offsets": func(w *worker, _ *committer) { w.restartAfterFailure(cause) },
		"failed send": func(w *worker, c *committer) {
			c.fail(cause)
			w.takeDelivered()
		},
	}
	for name, restart := range restarts {
		for _, committed := range []bool{false, true} {
			t.Run(name+"/committed="+strconv.FormatBool(committed), func(t *testing.T) {
				w, c := newCommittingWorker(t)
				stepCancel(t, w)
				w.startCommit(true)
				if committed {
					testkit.Until(t, "the commit has ended", func() bool { return len(w.pipeline.inFlight) > 0 })
				}
				restart(w, c)
				if w.pipeline.committer.Load() != nil || w.pipeline.inFlight != nil {
					t.Error("the worker still has its committer or the commit")
				}
				w.drain()
				if w.status.counts.Lost != 1 || !errors.Is(w.failures.last, cause) {
					t.Errorf("the worker restarted %d times, last because of %q", w.status.counts.Lost, w.failures.last)
				}
			})
		}
	}
}

// A failed send cancels the append in flight. The log and the status must name the send's error, not the cancellation.
func TestCancelledAppendReportsFailedSend(t *testing.T) {
	w, c := newCommittingWorker(t)
	failed := errors.New("a send failed")
	failpointtest.Set(failpoint.CommitBefore, 1, func() { c.fail(failed) })
	defer failpointtest.Reset()
	stepCancel(t, w)
	if w.drain() || !errors.Is(w.failures.last, failed) {
		t.Errorf("the worker reports %v, want the error of the send", w.failures.last)
	}
}

// After an orderly release, the next owner reads only the state topic. That topic must therefore
// also have the state changes that no input record caused.
func TestDrainSavesStateChangedByTimers(t *testing.T) {
	w, _ := newCommittingWorker(t)
	tp, id, now := adoptEmpty(w), txn.NewID(), time.Now()
	for _, records := range [][]logrecord.Record{cancelRecords(t, tp, id, now), nil} {
		w.engine.Step(engine.Input{Now: func() time.Time { return now }, Records: records})
		w.engine.Tick()
		w.checkpointer.dirty = false // the last batch was a checkpoint
		if !w.drain() {
			t.Fatal("drain failed")
		}
		now = now.Add(time.Second) // the cancel expires
	}
	reader, err := kafka.NewReader(w.cfg.Stream)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	var live []bool
	_, err = reader.ReadTo(t.Context(), w.p.stateOf(tp), 0, func(r logrecord.Record) error {
		if bytes.HasSuffix(r.Key, id[:]) {
			live = append(live, len(r.Value) > 0)
		}
		return nil
	})
	if err != nil || !slices.Equal(live, []bool{true, false}) {
		t.Errorf("the state records of the cancel are live: %v, want a record and a tombstone (%v)", live, err)
	}
}

// A checkpoint batch, or batches that reach the size limit together, end the pause between flushes.
func TestCheckpointOrSizeLimitStartsFlushEarly(t *testing.T) {
	for _, last := range []*committedBatch{{batch: &engine.Batch{Checkpoint: true}}, {batch: &engine.Batch{}, bytes: minFlushBytes}} {
		c := &committer{ctx: t.Context(), flushQueue: make(chan *committedBatch, 3)}
		for _, s := range []*committedBatch{{batch: &engine.Batch{}}, last, {batch: &engine.Batch{}}} {
			c.flushQueue <- s
		}
		if batches := c.gather(time.Now().Add(time.Hour), maxFlushBytes, minFlushBytes); len(batches) != 2 {
			t.Errorf("the flush has %d batches, want 2", len(batches))
		}
	}
}

// Batches that fill their requests end the pause too, and take a backlog with them.
func TestFullRequestsStartFlushEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &committer{ctx: t.Context(), flushQueue: make(chan *committedBatch, 3)}
		for range cap(c.flushQueue) {
			c.flushQueue <- &committedBatch{batch: &engine.Batch{}, bytes: fullPartitionBytes}
		}
		began := time.Now()
		if batches := c.gather(began.Add(time.Hour), fullPartitionBytes, maxFlushBytes); len(batches) != 3 || time.Since(began) > 0 {
			t.Errorf("the flush began after %v with %d batches, want 3 at once", time.Since(began), len(batches))
		}
	})
}

// A report ends the pause between flushes, unless the previous flush was expensive and recent.
func TestReportStartsFlushLateInPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for pause, want := range map[time.Duration]time.Duration{flushInterval / 2: 0, 2 * flushInterval: 2 * flushInterval} {
			c := &committer{ctx: t.Context(), flushQueue: make(chan *committedBatch, 1)}
			c.flushQueue <- &committedBatch{batch: &engine.Batch{Report: &rkcyv1.CutReport{}}}
			began := time.Now()
			c.gather(began.Add(pause), maxFlushBytes, minFlushBytes)
			if time.Since(began) != want {
				t.Errorf("with %v of the pause left, the flush began after %v, want %v", pause, time.Since(began), want)
			}
		}
	})
}

// A flush must stay small enough for slow brokers to acknowledge it within sendTimeout.
func TestFlushLimit(t *testing.T) {
	const old = 6 << 20
	for _, test := range []struct {
		bytes int64
		took  time.Duration
		want  int64
	}{
		{4 << 20, 100 * time.Millisecond, maxFlushBytes},
		{4 << 20, 0, maxFlushBytes},
		{2 << 20, time.Second, 5 << 20},
		{8 << 20, 5 * time.Second, 4 << 20},
		{1 << 10, 5 * time.Second, minFlushBytes},
		{1 << 10, 100 * time.Millisecond, old},
		{0, 0, old},
	} {
		if got := flushLimit(old, test.bytes, test.took); got != test.want {
			t.Errorf("flushLimit(%d, %d, %v) = %d, want %d", old, test.bytes, test.took, got, test.want)
		}
	}
}

// A flush ends at a checkpoint batch. If the worker started one every checkpointInterval while flushes
// took longer than that, the changes would fall further behind with every flush.
func TestSlowFlushesCatchUp(t *testing.T) {
	r := newRig(t, 1)
	defer r.run(r.config(0))()
	run := func(command string) {
		t.Helper()
		if _, err := txn.Do(t.Context(), r.client, listStep(command, "k")); err != nil {
			t.Fatal(err)
		}
	}
	// hold blocks the flush loop after n more flushes, until release is called.
	hold := func(n int) (release func()) {
		released := make(chan struct{})
		failpointtest.Set(failpoint.CommitSent, n, func() { <-released })
		return sync.OnceFunc(func() { close(released) })
	}
	defer failpointtest.Reset()
	release := hold(1)
	defer release()
	run(txn.CommandCreate)
	testkit.Until(t, "the flush loop is blocked", func() bool { return !failpointtest.Armed(failpoint.CommitSent) })
	const appends = 5
	// The response to the extra append precedes its batch's arrival in the flush queue, so its change may miss both flushes.
	for range appends + 1 {
		time.Sleep(checkpointInterval)
		run("Append")
	}
	// One flush may end at a checkpoint batch. The next must include everything else.
	defer hold(2)()
	release()
	reader, err := kafka.NewReader(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	testkit.Until(t, "two flushes deliver all changes", func() bool {
		changes := 0
		_, err := reader.ReadTo(t.Context(), r.partitionsOf("storage")[0], 0, func(r logrecord.Record) error {
			if r.Key[0] != 0 { // not an outcome record
				changes++
			}
			return nil
		})
		return err == nil && (changes == 1+appends || changes == 2+appends)
	})
}

// The takeover of a partition must resend the batches that were undelivered when its previous owner placed the claim.
func TestEpochClaimPrecedesUndeliveredBatches(t *testing.T) {
	_, c := newCommittingWorker(t)
	defer c.close()
	released := make(chan struct{})
	failpointtest.Set(failpoint.CommitSent, 1, func() { <-released })
	defer failpointtest.Reset()
	before := c.journal.Next()
	_, err := c.journal.Append(t.Context(), []byte("batch")) // commit does not append an empty batch
	if err := errors.Join(err, c.commit(&engine.Batch{}, 0)); err != nil {
		t.Error(err)
	}
	if got := c.position().From; got != before || c.journal.Next() == before {
		t.Errorf("a claim starts at %d, although the batch at %d to %d is undelivered", got, before, c.journal.Next())
	}
	close(released)
	testkit.Until(t, "a claim starts after the delivered batch", func() bool { return c.position().From == c.journal.Next() })
}

// A flush waits for seconds if a broker with a storage partition is lost. No caller needs it, so commits must continue.
func TestCommitsContinueWhileFlushIsBlocked(t *testing.T) {
	_, c := newCommittingWorker(t)
	defer c.close()
	blocked, released := make(chan struct{}), make(chan struct{})
	defer close(released)
	failpointtest.Set(failpoint.CommitSent, 1, func() { close(blocked); <-released })
	defer failpointtest.Reset()
	if err := c.commit(&engine.Batch{}, 0); err != nil {
		t.Fatal(err)
	}
	<-blocked
	defer time.AfterFunc(testkit.Timeout, func() { c.fail(errors.New("a commit has waited for the flush")) }).Stop()
	for i := range 10 * 2000 { // ten seconds at the highest rate that one broker allows
		if err := c.commit(&engine.Batch{}, 0); err != nil {
			t.Fatalf("commit %d: %v", i, err)
		}
	}
}

// Although batches share flushes, each storage partition receives its records in order, and so do the immediate and
// the deferred responses. Each checkpoint gets the offset of its own state records.
func TestFlushesPreserveOrder(t *testing.T) {
	w, c := newCommittingWorker(t)
	var topics engine.Topics
	for _, served := range w.p.served {
		topics = served.Topics
	}
	responses := topics.DeadLetter // the rig's client reads the real response topic and cannot parse these values
	const batches, checkpoints = 600, 50
	for i := range batches {
		to := func(topic string) []logrecord.Record {
			return []logrecord.Record{{Topic: topic, Key: []byte("k"), Value: []byte(strconv.Itoa(i))}}
		}
		b := &engine.Batch{
			Effects: engine.Effects{Changes: to(topics.Storage), Responses: to(responses), Replies: []txnstate.Reply{{Edge: 1}}},
		}
		if i%7 != 0 {
			b.Submissions = []*engine.Submission{
				{Record: to(topics.Process)[0], Tag: &submission{edge: 1, done: make(chan submissionResult, 1)}},
			}
		}
		if i%checkpoints == 0 {
			b.Checkpoint, b.StateRecords = true, to(topics.State)
		}
		if err := c.commit(b, 0); err != nil {
			t.Fatal(err)
		}
	}
	committed := time.Now()
	for c.backlog() > 0 {
		<-c.wake
	}
	delivered, _ := c.take()
	if len(delivered) != batches {
		t.Fatalf("only %d batches were delivered: %v", len(delivered), c.failure())
	}
	for i := 0; i < batches; i += checkpoints {
		if at, ok := delivered[i].last[logrecord.TopicPartition{Topic: topics.State}]; !ok || at != int64(i/checkpoints) {
			t.Errorf("the checkpoint of batch %d has the offsets %v", i, delivered[i].last)
		}
	}
	reader, err := kafka.NewReader(w.cfg.Stream)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	for _, topic := range []string{topics.Storage, responses} {
		count, last := 0, map[bool]int{false: -1, true: -1}
		_, err := reader.ReadTo(t.Context(), logrecord.TopicPartition{Topic: topic}, 0, func(r logrecord.Record) error {
			i, err := strconv.Atoi(string(r.Value))
			immediate := topic == responses && i%7 == 0
			if i <= last[immediate] || r.Time.After(committed) {
				t.Fatalf("%s has value %d with timestamp %v, want one above %d with the time of its commit",
					topic, i, r.Time, last[immediate])
			}
			count, last[immediate] = count+1, i
			return err
		})
		if err != nil || count != batches {
			t.Errorf("%s has %d records: %v", topic, count, err)
		}
	}
}

// adoptEmpty gives the worker's engine partition 0 of its Concern, without a restore.
func adoptEmpty(w *worker) logrecord.TopicPartition {
	tp := logrecord.TopicPartition{Topic: w.cfg.Concerns[0].Topics.Process}
	w.engine.Adopt(engine.NewRestorer(tp, w.p.served[tp.Topic]).EpochClaim(engine.Checkpoint{Epoch: 1}))
	return tp
}

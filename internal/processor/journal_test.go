package processor

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// The replay of a tail moves the end of the storage partition only if it wrote there. Otherwise a new owner
// would wait forever for a record that does not exist.
func TestCheckpointAfterATail(t *testing.T) {
	storage := record.TopicPartition{Topic: "storage"}
	for name, c := range map[string]struct {
		last       map[record.TopicPartition]int64
		from, want int64
	}{
		"nothing":          {nil, 0, 0},
		"nothing new":      {nil, 5, 5},
		"the first record": {map[record.TopicPartition]int64{storage: 0}, 0, 1},
		"an earlier one":   {map[record.TopicPartition]int64{storage: 2}, 5, 5},
	} {
		if got := (checkpoint{storageEnd: c.from}).follow(record.TopicPartition{}, storage, newTail(0), c.last); got.storageEnd != c.want {
			t.Errorf("%s: the storage partition ends at %d, want %d", name, got.storageEnd, c.want)
		}
	}
}

// newCommittingWorker returns a worker that has a journal, and no partitions.
func newCommittingWorker(t *testing.T) (*worker, *committer) {
	t.Helper()
	r := newRig(t, 1)
	p, err := New(r.config(0))
	if err != nil {
		t.Fatal(err)
	}
	w := newWorker(p, 0)
	w.base = t.Context()
	if w.group, err = kafka.NewGroup(r.cfg, kafka.GroupConfig{Group: r.prefix, Topics: []string{r.prefix + ".list.process"}}, w.poller); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := w.group.Close(); err != nil {
			t.Error(err)
		}
	})
	producer, err := kafka.NewProducer(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(producer.Close)
	journal, err := journal.Acquire(t.Context(), r.cfg, producer, record.TopicPartition{Topic: r.prefix + ".list.journal"})
	if err != nil {
		t.Fatal(err)
	}
	c := newCommitter(t.Context(), journal, producer, producer)
	w.fast, w.bulk = producer, producer
	w.committer.Store(c)
	return w, c
}

// Whoever gives partitions up does not wait for news of a committer that has failed.
func TestSettleEndsWithItsCommitter(t *testing.T) {
	w, c := newCommittingWorker(t)
	c.left = 1
	c.stop(errors.New("a send has failed, and the news of it were taken"))
	done := make(chan bool, 1)
	go func() { done <- w.settle() }()
	select {
	case settled := <-done:
		if settled || w.committer.Load() != nil {
			t.Errorf("settled: %v", settled)
		}
	case <-time.After(time.Minute):
		t.Fatal("it waits for news of a committer that is gone")
	}
}

// The next owner of a partition that was given up reads its state topic only. So that has to have
// what became of visits that woke up last, without a record that was read.
func TestSettleSavesWhatWokeUp(t *testing.T) {
	w, _ := newCommittingWorker(t)
	var p *partition
	for topic, served := range w.p.served {
		p = newPartition(record.TopicPartition{Topic: topic}, served)
	}
	p.epoch = 1
	w.engine.add(p)
	p.state.live["waits"] = cutRecord(1)
	p.state.journaled["waits"], p.state.saved["waits"] = true, true
	w.dirty = false // the last batch was a checkpoint
	p.state.set("waits", nil)
	p.touched = true
	if !w.settle() {
		t.Fatal("not settled")
	}
	if p.state.saved["waits"] {
		t.Error("the state topic has a visit that does not wait any more")
	}
}

// A checkpoint does not wait for the pause between rounds, nor do batches that are large together.
func TestRoundEndsEarly(t *testing.T) {
	for _, last := range []*sending{{batch: &batch{positions: []batchPart{{}}}}, {batch: &batch{}, bytes: roundBytes}} {
		c := &committer{ctx: t.Context(), arriving: make(chan *sending, 3)}
		for _, s := range []*sending{{batch: &batch{}}, last, {batch: &batch{}}} {
			c.arriving <- s
		}
		if round := c.gather(time.Now().Add(time.Hour)); len(round) != 2 {
			t.Errorf("a round of %d batches", len(round))
		}
	}
}

// Batches share rounds. All the same each partition gets its records in order, also answers of which some can
// wait and others cannot, and each checkpoint learns the offset of its own state records.
func TestRoundsKeepOrder(t *testing.T) {
	w, c := newCommittingWorker(t)
	var topics Topics
	for _, served := range w.p.served {
		topics = served.topics
	}
	answers := topics.Error // a client reads the response topic, and these are no responses
	const batches, checkpoints = 600, 50
	for i := range batches {
		to := func(topic string) []record.Record {
			return []record.Record{{Topic: topic, Key: []byte("k"), Value: []byte(strconv.Itoa(i))}}
		}
		b := &batch{effects: effects{changes: to(topics.Storage), answers: to(answers), replies: []reply{{edge: 1}}}}
		if i%7 != 0 {
			b.submitted = []*submission{{edge: 1, record: to(topics.Process)[0], done: make(chan submitted, 1)}}
		}
		if i%checkpoints == 0 {
			b.positions, b.saved = []batchPart{{}}, to(topics.State)
		}
		if err := c.commit(b); err != nil {
			t.Fatal(err)
		}
	}
	committed := time.Now()
	for c.sending() > 0 {
		<-c.news
	}
	arrived, _ := c.take()
	if len(arrived) != batches {
		t.Fatalf("%d batches have arrived: %v", len(arrived), c.failure())
	}
	for i := 0; i < batches; i += checkpoints {
		if at, ok := arrived[i].last[record.TopicPartition{Topic: topics.State}]; !ok || at != int64(i/checkpoints) {
			t.Errorf("the checkpoint of batch %d has the offsets %v", i, arrived[i].last)
		}
	}
	reader, err := kafka.NewReader(w.cfg.Stream)
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	for _, topic := range []string{topics.Storage, answers} {
		next := 0
		_, err := reader.ReadTo(t.Context(), record.TopicPartition{Topic: topic}, 0, func(r record.Record) error {
			if string(r.Value) != strconv.Itoa(next) || r.Time.After(committed) {
				t.Fatalf("%s has %q of %v in place of %d", topic, r.Value, r.Time, next)
			}
			next++
			return nil
		})
		if err != nil || next != batches {
			t.Errorf("%s has %d records: %v", topic, next, err)
		}
	}
}

// A record of another program may have any bytes as the key of a header. The next owner must still be able to read the commit.
func TestCommitWithOddHeaderIsReadable(t *testing.T) {
	b := &batch{effects: effects{messages: []record.Record{{Topic: "t", Value: []byte("v"), Headers: []record.Header{{Key: "\xff"}}}}}}
	left := newTail(0)
	if err := left.add(b.marshal(nil)); err != nil || len(left.messages) != 1 || string(left.messages[0].Value) != "v" {
		t.Errorf("%v, %v", left.messages, err)
	}
}

// The client can append a commit again after later ones. If a checkpoint covers it, a replay would bring
// back locks that have ended.
func TestTailSkipsCommitBeforeItsCheckpoint(t *testing.T) {
	left := newTail(8)
	for _, offset := range []int64{7, 8} {
		b := &batch{offset: offset, state: []record.Record{{Topic: "state", Key: []byte(strconv.FormatInt(offset, 10))}}}
		if err := left.add(b.marshal(nil)); err != nil {
			t.Fatal(err)
		}
	}
	if len(left.state) != 1 || string(left.state[0].Key) != "8" {
		t.Errorf("got the state records %v, want only that of commit 8", left.state)
	}
}

package engine

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// fakeDatabase is a Database in which every key exists and holds a list.
type fakeDatabase struct {
	// loads records the keys passed to each call of Load.
	loads [][]string
}

func (d *fakeDatabase) Load(_ string, keys []string) Rows {
	d.loads = append(d.loads, keys)
	rows := Rows{Instances: map[string]*rkcyv1.Instance{}}
	for _, key := range keys {
		rows.Instances[key] = &rkcyv1.Instance{Value: serialized(proto.Marshal(&list{Value: []byte(key)})), Version: 1}
	}
	return rows
}

func (*fakeDatabase) LoadKeys([]string, time.Duration) KeyLookup { return KeyLookup{} }

// stepper drives an engine with one partition through its exported methods.
type stepper struct {
	*Engine
	tb       testing.TB
	tp       logrecord.TopicPartition
	database *fakeDatabase
	// These count all requests so far, and the requests that went through the log.
	requests uint64
	offset   int64
}

func newStepper(tb testing.TB, batchRecords int) *stepper {
	return newStepperWithCache(tb, batchRecords, 1<<20)
}

func newStepperWithCache(tb testing.TB, batchRecords int, cacheBytes int64) *stepper {
	commands, err := datamodel.New(enginetest.ListDefinition("alpha"))
	if err != nil {
		tb.Fatal(err)
	}
	s := &stepper{tb: tb, tp: logrecord.TopicPartition{Topic: processTopic("alpha")}, database: &fakeDatabase{}}
	c := &Concern{Model: commands, Topics: Topics{Process: s.tp.Topic, State: "state", Storage: "storage", DeadLetter: "error"}}
	s.Engine = New(Config{
		Sequencer: saga.Driver{}, Concerns: map[string]*Concern{s.tp.Topic: c}, ResponseTopic: "response", Router: fixedRoute{},
		Functions: scriptFunctions(), BatchRecords: batchRecords, CacheBytes: cacheBytes,
	})
	s.Adopt(NewRestorer(s.tp, c).EpochClaim(Checkpoint{Epoch: 1}))
	return s
}

func stepTime() time.Time { return time.UnixMilli(1_000_000) }

// request returns the first record of a transaction that runs a command on each key.
func (s *stepper) request(command string, keys ...string) logrecord.Record {
	var lines []string
	for _, key := range keys {
		lines = append(lines, "alpha/"+key+" "+command)
	}
	id := txn.NewID()
	t, err := txnstate.NewTransaction(id, script(id, false, lines...), stepTime(), stepTime().Add(time.Hour))
	if err != nil {
		s.tb.Fatal(err)
	}
	t.ReplyTo = &rkcyv1.ReplyTo{}
	s.requests++
	visit := &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: txnstate.FirstVisit(t, "", fixedRoute{})}}
	return logrecord.Record{
		Topic: s.tp.Topic, Key: []byte(keys[0]), Value: serialized(proto.Marshal(visit)), Writer: 1<<40 | 1,
		Sequence: s.requests,
	}
}

// step passes records as the next ones in the log, and runs their loads.
func (s *stepper) step(records ...logrecord.Record) {
	for i := range records {
		records[i].Offset = s.offset
		s.offset++
	}
	s.Step(Input{Now: stepTime, Records: records})
	for loads := s.Loads(); len(loads) > 0; loads = s.Loads() {
		for _, load := range loads {
			load.Run(s.database)
		}
		s.Step(Input{Now: stepTime, Loads: loads})
	}
}

func (s *stepper) commit() *Batch {
	s.Tick()
	b, err := s.Ready(false)
	if err != nil {
		s.tb.Fatal(err)
	}
	s.Committed()
	return b
}

func TestStepLoadsEachMissingInstanceOnce(t *testing.T) {
	s := newStepper(t, 0)
	s.step(s.request("Append", "b"), s.request("Append", "a"), s.request("Append", "b"))
	s.step(s.request("Append", "a"))
	if got := fmt.Sprint(s.database.loads); got != "[[a b]]" {
		t.Errorf("loads %s, want [[a b]]", got)
	}
	if b := s.commit(); b.Inputs != 4 || len(b.Changes) != 5 || len(b.Replies) != 4 {
		t.Errorf("%d inputs, %d storage records and %d replies, want 4 of each and a block of outcomes",
			b.Inputs, len(b.Changes), len(b.Replies))
	}
}

// Edges read their replies at any time, and a batch can be flushed long after an earlier one was released.
func TestReleaseLeavesRepliesAndOtherBatchesIntact(t *testing.T) {
	s := newStepper(t, 0)
	var kept, copies [][]byte
	for i := range 20 {
		s.step(s.request("Append", "a"), s.request("Append", "b"))
		b := s.commit()
		if len(b.Changes) != 3 || len(b.Responses) != 2 || len(b.Replies) != 2 {
			t.Fatalf("batch %d has %d storage records, %d responses and %d replies", i, len(b.Changes), len(b.Responses), len(b.Replies))
		}
		kept = append(kept, b.Replies[0].Value)
		if i%3 == 0 {
			kept = append(kept, b.Changes[0].Key, b.Changes[1].Value, b.Changes[2].Value)
		} else {
			s.Reuse(b.Release())
			s.Reuse(b.Release()) // must not hand the memory to two batches
		}
		for _, value := range kept[len(copies):] {
			copies = append(copies, bytes.Clone(value))
		}
		s.Reuse(s.commit().Release()) // an empty batch
	}
	if !slices.EqualFunc(kept, copies, bytes.Equal) {
		t.Error("a later batch has overwritten memory that was not released")
	}
}

func TestRoomIsLimitedByRecordsAndBytes(t *testing.T) {
	s := newStepper(t, 2)
	first := s.request("Look", "a")
	for _, want := range []int{1, 0} {
		s.step(first)
		if s.Room() != want { // duplicates also use room
			t.Errorf("room for %d records, want %d", s.Room(), want)
		}
	}
	s.commit()
	if s.Room() != 2 {
		t.Errorf("room for %d records in a new batch, want 2", s.Room())
	}
	first.Value = make([]byte, maxInputBytes)
	s.step(first)
	if s.Room() != 0 {
		t.Errorf("room for %d records after %d bytes", s.Room(), maxInputBytes)
	}
}

func TestSubmissionIsReturnedExactlyOnce(t *testing.T) {
	s := newStepper(t, 0)
	submit := func() (*Submission, []*Submission) {
		one := &Submission{Record: s.request("Append", "a")}
		return one, s.Step(Input{Now: stepTime, Submissions: []*Submission{one}})
	}
	want := func(where string, got []*Submission, want ...*Submission) {
		t.Helper()
		if !slices.Equal(got, want) {
			t.Errorf("%s: submissions %v, want %v", where, got, want)
		}
	}
	direct := &Submission{Record: s.request("Append", "a")}
	want("Step with log routing", s.Step(Input{Now: stepTime, Submissions: []*Submission{direct}, LogRouting: true}), direct)
	accepted, declined := submit()
	want("first Step", declined)
	want("batch", s.commit().Submissions, accepted)

	s.out.bytes = s.env.cfg.limits.full()
	queued, declined := submit()
	want("Step of a full batch", declined)
	if !s.Pending() || !s.Backlogged() {
		t.Error("a queued submission is not pending")
	}
	want("full batch", s.commit().Submissions)
	want("Drop", s.Drop(s.tp), queued)
	foreign, declined := submit()
	want("Step without the partition", declined, foreign)

	s = newStepper(t, 0)
	unfinished, _ := submit()
	want("Discard", s.Discard(), unfinished)
}

func TestViolationEndsOutputAndDirectReads(t *testing.T) {
	s := newStepper(t, 0)
	s.step(s.request("Append", "a"))
	submissions := []*Submission{{Record: s.request("Append", "b")}}
	declined := s.Step(Input{Submissions: submissions, Now: func() time.Time {
		invariant.Fail(s.tp, "on purpose")
		return stepTime()
	}})
	if !slices.Equal(declined, submissions) { // its edge would wait for as long as the worker serves other partitions
		t.Errorf("the step has declined %d submissions, want 1", len(declined))
	}
	if !s.View(s.tp).Closed() || s.Room() != 0 {
		t.Error("the engine still serves reads or accepts input")
	}
	b, err := s.Ready(true)
	if v, ok := errors.AsType[*invariant.Violation](err); b != nil || !ok || v.Partition != s.tp {
		t.Errorf("got batch %v and error %v, want a violation in %v", b, err, s.tp)
	}
}

func (*fakeDatabase) LoadCalls(txnstate.CallQuery) ([]txnstate.StoredCall, error) { return nil, nil }

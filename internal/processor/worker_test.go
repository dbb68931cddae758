package processor

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// A batch of duplicates has nothing to commit. It must not block further input until the next
// checkpoint.
func TestDuplicatesDoNotStayInBatch(t *testing.T) {
	w, _ := newCommittingWorker(t)
	stale := logrecord.Record{Topic: adoptEmpty(w).Topic, Offset: -1}
	w.engine.Step(engine.Input{Now: time.Now, Records: slices.Repeat([]logrecord.Record{stale}, w.cfg.BatchMax)})
	if w.engine.Room() > 0 {
		t.Fatal("the batch is not full")
	}
	w.startCommit(false)
	if w.pipeline.inFlight != nil || w.engine.Room() == 0 || !w.checkpointer.dirty {
		t.Errorf("in flight: %v, full: %v, checkpoint scheduled: %v",
			w.pipeline.inFlight != nil, w.engine.Room() == 0, w.checkpointer.dirty)
	}
}

// Submissions must not starve the log, where markers and the visits of running transactions wait.
func TestLogBacklogTakesPriorityOverSubmissions(t *testing.T) {
	w, _ := newCommittingWorker(t)
	const waiting = 5
	for range waiting {
		w.submissions <- []*engine.Submission{
			{
				Record: logrecord.Record{Value: make([]byte, maxSubmissionBytes/2)},
				Tag:    &submission{done: make(chan submissionResult, 1)},
			},
		}
	}
	if _, err := w.poller.take(pollResult{more: true}); err != nil {
		t.Fatal(err)
	}
	for left := 20; left >= 0; left-- {
		w.poller.results <- pollResult{more: left > 0}
		if err := w.await(nil, false); err != nil || len(w.submissions) != waiting {
			t.Fatalf("%d submissions wait: %v", len(w.submissions), err)
		}
	}
	if err := w.await(nil, false); err != nil || len(w.submissions) != waiting-2 {
		t.Errorf("%d submissions wait after the log was read: %v", len(w.submissions), err)
	}
}

// Other workers cannot respond until their messages are committed, so slow requests must not keep those waiting.
func TestMessagesOvertakeSlowRequests(t *testing.T) {
	w, _ := newCommittingWorker(t)
	w.cfg.Now = func() time.Time { // each step calls it
		time.Sleep(maxIteration)
		return time.Now()
	}
	done := make(chan submissionResult, 4) // the worker has no partition, so it declines them all
	submissions := func(n int) (list []*engine.Submission) {
		for range n {
			list = append(list, &engine.Submission{Tag: &submission{done: done}})
		}
		return list
	}
	w.submissions <- submissions(3)
	if err := w.await(nil, false); err != nil || len(done) != 1 {
		t.Fatalf("the first iteration has run %d requests, want 1: %v", len(done), err)
	}
	w.relayed <- submissions(1)
	if err := w.await(nil, false); err != nil || len(w.relayed) > 0 || len(w.requests) == 0 {
		t.Fatalf("%d messages and %d requests wait after the second iteration: %v", len(w.relayed), len(w.requests), err)
	}
	for len(done) < cap(done) { // the remaining requests need no further event
		if err := w.await(nil, false); err != nil {
			t.Fatal(err)
		}
	}
}

// Sending the queue of an overloaded worker through the log would only add to its work.
func TestLocalEdgeWaitsWhileRequestsAreServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w worker
		ctx, cancel := w.whileServing(time.Second)
		defer cancel()
		for range 10 {
			w.served.Add(1)
			time.Sleep(900 * time.Millisecond)
		}
		if ctx.Err() != nil {
			t.Fatal("the edge has given up on a worker that serves requests")
		}
		time.Sleep(2 * time.Second)
		if ctx.Err() == nil {
			t.Error("the edge still waits for a worker that has stopped")
		}
	})
}

// An idle worker ticks slowly, so any event must end that state, and an empty poll must not.
func TestEventEndsIdleness(t *testing.T) {
	w, _ := newCommittingWorker(t)
	adoptEmpty(w)
	w.poller.results <- pollResult{}
	if err := w.await(nil, false); err != nil || !w.isIdle() {
		t.Fatalf("the worker is not idle after an empty poll: %v", err)
	}
	w.status.waiting.Waiters = 1
	if w.isIdle() {
		t.Error("the worker is idle although a waiter has a deadline")
	}
	w.status.waiting.Waiters = 0
	supervise.Signal(w.member.wake)
	if err := w.await(nil, false); err != nil || w.isIdle() {
		t.Errorf("the worker is idle after an event: %v", err)
	}
}

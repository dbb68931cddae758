package processor

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestReplyToLocalEdgeNeedsLogOnlyIfEdgeStoppedWaiting(t *testing.T) {
	r := newRig(t, 1)
	p, stop := r.start(10 * time.Second)
	run := func(command string) {
		t.Helper()
		if _, err := txn.Do(t.Context(), r.client, listStep(command, "k")); err != nil {
			t.Fatal(err)
		}
	}
	var patient atomic.Bool
	var direct, abandoned int
	r.owner.Store(new(func(first txnstate.Requests) error {
		timeout := time.Minute
		if !patient.Load() {
			timeout = 50 * time.Microsecond
		}
		result := make(chan submissionResult, 1)
		done := func(_ int, responses []txnstate.Reply, err error) { result <- submissionResult{responses, err} }
		if len(p.SubmitLocal(rigEdge, []txnstate.Requests{first}, timeout, done)) > 0 {
			done(0, nil, txnstate.ErrNotTaken)
		}
		out := <-result
		responses, err := out.replies, out.err
		if err == nil {
			direct++
		} else {
			abandoned++
			err = txnstate.ErrNotTaken // the same as a failure, but the edge keeps trying the direct route
		}
		for _, response := range responses {
			err = errors.Join(err, r.client.DeliverReply(response))
		}
		return err
	}))
	run(txn.CommandCreate)
	for range 30 {
		run("Append")
	}
	patient.Store(true)
	for range 30 {
		run("Append")
	}
	// The abandoned requests have taken both routes.
	if result, err := r.client.Run(t.Context(), listStep("Append", "k").Step); err != nil || result.Version != 62 {
		t.Errorf("got %+v, %v; want version 62", result, err)
	}
	stop()
	logged := 0
	r.read(logrecord.TopicPartition{Topic: r.prefix + ".response"}, func(logrecord.Record) error {
		logged++
		return nil
	})
	if direct < 30 || logged != abandoned {
		t.Errorf("%d replies were returned and %d abandoned, but %d are in the response topic", direct, abandoned, logged)
	}
}

func TestOnlyAwaitedLocalResultIsCertain(t *testing.T) {
	for _, c := range []struct{ local, abandoned, want bool }{{true, false, true}, {true, true, false}, {false, false, false}} {
		s := &submission{edge: rigEdge, local: c.local, done: make(chan submissionResult, 1)}
		s.Tag = s
		s.settled.Store(c.abandoned)
		b := &engine.Batch{
			Submissions: []*engine.Submission{&s.Submission},
			Effects:     engine.Effects{Replies: []txnstate.Reply{{Edge: rigEdge}}, Responses: make([]logrecord.Record, 1)},
		}
		if all, certain := completeSubmissions(b, nil); !all || certain != c.want {
			t.Errorf("%+v: completeSubmissions = %t, %t", c, all, certain)
		}
	}
}

func TestUnrecordedResponseTakesLogOnlyWithoutAnotherRoute(t *testing.T) {
	const tunneled, local, absent = 1, 2, 3
	for _, c := range []struct {
		reply       txnstate.Reply
		all, logged bool
	}{
		{txnstate.Reply{Edge: tunneled, Unrecorded: true}, true, false},
		{txnstate.Reply{Edge: local, Unrecorded: true}, true, false},
		{txnstate.Reply{Edge: absent, Unrecorded: true}, false, true},
		{txnstate.Reply{Edge: tunneled}, true, true},
		{txnstate.Reply{Edge: local}, false, true},
	} {
		s := &submission{edge: tunneled, done: make(chan submissionResult, 1)}
		s.Tag = s
		b := &engine.Batch{
			Submissions: []*engine.Submission{&s.Submission},
			Effects:     engine.Effects{Replies: []txnstate.Reply{c.reply}, Responses: make([]logrecord.Record, 1)},
		}
		all, _ := completeSubmissions(b, func(r txnstate.Reply) bool { return r.Edge == local })
		if logged := len(b.Responses) == 1; all != c.all || logged != c.logged {
			t.Errorf("%+v: all = %t, logged = %t", c, all, logged)
		}
	}
}

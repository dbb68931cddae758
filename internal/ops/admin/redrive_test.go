package admin

import (
	"context"
	"runtime"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/kafkatest"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// redriveFixture is a platform with one Concern, alpha, that has one partition and no processor.
type redriveFixture struct {
	*testing.T
	*Service
	names    topology.Names
	producer *kafka.Producer
}

func newRedriveFixture(t *testing.T) *redriveFixture {
	t.Helper()
	log := kafkatest.Config(t)
	cfg, err := platformfile.Parse([]byte("name: "+kafkatest.Name(t, "redrive")+"\nconcerns: [{name: alpha, partitions: 1}]\n"),
		"test.yaml")
	if err != nil {
		t.Fatal(err)
	}
	u, err := rollout.PrepareUpdate(t.Context(), log, cfg)
	if err != nil {
		t.Fatal(err)
	}
	v, err := u.Apply(t.Context(), "test")
	if err != nil {
		t.Fatal(err)
	}
	w := &redriveFixture{
		T: t, Service: New(Config{Log: log, Router: topology.NewRouter(v.GetConfig()), Author: authorOf}), names: cfg.Names(),
	}
	w.producer, err = kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.producer.Close)
	return w
}

type actor struct{}

// withAuthor returns a context for which authorOf returns name.
func withAuthor(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, actor{}, name)
}

func authorOf(ctx context.Context) string {
	name, _ := ctx.Value(actor{}).(string)
	return name
}

// send appends a record and returns its offset.
func (w *redriveFixture) send(topic string, key, value []byte) int64 {
	w.Helper()
	last, err := w.producer.Deliver(w.Context(), []logrecord.Record{{Topic: topic, Key: key, Value: value}}).Wait(w.Context())
	if err != nil {
		w.Fatal(err)
	}
	return last[logrecord.TopicPartition{Topic: topic}]
}

// act redrives or discards one record and returns the outcome, with the reason.
func (w *redriveFixture) act(author string, discard bool, offset int64) string {
	do := w.Redrive
	if discard {
		do = w.Discard
	}
	out, err := do(withAuthor(w.Context(), author), &adminv1.RedriveRequest{
		Reason: "test", Concern: "alpha", Offsets: []int64{offset},
	})
	if err != nil || len(out.Items) != 1 {
		w.Errorf("%+v, %v", out, err)
		return ""
	}
	return out.Items[0].Outcome + " " + out.Items[0].Error
}

// sent returns the number of records sent for the instance with a key, and the number of distinct sequence numbers
// among them.
func (w *redriveFixture) sent(key string) (times, ids int) {
	w.Helper()
	r, err := kafka.NewReader(w.Service.Log)
	if err != nil {
		w.Fatal(err)
	}
	defer r.Close()
	seen := map[uint64]bool{}
	if _, err := r.ReadTo(w.Context(), logrecord.TopicPartition{Topic: w.names.ProcessTopic("alpha")}, kafka.OffsetBeginning,
		func(r logrecord.Record) error {
			if string(visitIn(w.T, r).GetTxn().GetCall().GetPayload()) == "alpha/"+key {
				times++
				seen[r.Writer+r.Sequence] = true
			}
			return nil
		}); err != nil {
		w.Fatal(err)
	}
	if seen[0] {
		w.Errorf("%s was sent without an id", key)
	}
	return times, len(seen)
}

func (w *redriveFixture) done(offset int64) string {
	w.Helper()
	e, err := w.GetDeadLetter(w.Context(), &adminv1.GetDeadLetterRequest{Concern: "alpha", Offset: offset})
	if err != nil {
		w.Fatal(err)
	}
	return e.RedriveState
}

// A redrive that is interrupted at any point can be repeated, and takes effect once. The test is
// not parallel, because fail points are global.
func TestRedriveInterrupted(t *testing.T) {
	w := newRedriveFixture(t)
	defer failpointtest.Reset()
	for _, c := range []struct {
		at            failpoint.Name
		done, discard string
		sent          int // total number of sends
	}{
		{failpoint.RedriveBefore, "", "", 1},
		{failpoint.RedriveRecorded, stateRedriving, "rejected FAILED_PRECONDITION: a redrive by ann is not confirmed", 1},
		{failpoint.RedriveSent, stateRedriving, "rejected FAILED_PRECONDITION: a redrive by ann is not confirmed", 2},
	} {
		key := string(c.at)
		offset := w.send(w.names.DeadLetterTopic("alpha"), nil, marshal(t, abortedLetter(transaction(0, "alpha/"+key))))
		failpointtest.Set(c.at, 1, runtime.Goexit)
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			w.act("ann", false, offset)
			t.Errorf("%s: was not interrupted", c.at)
		}()
		<-ended
		if got := w.done(offset); got != c.done {
			t.Errorf("%s: it is %q, want %q", c.at, got, c.done)
		}
		if c.discard != "" {
			if got := w.act("bob", true, offset); !strings.HasPrefix(got, c.discard) {
				t.Errorf("%s: then discarded: %s", c.at, got)
			}
		}
		all, err := w.Redrive(withAuthor(t.Context(), "bob"), &adminv1.RedriveRequest{Reason: "test", All: true})
		if err != nil || len(all.Items) != 1 || all.Items[0].Offset != offset || all.Items[0].Outcome != OutcomeRedriven {
			t.Errorf("%s: then redriven: %+v, %v", c.at, all, err)
		}
		if got := w.done(offset); got != stateRedriven {
			t.Errorf("%s: in the end it is %q", c.at, got)
		}
		if got := w.act("bob", false, offset); !strings.HasPrefix(got, "rejected FAILED_PRECONDITION: already redriven by") {
			t.Errorf("%s: once more: %s", c.at, got)
		}
		if times, ids := w.sent(key); times != c.sent || ids != 1 {
			t.Errorf("%s: it was sent %d times with %d ids, want %d with one", c.at, times, ids, c.sent)
		}
	}
}

// If two operators act on a dead letter concurrently, the operator whose redrive note is written
// first wins.
func TestConcurrentRedriveAndDiscard(t *testing.T) {
	w := newRedriveFixture(t)
	defer failpointtest.Reset()
	for name, c := range map[string]struct {
		at      failpoint.Name // the point in ann's redrive at which bob acts
		discard bool           // bob discards instead of redriving
		ann     string
		bob     string
		sent    int
	}{
		"redriven first":  {failpoint.RedriveBefore, false, "rejected FAILED_PRECONDITION: already redriven by bob", "redriven ", 1},
		"discarded first": {failpoint.RedriveBefore, true, "rejected FAILED_PRECONDITION: already discarded by bob", "discarded ", 0},
		"redriven later":  {failpoint.RedriveRecorded, false, "redriven ", "redriven ", 2},
		"discarded later": {failpoint.RedriveRecorded, true, "redriven ",
			"rejected FAILED_PRECONDITION: a redrive by ann is not confirmed", 1},
	} {
		offset := w.send(w.names.DeadLetterTopic("alpha"), nil, marshal(t, abortedLetter(transaction(0, "alpha/"+name))))
		bob := ""
		failpointtest.Set(c.at, 1, func() { bob = w.act("bob", c.discard, offset) })
		ann := w.act("ann", false, offset)
		if !strings.HasPrefix(ann, c.ann) || !strings.HasPrefix(bob, c.bob) {
			t.Errorf("%s: ann %q, want %q; bob %q, want %q", name, ann, c.ann, bob, c.bob)
		}
		if times, ids := w.sent(name); times != c.sent || ids != min(1, c.sent) {
			t.Errorf("%s: it was sent %d times with %d ids, want %d with one", name, times, ids, c.sent)
		}
	}
}

func TestDiscardedDeadLetterIsNeverSent(t *testing.T) {
	w := newRedriveFixture(t) // not parallel, because other tests set fail points
	offset := w.send(w.names.DeadLetterTopic("alpha"), nil, marshal(t, abortedLetter(transaction(0, "alpha/a"))))
	if got := w.act("ann", true, offset); got != "discarded " {
		t.Fatal(got)
	}
	if got := w.act("bob", false, offset); !strings.HasPrefix(got, "rejected FAILED_PRECONDITION: already discarded by ann") {
		t.Error(got)
	}
	if all, err := w.Redrive(t.Context(), &adminv1.RedriveRequest{Reason: "test", All: true}); err != nil || len(all.GetItems()) > 0 {
		t.Errorf("a redrive of all: %v, %v", all, err)
	}
	if times, _ := w.sent("a"); times > 0 {
		t.Errorf("it was sent %d times", times)
	}
}

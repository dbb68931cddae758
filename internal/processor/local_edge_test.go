package processor

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/kafka/journal"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// holdingEdge lets a client hold its responses. Unrecorded ones take the log.
type holdingEdge struct{ *txnsubmit.Client }

func (holdingEdge) DeliverOwn(txnstate.Reply) bool { return false }

// unflushedEdge is a holdingEdge as it is when a worker fails before its flush.
type unflushedEdge struct{ holdingEdge }

func (e unflushedEdge) Hold(replies []txnstate.Reply) txnstate.Held {
	return e.Client.Hold(slices.Clone(replies)) // the flush would reuse the list
}

func (unflushedEdge) Forget(txnstate.Held) {}

// The edge gets nothing but what the next owner finds in the journal.
func TestJournalReleasesHeldResponses(t *testing.T) {
	r := newRig(t, 1)
	producer, err := kafka.NewProducer(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	edge, err := txnsubmit.New(txnsubmit.Config{Router: r, Sender: producer, EdgeID: rigEdge + 1})
	if err != nil {
		t.Fatal(err)
	}
	p, _ := r.startWith(func(c *Config) { c.Edge = unflushedEdge{holdingEdge{edge}} })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := r.client.Run(ctx, listSteps(txn.CommandCreate, "first")); err != nil {
		t.Fatal(err)
	}
	p.mu.Lock()
	from := p.workers[0].pipeline.committer.Load().position()
	p.mu.Unlock()

	const key = "the key of the held response"
	submitted, created := make(chan struct{}), make(chan *list, 1)
	go func() {
		out, _ := txn.Do(txnsubmit.WithSubmitted(ctx, func(txn.ID) { close(submitted) }), edge, listStep(txn.CommandCreate, key))
		created <- out
	}()
	<-submitted
	testkit.Until(t, "the transaction has committed", func() bool { return p.Status().Stats.Changes == 2 })
	if _, err := r.client.Run(ctx, listSteps("Append", "first")); err != nil { // its batch is not an earlier one
		t.Fatal(err)
	}
	tail := engine.NewTail(from.From)
	if err := journal.Read(ctx, r.cfg, producer, from.Journal, from.Writer, from.From, tail.Add); err != nil {
		t.Fatal(err)
	}
	for _, record := range tail.Responses {
		for _, response := range record.Split() {
			if err := edge.Deliver(response.Value); err != nil || bytes.Contains(response.Value, []byte(key)) {
				t.Errorf("the journal has the response %q: %v", response.Value, err)
			}
		}
	}
	if got := <-created; string(got.GetValue()) != key {
		t.Errorf("got %v, want the held response", got)
	}
}

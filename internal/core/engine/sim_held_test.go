package engine

import (
	"bytes"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simHeld has the responses that the edge holds, as if it shared a process with every other batch's worker. That process
// never dies, or nobody would await the responses. To the protocol, a crash of the worker is a failed append or flush.
type simHeld struct {
	// batches is indexed by Held.Number minus 1. It is nil for a batch whose responses are in the journal.
	batches [][]txnstate.Reply
	// dropped is a negative control: the edge does not keep the responses.
	dropped bool
}

func (ed *simEdge) hold(b *Batch) {
	var replies []txnstate.Reply
	if len(ed.held.batches)%2 == 0 {
		b.Held = txnstate.Held{Number: uint64(len(ed.held.batches) + 1)}
	}
	for i := range b.Replies {
		if b.Held.Covers(&b.Replies[i]) && !ed.held.dropped {
			replies = append(replies, b.Replies[i])
		}
	}
	ed.held.batches = append(ed.held.batches, replies)
}

func (ed *simEdge) deliverHeld(number uint64) {
	for _, r := range ed.held.batches[number-1] {
		ed.respond(r.Value)
	}
}

func TestJournalNamesHeldResponsesOnce(t *testing.T) {
	const local, remote = 1, 2
	b := &Batch{Held: txnstate.Held{Edge: local, Number: 7}}
	for _, r := range []txnstate.Reply{
		{Edge: local, Value: []byte("an unrecorded read"), Unrecorded: true},
		{Edge: local, Value: []byte("first")},
		{Edge: remote, Value: []byte("another edge's")},
		{Edge: local, Value: []byte("second")},
	} {
		b.Replies = append(b.Replies, r)
		b.Responses = append(b.Responses, logrecord.Record{Topic: "response", Key: []byte("id"), Value: r.Value})
	}
	tail := NewTail(0)
	if err := tail.Add(b.Marshal(nil)); err != nil || len(tail.Responses) != 1 {
		t.Fatalf("the tail has %d records: %v", len(tail.Responses), err)
	}
	notice := marshal(&rkcyv1.Response{TxnId: make([]byte, 16), Edge: local, Held: 7})
	got := tail.Responses[0].Split()
	if len(got) != 2 || got[1].Topic != "response" || !bytes.Equal(got[1].Value, notice) || string(got[0].Value) != "another edge's" {
		t.Errorf("the next owner would send %v", got)
	}
}

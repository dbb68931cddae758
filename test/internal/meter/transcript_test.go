package meter

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const deadLetterTopic = "dead-letters"

// transcript holds everything that an engine has committed. Unlike Records, it also has the pending records, the dead
// letters, the state records, and the outcome records without a key.
type transcript struct {
	t       *testing.T
	batches []transcribedBatch
}

type transcribedBatch struct {
	// journal is the batch's record in the journal.
	journal []byte
	// replies includes those that the journal leaves out.
	replies [][]byte
}

func (s *transcript) add(b *engine.Batch) {
	batch := transcribedBatch{journal: b.Marshal(nil)}
	for _, r := range b.Replies {
		batch.replies = append(batch.replies, r.Value) // not a copy, because an edge may read it at any later time
		if r.Committed == nil {
			continue
		}
		response := unmarshal(s.t, r.Value, &rkcyv1.Response{})
		if got := r.Committed.Result; !bytes.Equal(got.Value, response.GetValue()) || got.Version != response.GetVersion() {
			s.t.Fatalf("the local edge gets %+v for the reply %v", got, response)
		}
	}
	s.batches = append(s.batches, batch)
}

// requireSame fails the test at the first record that differs.
func (s *transcript) requireSame(other *transcript) {
	s.t.Helper()
	for i := range min(len(s.batches), len(other.batches)) {
		a, b := s.batches[i], other.batches[i]
		if bytes.Equal(a.journal, b.journal) && bytes.Equal(bytes.Join(a.replies, nil), bytes.Join(b.replies, nil)) {
			continue
		}
		got, want := s.describe(a), s.describe(b)
		for j := range min(len(got), len(want)) {
			if got[j] != want[j] {
				s.t.Fatalf("batch %d differs:\ndirect: %s\nother:  %s", i, got[j], want[j])
			}
		}
		s.t.Fatalf("batch %d differs in its length or its encoding, and has %d and %d records", i, len(got), len(want))
	}
	if len(s.batches) == 0 || len(s.batches) != len(other.batches) {
		s.t.Fatalf("the runs have %d and %d batches", len(s.batches), len(other.batches))
	}
}

// describe returns a line for each record of a batch.
func (s *transcript) describe(b transcribedBatch) (lines []string) {
	add := func(what string, m proto.Message) {
		lines = append(lines, fmt.Sprintf("%s %s", what, prototext.MarshalOptions{}.Format(m)))
	}
	for _, raw := range b.replies {
		add("reply", unmarshal(s.t, raw, &rkcyv1.Response{}))
	}
	commit := unmarshal(s.t, b.journal, &rkcyv1.Commit{})
	for _, r := range commit.GetMessages() {
		if commit.GetTopics()[r.GetTopic()] == deadLetterTopic {
			add("dead letter", unmarshal(s.t, r.GetValue(), &rkcyv1.DeadLetter{}))
		}
	}
	for _, r := range commit.GetChanges() {
		topic := strings.TrimSuffix(commit.GetTopics()[r.GetTopic()], storageSuffix)
		change := unmarshal(s.t, r.GetValue(), &rkcyv1.Change{})
		if change.GetOutcomes() == nil {
			add("change of "+topic, change)
			continue
		}
		entries, err := idempotency.Decompress(nil, change.GetOutcomes())
		if err != nil {
			s.t.Fatal(err)
		}
		lines = append(lines, fmt.Sprintf("outcome records of %s %q", topic, entries))
	}
	add("journal record", commit)
	return lines
}

// unmarshal decodes with the standard runtime, which shares no mistakes with the engine's codec.
func unmarshal[M proto.Message](t *testing.T, raw []byte, into M) M {
	t.Helper()
	if err := proto.Unmarshal(raw, into); err != nil {
		t.Fatalf("%T: %v", into, err)
	}
	return into
}

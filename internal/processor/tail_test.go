package processor

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// If a replay deleted the state record of a transaction and then failed to write its outcome record, a lookup would
// report the committed transaction as unknown.
func TestReplayWritesOutcomesBeforeState(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	state, storage := r.partitionsOf("state")[0], r.partitionsOf("storage")[0]
	producer, err := kafka.NewProducer(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()

	tail := engine.NewTail(0)
	tail.State = []record.Record{{Topic: state.Topic, Key: []byte("saga")}}
	tail.Changes = []record.Record{{Topic: storage.Topic, Value: make([]byte, 64<<20)}} // too large to be written
	if _, err := resend(t.Context(), producer, tail); err == nil {
		t.Fatal("the change was written")
	}
	last, err := producer.Deliver(t.Context(), []record.Record{{Topic: state.Topic, Key: []byte("next")}}).Wait(t.Context())
	if n := last[state]; err != nil || n != 0 {
		t.Errorf("%d state records were written without the change (%v)", n, err)
	}
}

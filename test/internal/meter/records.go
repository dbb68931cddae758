package meter

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Records is what the engines of a run have written, in order.
type Records struct {
	Replies []*rkcyv1.Response
	// Changes has the records of each storage topic, except for its blocks of outcome records. Those are in Outcomes.
	Changes  map[string][]*rkcyv1.Change
	Outcomes []*rkcyv1.IdempotencyRecord
}

// Record is like Run, and returns the records of the whole run. configure is Hooks.Configure.
func Record(w *Workload, configure func(*engine.Config)) (*Records, error) {
	records := &Records{Changes: map[string][]*rkcyv1.Change{}}
	var invalid error
	_, err := Run(w, Hooks{
		Configure: configure,
		Committed: func(b *engine.Batch) { invalid = errors.Join(invalid, records.add(b)) },
	})
	return records, errors.Join(err, invalid)
}

// add decodes with the standard runtime, which copies what it decodes, and shares no mistakes with the engine's codec.
func (r *Records) add(b *engine.Batch) error {
	for _, reply := range b.Replies {
		response := &rkcyv1.Response{}
		if err := proto.Unmarshal(reply.Value, response); err != nil {
			return fmt.Errorf("reply: %w", err)
		}
		r.Replies = append(r.Replies, response)
	}
	for _, record := range b.Changes {
		change := &rkcyv1.Change{}
		if err := proto.Unmarshal(record.Value, change); err != nil {
			return fmt.Errorf("change in %s: %w", record.Topic, err)
		}
		if change.GetOutcomes() == nil {
			r.Changes[record.Topic] = append(r.Changes[record.Topic], change)
			continue
		}
		outcomes, err := idempotency.Records(change.GetOutcomes())
		if err != nil {
			return fmt.Errorf("outcome records in %s: %w", record.Topic, err)
		}
		r.Outcomes = append(r.Outcomes, outcomes...)
	}
	return nil
}

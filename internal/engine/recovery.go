package engine

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CoordinatorRecords returns the first records of a state partition of the idempotency coordinator,
// in a log that starts from an existing database. bounds must cover all idempotency records in that
// database. Without them, the partition would take an old key for a new one.
func CoordinatorRecords(state record.TopicPartition, bounds *rkcyv1.IdempotencyBounds) []record.Record {
	return []record.Record{
		{Topic: state.Topic, Partition: state.Partition, Key: []byte(statelog.KeyIdempotencyBounds), Value: serialized(proto.Marshal(boundsRecord(bounds)))},
		Checkpoint{Epoch: 1}.Record(state),
	}
}

// ParentCopies returns the copies that its parents keep of an instance, given the instance's key and
// serialized value.
func ParentCopies(d *concern.Definition, key string, value []byte) ([]*rkcyv1.Related, error) {
	child := d.New()
	if err := proto.Unmarshal(value, child); err != nil {
		return nil, fmt.Errorf("%s %q: %w", d.Name, key, err)
	}
	var out []*rkcyv1.Related
	for _, r := range d.Relations {
		copied, parent, err := copyForParent(r, child)
		if err != nil {
			return nil, fmt.Errorf("%s %q: %w", d.Name, key, err)
		}
		if parent != "" {
			out = append(out, &rkcyv1.Related{Concern: r.Parent, Parent: parent, Child: &rkcyv1.RelatedInstance{Concern: d.Name, Key: key, Value: copied}})
		}
	}
	return out, nil
}

// SuspendedVisits returns the timers and waiters among the state records so far. A restorer that is
// used only for this purpose needs no Concern.
func (r *Restorer) SuspendedVisits() (visits []*rkcyv1.SuspendedVisit) {
	for _, key := range r.p.state.Keys() {
		if v := r.p.state.Get(key).GetSuspendedVisit(); v != nil {
			visits = append(visits, v)
		}
	}
	return visits
}

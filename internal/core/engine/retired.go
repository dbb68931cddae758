package engine

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Retirement describes the successor of a retired generation. Records that still arrive at the
// retired process topic are forwarded to it.
type Retirement struct {
	Concern string
	// Process is the current process topic, and Partitions its number of partitions.
	Process    string
	Partitions int32
	// Ends holds an offset for each retired partition. The repartitioning has already moved the
	// records before that offset.
	Ends []int64
}

// rerouted returns the copies of a process record to write to a topic with a different number of
// partitions. Markers, cancels and retries name no instance, so they go to every partition;
// partitions that do not know the transaction are unaffected. An invalid record is routed by its
// record key, and dead-lettered on arrival.
func rerouted(r logrecord.Record, concern, topic string, by logrecord.Partitioner, partitions int32) []logrecord.Record {
	one := func(key string) []logrecord.Record {
		return []logrecord.Record{{
			Topic: topic, Partition: by.Partition(key, partitions), Key: r.Key, Value: r.Value, Headers: r.Headers,
		}}
	}
	pr := &rkcyv1.ProcessRecord{}
	if proto.Unmarshal(r.Value, pr) != nil {
		return one(string(r.Key))
	}
	switch k := pr.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		switch {
		case k.Visit.GetCheckIdempotency():
			return one(txnstate.CoordinatorKey(k.Visit.GetTxn().GetIdempotency().GetKey()))
		case txnstate.CheckVisit(k.Visit) != nil: // its target cannot be trusted
			return one(string(r.Key))
		}
		of, key := txnstate.Instance(k.Visit)
		if of != concern { // it was misrouted, and its key means nothing here
			return one(string(r.Key))
		}
		return one(key)
	case *rkcyv1.ProcessRecord_Barrier:
		// Drop the barrier. It proves only that the markers for its own old partition have arrived, but a new
		// partition also receives markers from the other old partitions.
		return nil
	case *rkcyv1.ProcessRecord_Outcome:
		return one(txnstate.CoordinatorKey(k.Outcome.GetKey()))
	case *rkcyv1.ProcessRecord_Marker, *rkcyv1.ProcessRecord_Cancel, *rkcyv1.ProcessRecord_Retry:
		all := make([]logrecord.Record, partitions)
		for i := range all {
			all[i] = logrecord.Record{Topic: topic, Partition: int32(i), Key: r.Key, Value: r.Value, Headers: r.Headers}
		}
		return all
	default:
		return one(string(r.Key))
	}
}

// forwardRetired forwards a record from a retired topic to the current one. A request keeps its
// sequence number, and the current partitions can still deduplicate it because they inherited the
// numbers that the retired partitions accepted. A message from another partition is dropped as a
// duplicate, because all such messages had arrived before the topic was retired.
func (d *dispatcher) forwardRetired(p *partition, r logrecord.Record) {
	if r.Sequence != 0 && !writerid.SendsRequests(r.Writer) {
		d.env.stats.Duplicates++
		return
	}
	to := p.concern.Retired
	for _, out := range rerouted(r, to.Concern, to.Process, p.concern.Partitioner, to.Partitions) {
		out.Writer, out.Sequence = r.Writer, r.Sequence
		d.env.stats.Forwarded++
		d.out.sendRecord(out)
	}
}

// remapParticipants replaces the retired partitions among the participants of a visit, and in its
// idempotency coordinator, with current ones. It finds them by routing the keys again. That may add
// a partition without locks, which ignores the marker.
func (env *environment) remapParticipants(v *rkcyv1.Visit) {
	if len(env.retired) == 0 {
		return
	}
	if key := v.GetTxn().GetIdempotency(); key.GetCoordinator() != nil {
		// The running record has moved with its key. An outcome that was sent to the old partition would be dropped.
		if concern, old := env.retired[key.GetCoordinator().GetTopic()]; old {
			if topic, partition, err := env.cfg.Router.Route(concern, txnstate.CoordinatorKey(key.GetKey())); err == nil {
				key.Coordinator = &rkcyv1.Participant{Topic: topic, Partition: partition}
			}
		}
	}
	moved := map[string]bool{}
	kept := make([]*rkcyv1.Participant, 0, len(v.GetParticipants()))
	for _, at := range v.GetParticipants() {
		if concern, old := env.retired[at.GetTopic()]; old {
			moved[concern] = true
			continue
		}
		kept = append(kept, at)
	}
	if len(moved) == 0 {
		return
	}
	v.Participants = kept
	for _, s := range v.GetSteps() {
		// A call without a result counts too: one that waits for a page has locked its instance already.
		if !moved[s.GetConcern()] {
			continue
		}
		topic, partition, err := env.cfg.Router.Route(s.GetConcern(), s.GetKey())
		if err == nil && !txnstate.IsParticipant(v, topic, partition) {
			v.Participants = append(v.Participants, &rkcyv1.Participant{Topic: topic, Partition: partition})
		}
	}
}

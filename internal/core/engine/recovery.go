package engine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Recovery describes the initial state of a log that starts from an existing database.
type Recovery struct {
	// Concerns maps the name of each Concern to its first generation. Model need not be set.
	Concerns map[string]*Concern
	// Coordinator is the Concern that coordinates idempotency keys.
	Coordinator string
	// Bounds summarizes the idempotency keys in the database, and must cover all of them. A partition skips
	// the database lookup for a key outside the bounds, so it would treat a used key that they omit as new.
	Bounds *rkcyv1.IdempotencyBounds
	// Pending lists the next visits of the pending transactions in the database.
	Pending []*rkcyv1.SuspendedVisit
	// Calls has a cursor for each Concern that has scheduled calls in the database. They stay there until they are due.
	Calls map[string]*rkcyv1.CallCursor
}

// Records returns the first records of the state partitions, in order. Each pending transaction
// becomes a timer or, if it has ended, a message to the coordinator partition of its idempotency key. Records
// returns an error if one of them cannot be resumed.
func (r Recovery) Records() (records []logrecord.Record, err error) {
	parts := map[logrecord.TopicPartition]*partition{}
	get := func(c *Concern, i int32) *partition {
		tp := logrecord.TopicPartition{Topic: c.Topics.Process, Partition: i}
		if parts[tp] == nil {
			parts[tp] = newPartition(tp, c)
		}
		return parts[tp]
	}
	coordinator := r.Concerns[r.Coordinator]
	for i := range coordinator.Partitions {
		get(coordinator, i).state.Set(statelog.KeyIdempotencyBounds, boundsRecord(r.Bounds))
	}
	for _, name := range slices.Sorted(maps.Keys(r.Calls)) {
		c := r.Concerns[name]
		if c == nil {
			return nil, fmt.Errorf("the database has scheduled calls of %s, but the platform has no such Concern", name)
		}
		for i := range c.Partitions { // rows do not name a partition, so each one has to look
			get(c, i).state.Set(statelog.KeyCallCursor, timers.CursorRecord(timers.CursorOf(r.Calls[name]), r.Calls[name].GetBase()))
		}
	}
	// begin restores the running idempotency record of a transaction, and returns its coordinator partition.
	begin := func(rec *rkcyv1.IdempotencyRecord) *partition {
		p := get(coordinator, coordinator.Partitioner.Partition(txnstate.CoordinatorKey(rec.GetKey()), coordinator.Partitions))
		if p.keys.running.Find(rec.GetKey()) == nil { // a second record under one key would violate an invariant
			p.keys.running.Begin(rec, idempotency.DigestOf(rec.GetKey()))
		}
		return p
	}
	for _, s := range r.Pending {
		// The transaction has ended, but its outcome had not reached the key's coordinator. It is delivered as a
		// deferred message, which the first owner applies before any input.
		if outcome := proto.CloneOf(s.GetOutcome()); outcome != nil {
			outcome.CutNumber, outcome.Commits = 0, nil // they belong to the old log
			rec := runningRecord(&rkcyv1.IdempotencyRecord{}, s.GetVisit())
			p := begin(rec)
			p.saveDeferred(&rkcyv1.Deferred{Sequence: p.nextSequence(), Value: marshal(outcomeRecord(rec.GetKey(), outcome, nil))})
			continue
		}
		v, err := r.resumed(s.GetVisit())
		if err != nil {
			return nil, fmt.Errorf("pending transaction %x: %w", s.GetVisit().GetTxn().GetId(), err)
		}
		if key := v.GetTxn().GetIdempotency(); key != nil {
			rec := runningRecord(&rkcyv1.IdempotencyRecord{}, v)
			if s.GetStuck() { // a retry must get a response, instead of waiting for an operator
				rec.Outcome = txnstate.Stuck(v, txn.Errorf(errcode.Unavailable, "the cause was lost in a recovery"))
			}
			key.Coordinator = begin(rec).self
		}
		name, key := txnstate.Instance(v)
		c := r.Concerns[name]
		p := get(c, c.Partitioner.Partition(key, c.Partitions))
		t := &timers.Timer{Sequence: p.nextSequence(), Visit: v, Key: key, Stuck: s.GetStuck(), Call: s.GetCall()}
		if !t.Stuck {
			// The due time must not be 0, or the timer would be restored as a lock waiter.
			t.DueMs = max(s.GetDueMs(), v.GetTxn().GetSubmitTimeMs(), 1)
		}
		p.timers.Add(t)
	}
	for _, p := range slices.SortedFunc(maps.Values(parts), comparePartitions) {
		p.keys.running.SaveFresh()
		for _, key := range p.state.Keys() {
			records = append(records, logrecord.Record{
				Topic: p.concern.Topics.State, Partition: p.tp.Partition, Key: []byte(key), Value: marshal(p.state.Get(key)),
			})
		}
		// A state partition that has records but no checkpoint counts as data loss.
		records = append(records, Checkpoint{Epoch: 1}.Record(p.stateTP()))
	}
	return records, nil
}

// resumed returns a copy of a pending visit for the new log. The copy is marked as accepted work,
// because its caller is no longer waiting, and because an expired deadline must not trigger the
// compensation of a saga that the old log may already have reported as successful.
func (r Recovery) resumed(v *rkcyv1.Visit) (*rkcyv1.Visit, error) {
	if err := cmp.Or(checkWire(v.GetTxn()), txnstate.CheckVisit(v)); err != nil {
		return nil, err
	}
	for _, step := range append([]*rkcyv1.Step{txnstate.Target(v)}, txnstate.Calls(v)...) {
		if step.GetConcern() != "" && r.Concerns[step.GetConcern()] == nil {
			return nil, fmt.Errorf("the platform has no Concern %s", step.GetConcern())
		}
	}
	v = proto.CloneOf(v)
	v.CutNumber, v.Txn.Accepted = 0, true
	txnstate.ForgetMarkers(v) // the locks and cut numbers of the old log do not exist in the new one
	return v, nil
}

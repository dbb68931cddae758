package erasure

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// pollInterval is the time between tests of a condition.
	pollInterval = 250 * time.Millisecond
	// deletionWait limits the wait for the databases to apply a deletion that was acknowledged to the
	// client before its change reached the storage topic.
	deletionWait = 3 * time.Second
)

// An obstacle is a temporary condition that blocks an erasure. await retries while a check returns one.
type obstacle string

func (o obstacle) Error() string { return string(o) }

// await retries check for as long as it returns an obstacle error. Once the deadline has passed,
// await gives up and returns the last obstacle with code FailedPrecondition.
func await(ctx context.Context, until time.Time, check func() error) error {
	for {
		err := check()
		if _, ok := errors.AsType[obstacle](err); !ok {
			return err
		}
		if time.Now().After(until) {
			return txn.Errorf(errcode.FailedPrecondition, "%w", err)
		}
		if supervise.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// awaitLastCopy waits until the platform will make no further copy of the instances' data.
func (p *platform) awaitLastCopy(ctx context.Context, r Request) error {
	for _, pause := range p.state.Pauses {
		// A paused partition takes no snapshots, and only those remove old state records.
		if scope := pause.GetScope(); scope.GetConcern() != "" && scope.GetTarget() == "" {
			return txn.Errorf(errcode.FailedPrecondition, "%s is paused, so its state topic is not trimmed; resume it first",
				registry.ScopeText(scope))
		}
	}
	until := time.Now().Add(p.Wait)
	readers := func() error { return p.awaitReaders(ctx, until) }
	deleted := func() error {
		return await(ctx, time.Now().Add(deletionWait), func() error { return p.checkDeleted(ctx, r) })
	}
	state := func() error { return p.awaitState(ctx, r, until) }
	pending := func() error { return await(ctx, until, func() error { return p.checkPending(ctx, r) }) }
	calls := func() error { return p.checkCalls(ctx, r) }
	steps := []func() error{
		readers, deleted,
		// Wait until the markers of the deleting transactions are processed, and then search the state topics.
		readers, state,
		// awaitState reads the partitions one by one, so it misses a saga that moves to a partition that has
		// already been read. Every unfinished saga that waits is also stored in the databases as a pending
		// transaction, so check there too. Most scheduled calls are only there.
		readers, pending, calls,
		// The transactions that were awaited above have written more records, and may have recreated an
		// instance, so check the deletions again.
		readers, deleted,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// checkDeleted returns an obstacle if a database has, or may have, data of one of the instances in its tables.
func (p *platform) checkDeleted(ctx context.Context, r Request) error {
	return p.eachTarget(func(_ string, t *pg.Target) error {
		// While a change is rejected, the table keeps the older row. That row may contain data of an
		// erased instance: its own, its entry in an index, or one of its unique values.
		if rejected, err := t.RejectedRows(ctx); err != nil {
			return err
		} else if len(rejected) > 0 {
			return obstacle(`it has rejected rows, so its tables may hold deleted data; ` +
				`fix the cause, then run "platform resume --rejected-rows"`)
		}
		found, err := t.Load(ctx, r.Concern, r.Keys)
		if err != nil {
			return err
		}
		if len(found) > 0 {
			return obstacle(fmt.Sprintf("%s %q still exists; delete the instances first",
				r.Concern, slices.Min(slices.Collect(maps.Keys(found)))))
		}
		return nil
	})
}

// checkPending returns an obstacle if a pending transaction in a database names one of the instances.
func (p *platform) checkPending(ctx context.Context, r Request) error {
	return p.eachTarget(func(_ string, t *pg.Target) error {
		pending, err := pg.ReadPending(ctx, t)
		for _, v := range pending {
			if r.isNamedBy(v.GetVisit()) {
				return obstacle(fmt.Sprintf(`transaction %v names one of the instances, and has not ended; see "txn show"`,
					txn.ID(v.GetVisit().GetTxn().GetId())))
			}
		}
		return err
	})
}

// checkCalls returns an error if a scheduled call in a database names one of the instances.
func (p *platform) checkCalls(ctx context.Context, r Request) error {
	return p.eachTarget(func(_ string, t *pg.Target) error {
		return t.EachCall(ctx, func(call *rkcyv1.Transaction) error {
			if !r.isNamedBy(txnstate.HolderOf(call)) {
				return nil
			}
			id, err := txnstate.IDFromBytes(call.GetId())
			return cmp.Or(err, errTimer(id))
		})
	})
}

// errTimer is the error for a transaction that waits for its time. That may be months away, so it is not an obstacle.
func errTimer(id txn.ID) error {
	return txn.Errorf(errcode.FailedPrecondition, `transaction %v names one of the instances, `+
		`and is waiting for a timer; let it end, or end it with "txn cancel"`, id)
}

// awaitReaders waits until the processors have committed the records that are now in the process
// topics, and then until the targets and the change handlers have consumed the resulting
// records.
func (p *platform) awaitReaders(ctx context.Context, until time.Time) error {
	if err := await(ctx, until, func() error { return p.checkRetired(ctx) }); err != nil {
		return err
	}
	var requests, results []reading
	for _, c := range p.published.GetConcerns() {
		requests = append(requests, reading{"the processors", p.Names.ProcessGroup(),
			logrecord.Partitions(p.Names.ProcessTopic(c.GetName()), c.GetPartitions())})
		for _, name := range topology.Readers(p.published, c) {
			reader := "storage target " + name
			if topology.ChangeHandlerOf(c, name) != nil {
				reader = "change handler " + name
			}
			results = append(results, reading{reader, p.Names.ReaderGroup(c, name),
				logrecord.Partitions(p.Names.StorageTopic(c.GetName()), c.GetPartitions())})
		}
	}
	if err := p.probe(ctx, requests); err != nil {
		return err
	}
	if err := p.awaitEnds(ctx, requests, until); err != nil {
		return err
	}
	return p.awaitEnds(ctx, results, until)
}

// probe makes the ends of the process topics cover the requests that took the direct route. It does nothing while no
// processor is running, because none would read the probes.
func (p *platform) probe(ctx context.Context, requests []reading) error {
	groups, err := p.admin.DescribeGroups(ctx, []string{p.Names.ProcessGroup()})
	if err != nil || len(groups[p.Names.ProcessGroup()].Members) == 0 {
		return err
	}
	var tps []logrecord.TopicPartition
	for _, r := range requests {
		tps = append(tps, r.partitions...)
	}
	return kafkalog.Probe(ctx, p.Log, tps)
}

// reading is a consumer group and the partitions of one topic that it reads.
type reading struct {
	// reader describes the group in errors.
	reader, group string
	partitions    []logrecord.TopicPartition
}

// awaitEnds waits until the groups have reached the current ends of their partitions.
func (p *platform) awaitEnds(ctx context.Context, readings []reading, until time.Time) error {
	var all []logrecord.TopicPartition
	for _, r := range readings {
		if !slices.Contains(all, r.partitions[0]) { // several groups read the same storage topic
			all = append(all, r.partitions...)
		}
	}
	ends, err := p.admin.EndOffsets(ctx, all)
	if err != nil {
		return err
	}
	lows, err := p.admin.LowWatermarks(ctx, all)
	if err != nil {
		return err
	}
	for _, r := range readings {
		err := await(ctx, until, func() error {
			positions, err := p.admin.GroupPositions(ctx, r.group, r.partitions)
			if err != nil {
				return err
			}
			for _, tp := range r.partitions {
				// A group that has committed no offset has nothing to read before the start of the log.
				if at := max(positions[tp].Done(), lows[tp]); at < ends[tp] {
					return obstacle(fmt.Sprintf(`the records of %s[%d] from offset %d on are held back for %s; `+
						`run "status" to find the cause, and then try again`,
						tp.Topic, tp.Partition, at, r.reader))
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// checkRetired returns an obstacle error if a retired generation (the topics that a Concern used before a
// repartitioning) still has records that have not been consumed or forwarded.
func (p *platform) checkRetired(ctx context.Context) error {
	progress, err := generation.NewProgress(ctx, p.admin, p.published, p.state)
	if err != nil {
		return err
	}
	for _, c := range topology.WithDeleted(p.published) {
		for _, r := range c.GetRetired() {
			done, err := progress.Passed(ctx, c, r, topology.Readers(p.published, c)...)
			if err == nil && done {
				done, err = progress.Forwarded(ctx, c, r)
			}
			if err != nil {
				return err
			}
			if !done {
				return obstacle(fmt.Sprintf(`generation %d of Concern %s is retired, but has not been read to its end; `+
					`run "status" to find the cause, and then try again`,
					r.GetGeneration(), c.GetName()))
			}
		}
	}
	return nil
}

// awaitState waits until no live record in the state topics names one of the instances to erase. Such a record
// would never expire, because every snapshot of its state partition writes it again.
func (p *platform) awaitState(ctx context.Context, r Request, until time.Time) error {
	reader, err := kafka.NewReader(p.Log)
	if err != nil {
		return err
	}
	defer reader.Close()
	for _, c := range p.published.GetConcerns() {
		for _, tp := range logrecord.Partitions(p.Names.StateTopic(c.GetName()), c.GetPartitions()) {
			err := await(ctx, until, func() error {
				records, err := p.readState(ctx, reader, tp)
				for _, s := range records {
					if err == nil {
						err = r.checkState(c.GetName(), s)
					}
				}
				return err
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// readState returns the live records of a state partition.
func (p *platform) readState(ctx context.Context, reader *kafka.Reader, tp logrecord.TopicPartition) ([]*rkcyv1.StateRecord, error) {
	before, err := p.admin.LowWatermarks(ctx, []logrecord.TopicPartition{tp})
	if err != nil {
		return nil, err
	}
	state := engine.NewRestorer(tp, nil)
	if _, err := reader.ReadTo(ctx, tp, before[tp], state.AddState); err != nil {
		return nil, err
	}
	after, err := p.admin.LowWatermarks(ctx, []logrecord.TopicPartition{tp})
	// The read may have skipped the deleted records, and ended before the snapshot that replaces them.
	if err == nil && after[tp] != before[tp] {
		err = obstacle(fmt.Sprintf("%s[%d] was trimmed while it was read; try again", tp.Topic, tp.Partition))
	}
	return state.StateRecords(), err
}

// includes reports whether an instance is one of those to erase.
func (r Request) includes(concern, key string) bool {
	_, found := slices.BinarySearch(r.Keys, key)
	return found && concern == r.Concern
}

// isNamedBy reports whether a transaction has called, or is expected to call, one of the instances. A function
// that has not run yet is expected to call the keys that are fields of its request.
func (r Request) isNamedBy(v *rkcyv1.Visit) bool {
	if s := v.GetTxn().GetScheduled(); s != nil && r.includes(s.GetConcern(), s.GetKey()) {
		return true
	}
	named := txnstate.NamedBy(v)
	if len(named) == 0 {
		return slices.ContainsFunc(r.Keys, func(key string) bool {
			// With its length prefix, the key matches a whole string field, and not the beginning of a longer one.
			return bytes.Contains(v.GetTxn().GetCall().GetPayload(), protowire.AppendString(nil, key))
		})
	}
	return slices.ContainsFunc(named, func(s *rkcyv1.Step) bool { return r.includes(s.GetConcern(), s.GetKey()) })
}

// checkState returns an error if a state record of the given Concern names one of the instances.
func (r Request) checkState(concern string, s *rkcyv1.StateRecord) error {
	if v := s.GetSuspendedVisit(); v != nil {
		if !r.isNamedBy(v.GetVisit()) {
			return nil
		}
		id := txn.ID(v.GetVisit().GetTxn().GetId()) // Restorer.AddState has checked its length
		switch {
		case v.GetStuck():
			return txn.Errorf(errcode.FailedPrecondition, `transaction %v names one of the instances, `+
				`and is a stuck saga; end it with "txn retry" or "txn cancel --force" first`, id)
		case v.GetDueMs() > 0:
			return errTimer(id)
		}
		return obstacle(fmt.Sprintf(`transaction %v names one of the instances, and is waiting for a lock; see "txn show"`, id))
	}
	if l := s.GetLock(); l != nil && r.includes(concern, l.GetKey()) {
		return obstacle(fmt.Sprintf(`transaction %v has a lock on one of the instances; see "txn show"`, txn.ID(l.GetTxnId())))
	}
	return nil
}

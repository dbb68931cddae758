package verify

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// stallTimeout limits each wait for the brokers, for a processor and for a storage worker.
	stallTimeout = 30 * time.Second
	// pollPause is the pause between two attempts during such a wait.
	pollPause = 50 * time.Millisecond
)

// selection is a subset of the instances of a Concern. If key is set, it is that single instance. Otherwise the
// keys are hashed into s.count buckets, as Kafka keys are hashed into partitions, and the subset is bucket number
// s.index.
type selection struct {
	key          string
	index, count int32
}

func (s selection) has(key []byte) bool {
	if s.key != "" {
		return string(key) == s.key
	}
	return logrecord.NoPartitionKey.Partition(string(key), s.count) == s.index
}

// overlaps reports whether a partition of a topic can have selected instances.
func (s selection) overlaps(by logrecord.Partitioner, partition, partitions int32) bool {
	if s.key != "" {
		return by.Partition(s.key, partitions) == partition
	}
	if by != logrecord.NoPartitionKey { // buckets ignore the partition key, because one of its values can be arbitrarily large
		return true
	}
	divisor := s.count // becomes the greatest common divisor
	for n := partitions; n > 0; {
		divisor, n = n, divisor%n
	}
	// The partition and the bucket are remainders of the same hash, so they agree modulo any common divisor of their
	// counts.
	return partition%divisor == s.index%divisor
}

// logCut holds the state that the selected instances should have at a database's position, according to
// the log.
type logCut struct {
	// generations lists the partitions of each generation, newest generation first. It ends before the
	// first generation that was deleted. A partition without selected instances is nil.
	generations [][]*partitionCut
	// partitioner maps a key to its partition in each generation.
	partitioner logrecord.Partitioner
	// complete is true if generations reaches back to the Concern's first generation, which began with an empty
	// database. Only then can the absence of any change prove that an instance does not exist.
	complete bool
}

// partitionCut is the part of a logCut that comes from one storage partition.
type partitionCut struct {
	// last holds the last change of each selected instance before the database's cut number.
	last map[string]loggedState
	seen order.Set
	// floor is the lowest sequence number from which the log has no gaps up to the applied offset. A change below
	// floor is a late duplicate whose original has been trimmed. It cannot be trusted as the last change of its
	// instance, because later changes of that instance may have been trimmed too.
	floor uint64
}

// loggedState is the state of an instance after a change, with the sequence number of that change.
type loggedState struct {
	sequence uint64
	instance *rkcyv1.Instance
}

// add consumes a record of the partition.
func (p *partitionCut) add(r logrecord.Record, of selection, cutNumber uint64) error {
	// seen must get the numbers of all instances, or the others would look like gaps. Records can be out of order, so
	// the last change is the one with the highest number.
	isNew := r.Sequence != 0 && p.seen.Add(r.Sequence)
	if !isNew || !of.has(r.Key) || r.Sequence < p.last[string(r.Key)].sequence {
		return nil
	}
	c, err := instanceChange(r)
	if c == nil || c.GetCutNumber() >= cutNumber { // the snapshot cannot have a change of a later cut
		return err
	}
	p.last[string(r.Key)] = loggedState{r.Sequence, c.GetAfter()}
	return nil
}

// instanceChange decodes a storage record. It returns nil if the record is not a change of an instance.
func instanceChange(r logrecord.Record) (*rkcyv1.Change, error) {
	c, err := logrecord.DecodeChange(r.Value)
	if err != nil {
		return nil, txn.Errorf(errcode.DataLoss, "storage record at %s[%d]@%d is not a valid change: %w",
			r.Topic, r.Partition, r.Offset, err)
	}
	if c.GetKey() == "" || c.GetAfter() == nil {
		return nil, nil
	}
	return c, nil
}

// lookup returns the state of a selected instance. known is false if the log may have lost its last change.
func (c *logCut) lookup(key string) (instance *rkcyv1.Instance, known bool) {
	for _, partitions := range c.generations {
		p := partitions[c.partitioner.Partition(key, int32(len(partitions)))]
		if s, ok := p.last[key]; ok && s.sequence >= p.floor {
			return s.instance, true
		}
		// The partition has lost its first changes. One of them may be this instance's, and newer than anything in an
		// older generation.
		if p.floor > 1 {
			return nil, false
		}
	}
	return nil, c.complete
}

// hasGaps reports whether the log may have lost the last change of some selected instance, because a generation
// was deleted or a partition lacks some of its changes.
func (c *logCut) hasGaps() bool {
	return !c.complete || slices.ContainsFunc(slices.Concat(c.generations...),
		func(p *partitionCut) bool { return p != nil && p.floor > 1 })
}

// keys yields the keys that have changes. It may repeat a key.
func (c *logCut) keys(yield func(string) bool) {
	for _, p := range slices.Concat(c.generations...) {
		if p == nil {
			continue
		}
		for key := range p.last {
			if !yield(key) {
				return
			}
		}
	}
}

// logReader reads the storage topics.
type logReader struct {
	admin  *kafka.Admin
	reader *kafka.Reader
	names  topology.Names
}

// cut reads all retained changes of the selected instances. The position must have been read before the
// call. The progress callback receives the fraction that has been read.
func (l *logReader) cut(
	ctx context.Context, c *rkcyv1.ConcernConfig, at storageapi.Position, of selection, progress func(float64),
) (*logCut, error) {
	limited, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	topics, err := l.admin.Topics(limited)
	if err != nil {
		return nil, kafka.Unavailable(err)
	}
	// Generation numbers are not consecutive, because a failed repartitioning uses one up.
	generations := append(slices.Clone(c.GetRetired()),
		&rkcyv1.RetiredGeneration{Generation: c.GetGeneration(), Partitions: c.GetPartitions()})
	out := &logCut{partitioner: topology.PartitionerOf(c)}
	var tps []logrecord.TopicPartition
	var parts []*partitionCut
	var applied []storageapi.AppliedOffset
	for _, generation := range slices.Backward(generations) {
		g, count := generation.GetGeneration(), generation.GetPartitions()
		topic := l.names.Of(c.GetName(), topology.KindStorage, g)
		if _, exists := topics[topic]; !exists && g != c.GetGeneration() {
			break
		}
		partitions := make([]*partitionCut, count)
		for i := range count {
			if of.overlaps(out.partitioner, i, count) {
				partitions[i] = &partitionCut{last: map[string]loggedState{}}
				tps = append(tps, logrecord.TopicPartition{Topic: topic, Partition: i})
				parts = append(parts, partitions[i])
				applied = append(applied, at.Applied[storageapi.Partition{Concern: c.GetName(), Generation: g, Partition: i}])
			}
		}
		out.generations, out.complete = append(out.generations, partitions), g == 1
	}
	low, lowErr := l.admin.LowWatermarks(limited, tps)
	end, endErr := l.admin.EndOffsets(limited, tps)
	if err := errors.Join(lowErr, endErr); err != nil {
		return nil, kafka.Unavailable(err)
	}
	for i, tp := range tps {
		// A deposed leader can report a stale end. The database proves that the records up to its offset exist.
		until := max(end[tp], applied[i].Next)
		if err := l.read(ctx, tp, low[tp], until, func(r logrecord.Record) error {
			progress((float64(i) + float64(r.Offset-low[tp])/float64(until-low[tp])) / float64(len(tps)))
			return parts[i].add(r, of, at.CutNumber)
		}); err != nil {
			return nil, err
		}
	}
	// Read the log start offsets again. Retention follows the database's current position, not the
	// snapshot's, so it may meanwhile have deleted changes beyond the snapshot's applied offsets.
	limited, cancel = context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	if low, err = l.admin.LowWatermarks(limited, tps); err != nil {
		return nil, kafka.Unavailable(err)
	}
	for i, p := range parts {
		p.floor = p.seen.RangeStart(applied[i].Number)
		if low[tps[i]] > applied[i].Next { // the snapshot may have some of the deleted changes, so none is known to be last
			p.floor = math.MaxUint64
		}
	}
	return out, nil
}

// read calls fn for the records in [from, end). It fails if none arrives for stallTimeout.
func (l *logReader) read(ctx context.Context, tp logrecord.TopicPartition, from, end int64, fn func(logrecord.Record) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stalled := time.AfterFunc(stallTimeout, cancel)
	defer stalled.Stop()
	var failure error
	_, err := l.reader.ReadUntil(ctx, tp, from, end, func(r logrecord.Record) error {
		stalled.Reset(stallTimeout)
		failure = fn(r)
		return failure
	})
	if err != nil && failure == nil { // an error of fn, such as an invalid record, keeps its code
		return kafka.Unavailable(err)
	}
	return err
}

// tail returns the last change after the applied offset from for each key in until, which maps the key
// to the highest sequence number to consider. tail waits until the log has all changes up to these
// numbers.
func (l *logReader) tail(
	ctx context.Context, tp logrecord.TopicPartition, from storageapi.AppliedOffset, until map[string]uint64,
) (map[string]*rkcyv1.Change, error) {
	var highest uint64
	for _, n := range until {
		highest = max(highest, n)
	}
	var seen order.Set
	last, sequences := map[string]*rkcyv1.Change{}, map[string]uint64{}
	add := func(r logrecord.Record) error {
		key := string(r.Key)
		if r.Sequence <= from.Number {
			return nil
		}
		isNew := seen.Add(r.Sequence) // for every key, or the changes of other instances would look like gaps
		// until has 0 for the keys that are not wanted. Records can be out of order.
		if !isNew || r.Sequence > until[key] || r.Sequence < sequences[key] {
			return nil
		}
		c, err := instanceChange(r)
		if c != nil {
			last[key], sequences[key] = c, r.Sequence
		}
		return err
	}
	next := from.Next
	err := await(ctx, fmt.Sprintf("change %d has not reached %s[%d]", highest, tp.Topic, tp.Partition),
		func(limited context.Context) (bool, error) {
			end, err := l.admin.EndOffsets(limited, []logrecord.TopicPartition{tp})
			if err != nil {
				return false, kafka.Unavailable(err)
			}
			err = l.read(ctx, tp, next, end[tp], add)
			next = max(next, end[tp])
			// The log must have every change from the applied one to highest. A missing one could be the last of its
			// key.
			complete := seen.Has(highest) && seen.RangeStart(highest) == from.Number+1
			return highest <= from.Number || complete, err
		})
	return last, err
}

// await calls check until it returns true or an error. After stallTimeout, it returns an error that
// begins with the given problem.
func await(ctx context.Context, problem string, check func(context.Context) (bool, error)) error {
	limited, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	for {
		done, err := check(limited)
		if done && err == nil {
			return nil
		}
		if err != nil && limited.Err() == nil { // after the timeout, the error below says more
			return err
		}
		if supervise.Sleep(limited, pollPause) != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return txn.Errorf(errcode.Unavailable, "%s within %v; check \"status\", and run the command again", problem, stallTimeout)
		}
	}
}

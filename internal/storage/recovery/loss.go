package recovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxListed limits the length of Losses.Transactions.
const maxListed = 10_000

// brokerTimeout limits a request for metadata or offsets.
const brokerTimeout = 30 * time.Second

// Losses describes what a recovery discards.
type Losses struct {
	// Known describes what was found in the old log, one kind of loss per entry.
	Known []string
	// Unknown describes what may be lost, but cannot be determined.
	Unknown []string
	// Unreadable lists those entries of Unknown that concern records which the brokers may well still have.
	Unreadable []string
	// Transactions lists the IDs of up to 10,000 committed or unfinished transactions that are lost.
	Transactions []string
}

// discard records the given pending transactions as lost, because they will not be resumed.
func (l *Losses) discard(pending []*rkcyv1.SuspendedVisit) {
	if len(pending) == 0 {
		return
	}
	l.Known = append(l.Known, fmt.Sprintf(
		"sagas and pending retries in the database that will be neither finished nor compensated: %d", len(pending)))
	l.list(idsOf(pending))
}

// list adds IDs to l.Transactions.
func (l *Losses) list(ids []string) {
	l.Transactions = slices.Sorted(slices.Values(append(l.Transactions, ids...)))
	l.Transactions = l.Transactions[:min(len(l.Transactions), maxListed)]
}

// idsOf returns the IDs of pending transactions.
func idsOf(pending []*rkcyv1.SuspendedVisit) (ids []string) {
	for _, v := range pending {
		if id, err := txnstate.IDFromBytes(v.GetVisit().GetTxn().GetId()); err == nil {
			ids = append(ids, id.String())
		}
	}
	return ids
}

// lossFinder reads an old log, any part of which may be missing.
type lossFinder struct {
	admin  *kafka.Admin
	reader *kafka.Reader
	names  topology.Names
	topics map[string]int
	// at is the database's position in this log; zero if it belongs to another one.
	at  storageapi.Position
	ids map[string]bool
	// saved is the set of the database's pending transactions, by binary ID.
	saved map[string]bool
	// stored holds the number of the last change that a storage partition or the database has.
	stored map[logrecord.TopicPartition]uint64
	// tails holds the journals that have been read. Many checkpoints name the same position.
	tails map[engine.JournalPosition]*engine.Tail
	out   Losses
}

// findLosses compares the log on the brokers, whose platform topic has the given state, with a database
// that has the given position and pending transactions.
func findLosses(
	ctx context.Context, log kafka.Config, admin *kafka.Admin, names topology.Names, state *registry.State,
	at storageapi.Position, pending []*rkcyv1.SuspendedVisit,
) (Losses, error) {
	topics, err := admin.Topics(ctx)
	if err != nil {
		return Losses{}, kafka.Unavailable(err)
	}
	reader, err := kafka.NewReader(log)
	if err != nil {
		return Losses{}, err
	}
	defer reader.Close()
	config := state.Current.GetConfig()
	f := &lossFinder{
		admin: admin, reader: reader, names: names, topics: topics, ids: map[string]bool{}, saved: map[string]bool{},
		stored: map[logrecord.TopicPartition]uint64{}, tails: map[engine.JournalPosition]*engine.Tail{},
	}
	for _, v := range pending {
		f.saved[string(v.GetVisit().GetTxn().GetId())] = true
	}
	if at.Log == topology.LogOf(config) { // a position in another log says nothing about this one, all of which is then lost
		f.at = at
		f.unknown("requests and messages that no processor has read are not counted")
		if at.Diverged != "" {
			f.unknown("the counts may be wrong, because the database has diverged from the log: %s", at.Diverged)
		}
	} else {
		f.unknown("the brokers do not have the log of the database, %v. "+
			"Transactions that were acknowledged after the database was last written, "+
			"unhandled changes, unpublished events and dead letters are lost, and cannot be listed; "+
			"compare the systems that depend on them with the tables", at.Log)
		f.unknown(`if the database is a backup or was restored, later erasures may be undone, and cannot be listed; ` +
			`repeat them from your own records with "instance erase"`)
		f.unknown("the instances of config Concerns are not in the database; check them with \"config show\"")
	}
	for _, c := range topology.WithDeleted(config) {
		for _, g := range c.GetRetired() {
			// Maintenance deletes a retired generation once all its readers have finished it, but a backup can be older.
			needed := slices.ContainsFunc(f.at.Unfinished(c),
				func(p storageapi.Partition) bool { return p.Generation == g.GetGeneration() })
			if _, exists := topics[names.Of(c.GetName(), topology.KindStorage, g.GetGeneration())]; exists || needed {
				f.storageTopic(ctx, c, g.GetGeneration(), g.GetPartitions())
			}
		}
		if c.GetPartitions() == 0 { // a deleted index
			continue
		}
		f.storageTopic(ctx, c, c.GetGeneration(), c.GetPartitions())
		f.stateTopic(ctx, c)
		if r, ok := f.rangeOf(ctx, names.DeadLetterTopic(c.GetName()), 1, "dead letters"); ok {
			f.count(r.end[r.tps[0]]-r.low[r.tps[0]],
				`dead letters of Concern %s, including those already redriven (save them with "dead-letters show" first)`,
				c.GetName())
		}
	}
	for _, m := range state.Mismatches {
		f.count(m.GetCount(), "the log's state of the instances of %s that differ in storage target %s and have not been repaired",
			m.GetConcern(), m.GetTarget())
	}
	f.out.Transactions = slices.Sorted(maps.Keys(f.ids))
	return f.out, ctx.Err()
}

func (f *lossFinder) unknown(format string, args ...any) {
	f.out.Unknown = append(f.out.Unknown, fmt.Sprintf(format, args...))
}

// unreadable is like unknown, for a part of the log that exists.
func (f *lossFinder) unreadable(format string, args ...any) {
	f.unknown(format, args...)
	f.out.Unreadable = append(f.out.Unreadable, fmt.Sprintf(format, args...))
}

// count adds an entry to Losses.Known that consists of the formatted description and the number n of lost items.
// It does nothing if n is 0.
func (f *lossFinder) count(n int64, format string, args ...any) {
	if n > 0 {
		f.out.Known = append(f.out.Known, fmt.Sprintf("%s: %d", fmt.Sprintf(format, args...), n))
	}
}

// list adds a transaction to Losses.Transactions, unless it is pending in the database.
func (f *lossFinder) list(raw []byte) {
	if id, err := txnstate.IDFromBytes(raw); err == nil && !f.saved[string(raw)] && len(f.ids) < maxListed {
		f.ids[id.String()] = true
	}
}

// offsetRange holds the first and the end offset of each partition of a topic.
type offsetRange struct {
	tps      []logrecord.TopicPartition
	low, end map[logrecord.TopicPartition]int64
}

// rangeOf returns the first and the end offset of each partition of a topic. If that fails, it adds an entry to
// Losses.Unknown and returns false. contents describes the topic's records in that entry, for example "dead
// letters".
func (f *lossFinder) rangeOf(ctx context.Context, topic string, partitions int32, contents string) (r offsetRange, ok bool) {
	switch n, exists := f.topics[topic]; {
	case exists && n == 0:
		f.unreadable("topic %s has a partition without a leader, so its %s cannot be listed", topic, contents)
		return r, false
	case n < int(partitions):
		f.unknown("topic %s is missing or lacks partitions, so its %s cannot be listed", topic, contents)
		return r, false
	}
	r.tps = logrecord.Partitions(topic, partitions)
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	var lowErr, endErr error
	r.low, lowErr = f.admin.LowWatermarks(ctx, r.tps)
	r.end, endErr = f.admin.EndOffsets(ctx, r.tps)
	if err := errors.Join(lowErr, endErr); err != nil {
		f.unreadable("the %s in topic %s cannot be listed: %v", contents, topic, err)
		return r, false
	}
	return r, true
}

// read calls fn for the records of a partition in [from, end). If that fails, it adds an entry to Losses.Unknown.
func (f *lossFinder) read(ctx context.Context, tp logrecord.TopicPartition, from, end int64, fn func(logrecord.Record) error) {
	if from >= end {
		return
	}
	if _, err := f.reader.ReadUntil(ctx, tp, from, end, fn); err != nil {
		f.unreadable("%s[%d] cannot be read to its end: %v", tp.Topic, tp.Partition, err)
	}
}

// storageTopic counts the changes of one generation that the database or a change handler lacks.
func (f *lossFinder) storageTopic(ctx context.Context, c *rkcyv1.ConcernConfig, generation uint32, partitions int32) {
	topic := f.names.Of(c.GetName(), topology.KindStorage, generation)
	r, ok := f.rangeOf(ctx, topic, partitions, "acknowledged changes")
	if !ok {
		return
	}
	var changes, ended, scheduled, unscheduled int64
	for _, tp := range r.tps {
		applied := f.at.Applied[storageapi.Partition{Concern: c.GetName(), Generation: generation, Partition: tp.Partition}]
		if applied.Next < r.low[tp] || applied.Next > r.end[tp] {
			f.unknown("%s[%d] has the offsets %d to %d, but the database resumes at %d, so lost changes may be missing from the count",
				topic, tp.Partition, r.low[tp], r.end[tp], applied.Next)
		}
		// Unlike a storage worker, continue after a gap in the sequence numbers.
		last := applied.Number
		f.read(ctx, tp, max(applied.Next, r.low[tp]), r.end[tp], func(rec logrecord.Record) error {
			if rec.Sequence <= last {
				return nil
			}
			last = rec.Sequence
			change, err := logrecord.DecodeChange(rec.Value)
			if err != nil {
				return err
			}
			// The applied offset stays before a postponed change, so the database has some of the later ones. The cut
			// number tells which. A copy that a repartitioning has made is counted with its original.
			lacked := !rec.IsCopy() && change.GetCutNumber() >= f.at.CutNumber
			switch p := change.GetPending(); {
			// The transaction has ended in the log, but the database still has it as pending.
			case p.GetNext() == nil && f.saved[string(p.GetTxnId())]:
				ended++
			// Only a scheduled call has a name. stateTopic counts the other pending transactions.
			case p.GetName() == "" || !lacked:
			case p.GetNext() == nil:
				unscheduled++
			default:
				scheduled++
				f.list(p.GetTxnId())
			}
			if lacked && len(change.GetTxnId()) > 0 { // a block of outcome records, for example, is no change of a transaction
				changes++
				f.list(change.GetTxnId())
			}
			return nil
		})
		f.stored[tp] = last
	}
	f.count(changes, "acknowledged changes in %s that the database lacks", topic)
	f.count(ended, "outcomes in %s of transactions that are still pending in the database, "+
		"and run again unless you pass --discard-pending", topic)
	f.count(scheduled, "scheduled calls in %s that the database lacks", topic)
	f.count(unscheduled, "ends and cancellations of scheduled calls in %s that the database lacks; "+
		"if it has those calls, they run unless you pass --discard-pending", topic)
	for _, h := range c.GetChangeHandlers() {
		limited, cancel := context.WithTimeout(ctx, brokerTimeout)
		positions, err := f.admin.GroupPositions(limited, f.names.HandlerGroup(c.GetName(), h.GetName()), r.tps)
		cancel()
		if err != nil {
			f.unreadable("the progress of change handler %s in %s cannot be read: %v", h.GetName(), topic, err)
			continue
		}
		var records int64
		for _, tp := range r.tps {
			records += max(0, r.end[tp]-max(r.low[tp], positions[tp].Done()))
		}
		f.count(records, "records in %s, each with one or more changes, that change handler %s has not handled "+
			"(let it catch up first, or compare the system that it updates with the tables)", topic, h.GetName())
	}
}

// stateTopic counts the unfinished transactions of a Concern that have no Pending record in the
// database, and the changes that are only in a journal. It must follow storageTopic.
func (f *lossFinder) stateTopic(ctx context.Context, c *rkcyv1.ConcernConfig) {
	r, ok := f.rangeOf(ctx, f.names.Of(c.GetName(), topology.KindState, c.GetGeneration()), c.GetPartitions(),
		"timers, sagas and waiting transactions")
	if !ok {
		return
	}
	var sagas, timers, waiting, unsent int64
	for _, tp := range r.tps {
		state := engine.NewRestorer(tp, nil)
		f.read(ctx, tp, r.low[tp], r.end[tp], state.AddState)
		// An owner that has crashed may have acknowledged commits whose effects it has not sent to any other topic.
		tail := f.tail(ctx, state.Checkpoint().TailStart())
		for _, rec := range tail.State {
			if rec.Topic != tp.Topic || rec.Partition != tp.Partition {
				continue
			}
			if err := state.AddState(rec); err != nil {
				f.unreadable("the journal of %s[%d] cannot be read: %v", tp.Topic, tp.Partition, err)
			}
		}
		unsent += f.unsentChanges(c, tp.Partition, tail)
		for _, live := range state.StateRecords() {
			v := live.GetSuspendedVisit()
			isCall := v.GetVisit().GetTxn().GetScheduled() != nil // storageTopic counts those that the database lacks
			if v == nil || isCall || f.saved[string(v.GetVisit().GetTxn().GetId())] {
				continue
			}
			f.list(v.GetVisit().GetTxn().GetId())
			switch {
			case v.GetVisit().GetTxn().GetMode() == rkcyv1.Mode_MODE_SAGA:
				sagas++
			case v.GetDueMs() > 0:
				timers++
			default:
				waiting++
			}
		}
	}
	f.count(unsent, "acknowledged changes of Concern %s that are only in the journal of a processor that has crashed "+
		"(no replay saves them; start a processor first, and stop it in order)", c.GetName())
	f.count(sagas, "running sagas in Concern %s that the database lacks", c.GetName())
	f.count(timers, "pending retries in Concern %s that the database lacks", c.GetName())
	f.count(waiting, "transactions that wait for a lock in Concern %s", c.GetName())
}

// tail returns the commits in a journal from a position on. Unlike a takeover, it does not seal the journal, because
// planning changes nothing and the writer has stopped.
func (f *lossFinder) tail(ctx context.Context, at engine.JournalPosition) *engine.Tail {
	if t := f.tails[at]; t != nil {
		return t
	}
	t, tp := engine.NewTail(at.From), at.Journal
	f.tails[at] = t
	if at.Writer == 0 { // the owner has released the partition in order
		return t
	}
	r, ok := f.rangeOf(ctx, tp.Topic, tp.Partition+1, "latest commits")
	if !ok {
		return t
	}
	if at.From < r.low[tp] || at.From > r.end[tp] {
		f.unknown("%s[%d] has the offsets %d to %d, but a checkpoint resumes at %d, so lost changes may be missing from the count",
			tp.Topic, tp.Partition, r.low[tp], r.end[tp], at.From)
	}
	commits := logrecord.NewCommitAssembler(at.Writer, at.From)
	f.read(ctx, tp, max(at.From, r.low[tp]), r.end[tp], func(rec logrecord.Record) error {
		value, committed, err := commits.Add(rec.Offset, rec.Key, rec.Value)
		if !committed {
			return err
		}
		return t.Add(value)
	})
	return t
}

// unsentChanges returns the number of a partition's changes in a tail that neither the storage topic nor the database has.
func (f *lossFinder) unsentChanges(c *rkcyv1.ConcernConfig, partition int32, tail *engine.Tail) (n int64) {
	tp := logrecord.TopicPartition{Topic: f.names.Of(c.GetName(), topology.KindStorage, c.GetGeneration()), Partition: partition}
	applied := f.at.Applied[storageapi.Partition{Concern: c.GetName(), Generation: c.GetGeneration(), Partition: partition}]
	last := max(f.stored[tp], applied.Number) // the storage topic may be gone
	for _, rec := range tail.Changes {
		if rec.Topic != tp.Topic || rec.Partition != partition || rec.Sequence <= last {
			continue
		}
		change, err := logrecord.DecodeChange(rec.Value)
		if err == nil && change.GetOutcomes() != nil { // a block of outcome records is no change of a transaction
			continue
		}
		n++
		f.list(change.GetTxnId())
	}
	return n
}

// Package journal implements fenced commits to a partition; see "Fencing" in docs/design.md. Its tests are in
// package kafka, where they share a broker with other tests.
package journal

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Journal is one writer's sequence of records in a partition. The writer learns for each record whether it is
// committed, that is, whether it precedes any takeover. Fencing relies only on the order of the
// log, not on a lock or a lease:
//
//   - A writer starts by appending an acquisition record with a unique writer id.
//   - A record is committed unless a seal for its writer precedes it.
//   - A record that directly follows the writer's previous one is therefore committed.
//     If there is a gap, the writer must read the records in the gap.
//
// Writers that share a partition do not fence each other, but pay for reading each other's records.
//
// A value that does not fit in one message is appended as fragments, followed by a manifest that
// lists their offsets. The manifest is the record that commits; fragments without one have no effect.
//
// To recover a writer's commits, seal it and read up to the seal (see Read).
type Journal struct {
	cfg    kafka.Config
	p      *kafka.Producer
	tp     logrecord.TopicPartition
	writer uint64
	// next is an offset that follows the last commit, and that no seal for the writer precedes. It never points
	// between the fragments of a value, and never decreases.
	next atomic.Int64
}

// ErrLost means that another worker has sealed the journal, or that the outcome of an append is
// unknown. The writer must discard its in-memory state and restore from the log.
var ErrLost = errors.New("kafka: another worker has sealed the journal, or a record may be missing")

// Acquire starts a journal with a new writer id at the end of a partition. No record of the journal will exceed
// cfg.MaxMessageBytes.
func Acquire(ctx context.Context, cfg kafka.Config, p *kafka.Producer, tp logrecord.TopicPartition) (*Journal, error) {
	j := &Journal{cfg: cfg.WithDefaults(), p: p, tp: tp, writer: writerid.Journal()}
	at, err := appendOne(ctx, p, tp, logrecord.JournalKey(logrecord.JournalAcquire, j.writer), nil)
	if err != nil {
		return nil, fmt.Errorf("kafka: acquire journal %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	j.next.Store(at + 1)
	return j, nil
}

// appendOne writes a record and returns its offset.
func appendOne(ctx context.Context, p *kafka.Producer, tp logrecord.TopicPartition, key, value []byte) (int64, error) {
	last, err := p.Deliver(ctx, []logrecord.Record{{Topic: tp.Topic, Partition: tp.Partition, Key: key, Value: value}}).Wait(ctx)
	return last[tp], err
}

// Partition returns the journal's partition.
func (j *Journal) Partition() logrecord.TopicPartition { return j.tp }

// Writer returns the writer id, which is never 0.
func (j *Journal) Writer() uint64 { return j.writer }

// Next returns the expected offset of the next record. It is safe for concurrent use.
func (j *Journal) Next() int64 { return j.next.Load() }

// Append writes a value of any size, and returns the offset of the record that commits it once that
// record is known to be committed. Every error wraps ErrLost, and means that the value may or may not
// be committed. Append must not be called concurrently.
func (j *Journal) Append(ctx context.Context, value []byte) (int64, error) {
	records := logrecord.SplitCommit(value, kafka.PayloadBytes(j.cfg.MaxMessageBytes)-logrecord.JournalKeyBytes)
	// Each fragment passes the fencing check before the next is sent, so a sealed writer stops before its manifest.
	for next := j.next.Load(); ; {
		kind, part := records.Next()
		at, err := j.appendAt(ctx, next, kind, part)
		if err != nil {
			return 0, err
		}
		next = at + 1
		complete := records.Appended(at)
		if complete { // next moves only now, because a recovery could not start between two fragments
			j.next.Store(next)
			return at, nil
		}
	}
}

// appendAt writes one record, and returns its offset if the writer was not fenced before it. next is the
// offset after the writer's previous record.
func (j *Journal) appendAt(ctx context.Context, next int64, kind logrecord.JournalKind, value []byte) (int64, error) {
	at, err := appendOne(ctx, j.p, j.tp, logrecord.JournalKey(kind, j.writer), value)
	// At the expected offset nothing lies in between, so no seal can. Otherwise the gap has to be read.
	if err == nil && at != next && !failpoint.Off(failpoint.JournalOrder) {
		err = j.checkGap(ctx, next, at)
	}
	// An append that has failed may still reach the log, so the writer cannot continue after any error.
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrLost, err)
	}
	return at, nil
}

// CatchUp moves Next past the records that others have appended since the writer's last one, and reports whether
// it moved. Checkpoints refer to Next, so an idle writer would otherwise keep those records from being deleted.
// After an error, Next is unchanged and the journal can still be used. CatchUp may run concurrently with Append.
func (j *Journal) CatchUp(ctx context.Context) (moved bool, err error) {
	r, err := kafka.NewReader(j.cfg)
	if err != nil {
		return false, err
	}
	defer r.Close()
	admin, err := r.Admin()
	if err != nil {
		return false, err
	}
	next := j.next.Load()
	ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{j.tp})
	if err != nil || ends[j.tp] <= next { // nobody has appended anything, or a deposed leader reports a stale end
		return false, err
	}
	// The check fails if a concurrent Append has written before the end, so Next never skips a commit.
	if err := j.checkGap(ctx, next, ends[j.tp]); err != nil {
		return false, err
	}
	// An Append may have moved Next meanwhile, and it must never decrease.
	return j.next.CompareAndSwap(next, ends[j.tp]), nil
}

// checkGap reads the records from offset next up to the offset before, exclusive, and returns
// an error if one of them fences the writer. The records of other writers, and their seals, are
// harmless. A deleted record is an error: retention keeps everything that the current
// writer's partitions need, so this writer must have been frozen and replaced.
func (j *Journal) checkGap(ctx context.Context, next, before int64) error {
	if before < next { // the log was truncated, so earlier commits may be gone
		return fmt.Errorf("%s[%d] has lost records: the next offset was %d, but a record was appended at %d",
			j.tp.Topic, j.tp.Partition, next, before)
	}
	r, err := kafka.NewReader(j.cfg)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = r.ReadUntil(ctx, j.tp, next, before, func(r logrecord.Record) error {
		// A record with this writer's id is either its seal, or comes from an append whose response was lost.
		if _, writer := logrecord.ParseJournalKey(r.Key); writer == j.writer {
			return fmt.Errorf("%s[%d] has a record at %d that fences this writer", r.Topic, r.Partition, r.Offset)
		}
		if r.Offset == next { // next stops at the first deleted record, which the check below reports
			next++
		}
		return nil
	})
	if err == nil && next != before { // without proof that it is not sealed, the writer must stop
		err = fmt.Errorf("%s[%d] has lost the record at %d, which may have fenced this writer", j.tp.Topic, j.tp.Partition, next)
	}
	return err
}

// Read fences the given writer and calls fn for each of its committed values. It starts at the
// given offset, which must be a result of the writer's Next. If a required record was deleted,
// Read returns a DATA_LOSS error.
func Read(
	ctx context.Context, cfg kafka.Config, p *kafka.Producer, tp logrecord.TopicPartition, writer uint64, from int64,
	fn func(value []byte) error,
) error {
	r, err := kafka.NewReader(cfg)
	if err != nil {
		return err
	}
	defer r.Close()
	values, want := logrecord.NewCommitAssembler(writer, from), from
	missing := func() error {
		return txn.Errorf(errcode.DataLoss, "journal %s[%d] no longer has offset %d, so committed transactions may be missing; "+
			"records were deleted or the topic was recreated: see the runbook partition-stalled", tp.Topic, tp.Partition, want)
	}
	read := func(r logrecord.Record) error {
		if values.Sealed() { // whatever the writer has appended after its seal is not committed
			return nil
		}
		if r.Offset != want { // the client skips deleted records silently
			return missing()
		}
		want++
		value, committed, err := values.Add(r.Offset, r.Key, r.Value)
		if err != nil {
			return txn.Errorf(errcode.DataLoss, "journal %s[%d]: %w; see the runbook partition-stalled", tp.Topic, tp.Partition, err)
		}
		if !committed { // a fragment, or another writer's record
			return nil
		}
		return fn(value)
	}
	// Read before sealing, because the owner of another of the writer's partitions may have sealed it already.
	next, err := r.ReadTo(ctx, tp, from, read)
	if err != nil || values.Sealed() || failpoint.Off(failpoint.JournalSeal) {
		return err
	}
	if want < next { // the end of the log was deleted, so no later record has revealed the gap
		return missing()
	}
	// The writer is not fenced yet, so seal it. The seal also proves where the log ends, since a
	// deposed leader cannot acknowledge it.
	sealed, err := appendOne(ctx, p, tp, logrecord.JournalKey(logrecord.JournalSeal, writer), nil)
	if err != nil {
		return fmt.Errorf("kafka: seal journal %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	// The writer may have committed more until the seal, and has acknowledged that to its clients.
	_, err = r.ReadUntil(ctx, tp, want, sealed+1, read)
	if err == nil && !values.Sealed() { // the seal that was just acknowledged is gone
		return missing()
	}
	return err
}

// Package journal implements single-writer commits to a partition; see "One writer" in
// docs/design.md. Its tests are in package kafka, where they share a broker with other tests.
package journal

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/writerid"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Journal is a partition with one writer at a time. The writer learns for each record whether it is
// committed, that is, whether it precedes any takeover. Fencing relies only on the order of the
// log, not on a lock or a lease:
//
//   - A writer starts by appending an acquisition record with a unique writer id.
//   - A record is committed unless another writer's acquisition, or a seal for its own
//     writer, precedes it.
//   - A record that directly follows the writer's previous one is therefore committed.
//     If there is a gap, the writer must read the records in the gap.
//
// To recover a writer's commits, seal it and read up to the seal (see Read).
type Journal struct {
	cfg    kafka.Config
	p      *kafka.Producer
	tp     record.TopicPartition
	writer uint64
	next   atomic.Int64
}

// ErrLost means that another writer has taken over the journal, or that the outcome of an append is
// unknown. The writer must discard its in-memory state and restore from the log.
var ErrLost = errors.New("kafka: the journal belongs to another writer, or a record may be missing")

// Kinds of journal records. A record's key consists of its kind followed by the writer id.
const (
	journalAcquire = 'c'
	journalSeal    = 's'
	journalRecord  = 'r'
)

func journalKey(kind byte, writer uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{kind}, writer)
}

func parseJournalKey(key []byte) (kind byte, writer uint64) {
	if len(key) != 9 {
		return 0, 0
	}
	return key[0], binary.BigEndian.Uint64(key[1:])
}

// fences reports whether the given writer is fenced by a journal record. The other two arguments
// are the kind and writer id from that record's key.
func fences(writer uint64, kind byte, by uint64) bool {
	return kind == journalAcquire && by != writer || kind == journalSeal && by == writer
}

// Acquire makes the caller the only writer of a partition, fencing all earlier writers.
func Acquire(ctx context.Context, cfg kafka.Config, p *kafka.Producer, tp record.TopicPartition) (*Journal, error) {
	j := &Journal{cfg: cfg, p: p, tp: tp, writer: writerid.Journal()}
	at, err := appendOne(ctx, p, tp, journalKey(journalAcquire, j.writer), nil)
	if err != nil {
		return nil, fmt.Errorf("kafka: acquire journal %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	j.next.Store(at + 1)
	return j, nil
}

// appendOne writes a record and returns its offset.
func appendOne(ctx context.Context, p *kafka.Producer, tp record.TopicPartition, key, value []byte) (int64, error) {
	last, err := p.Deliver(ctx, []record.Record{{Topic: tp.Topic, Partition: tp.Partition, Key: key, Value: value}}).Wait(ctx)
	return last[tp], err
}

// Partition returns the journal's partition.
func (j *Journal) Partition() record.TopicPartition { return j.tp }

// Writer returns the writer id, which is never 0.
func (j *Journal) Writer() uint64 { return j.writer }

// Next returns the expected offset of the next record. It is safe for concurrent use.
func (j *Journal) Next() int64 { return j.next.Load() }

// Append writes a record and returns its offset once the record is known to be committed. Every
// error wraps ErrLost, and means that the record may or may not be committed. Append must not be
// called concurrently.
func (j *Journal) Append(ctx context.Context, value []byte) (int64, error) {
	at, err := appendOne(ctx, j.p, j.tp, journalKey(journalRecord, j.writer), value)
	if err == nil && at != j.next.Load() && !failpoint.Off(failpoint.JournalOrder) {
		err = j.checkGap(ctx, at)
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrLost, err)
	}
	j.next.Store(at + 1)
	return at, nil
}

// checkGap reads the records between the writer's previous record and the given offset, and returns
// an error if one of them fences the writer. Seals for earlier writers, and late records from those
// writers, are harmless. A deleted record is an error: retention keeps everything that the current
// writer's partitions need, so this writer must have been frozen and replaced.
func (j *Journal) checkGap(ctx context.Context, before int64) error {
	next := j.next.Load()
	if before < next {
		return fmt.Errorf("%s[%d] has lost records: the next offset was %d, but a record was appended at %d", j.tp.Topic, j.tp.Partition, next, before)
	}
	r, err := kafka.NewReader(j.cfg)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = r.ReadUntil(ctx, j.tp, next, before, func(r record.Record) error {
		// Also fail on a record with this writer's own id. It comes from an append whose response
		// was lost.
		if kind, by := parseJournalKey(r.Key); fences(j.writer, kind, by) || by == j.writer {
			return fmt.Errorf("%s[%d] has a record at %d that fences this writer", r.Topic, r.Partition, r.Offset)
		}
		if r.Offset == next {
			next++
		}
		return nil
	})
	if err == nil && next != before {
		err = fmt.Errorf("%s[%d] has lost the record at %d, which may have fenced this writer", j.tp.Topic, j.tp.Partition, next)
	}
	return err
}

// Read fences the given writer and calls fn for each of its committed records. It starts at the
// given offset, which must be after the writer's acquisition. If a required record was deleted,
// Read returns a DATA_LOSS error.
func Read(ctx context.Context, cfg kafka.Config, p *kafka.Producer, tp record.TopicPartition, writer uint64, from int64, fn func(value []byte) error) error {
	r, err := kafka.NewReader(cfg)
	if err != nil {
		return err
	}
	defer r.Close()
	fenced, want := false, from
	missing := func() error {
		return txn.Errorf(errcode.DataLoss, "journal %s[%d] no longer has offset %d, so committed transactions may be missing; "+
			"records were deleted or the topic was recreated: see the runbook partition-stalled", tp.Topic, tp.Partition, want)
	}
	read := func(r record.Record) error {
		if fenced {
			return nil
		}
		if r.Offset != want {
			return missing()
		}
		want++
		switch kind, by := parseJournalKey(r.Key); {
		case fences(writer, kind, by):
			fenced = true
		case kind == journalRecord && by == writer:
			return fn(r.Value)
		}
		return nil
	}
	next, err := r.ReadTo(ctx, tp, from, read)
	if err != nil || fenced || failpoint.Off(failpoint.JournalSeal) {
		return err
	}
	if want < next {
		return missing()
	}
	// The writer is not fenced yet, so seal it. The seal also proves where the log ends, since a
	// deposed leader cannot acknowledge it.
	sealed, err := appendOne(ctx, p, tp, journalKey(journalSeal, writer), nil)
	if err != nil {
		return fmt.Errorf("kafka: seal journal %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	_, err = r.ReadUntil(ctx, tp, want, sealed+1, read)
	if err == nil && !fenced {
		return missing()
	}
	return err
}

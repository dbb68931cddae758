// Package journal lets one writer at a time commit to a partition; see "One writer" in docs/design.md. Its
// tests share a broker with those of package kafka, and are there.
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

// Journal is a partition with one writer at a time, who knows of each record whether it
// counts: whether nobody has taken the partition over before it. There is no lock and no
// lease, only the order of the log:
//
//   - A writer begins with a claim, which has a number that nobody else has.
//   - A record counts unless a claim of another writer, or a seal of its own, lies before it.
//   - So one that is acknowledged right behind the one before it counts. What lies in
//     between has to be looked at.
//
// Whoever wants to know what a writer has left seals it, and reads up to the seal.
type Journal struct {
	cfg    kafka.Config
	p      *kafka.Producer
	tp     record.TopicPartition
	writer uint64
	next   atomic.Int64
}

// ErrLost says that a journal has another writer now, or that it is not known whether a record
// is in it. Its former writer drops all that it has in memory, and begins anew.
var ErrLost = errors.New("kafka: the journal belongs to another writer, or a record may be missing")

// Kinds of journal records: the first byte of their key, which the writer follows.
const (
	journalClaim  = 'c'
	journalSeal   = 's'
	journalRecord = 'r'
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

// ends reports whether no later record of a writer counts.
func ends(writer uint64, kind byte, by uint64) bool {
	return kind == journalClaim && by != writer || kind == journalSeal && by == writer
}

// Acquire makes the caller the only writer of a partition.
func Acquire(ctx context.Context, cfg kafka.Config, p *kafka.Producer, tp record.TopicPartition) (*Journal, error) {
	j := &Journal{cfg: cfg, p: p, tp: tp, writer: writerid.Journal()}
	at, err := appendOne(ctx, p, tp, journalKey(journalClaim, j.writer), nil)
	if err != nil {
		return nil, fmt.Errorf("kafka: claim journal %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	j.next.Store(at + 1)
	return j, nil
}

// appendOne writes a record and returns its offset.
func appendOne(ctx context.Context, p *kafka.Producer, tp record.TopicPartition, key, value []byte) (int64, error) {
	last, err := p.Deliver(ctx, []record.Record{{Topic: tp.Topic, Partition: tp.Partition, Key: key, Value: value}}).Wait(ctx)
	return last[tp], err
}

// Partition returns where the journal is.
func (j *Journal) Partition() record.TopicPartition { return j.tp }

// Writer returns the number of the writer; it is not 0.
func (j *Journal) Writer() uint64 { return j.writer }

// Next returns the offset of the next record. Safe for concurrent use.
func (j *Journal) Next() int64 { return j.next.Load() }

// Append writes a record and returns its offset once it is certain that it counts. After an
// error, ErrLost, it may count or not. One goroutine appends.
func (j *Journal) Append(ctx context.Context, value []byte) (int64, error) {
	at, err := appendOne(ctx, j.p, j.tp, journalKey(journalRecord, j.writer), value)
	if err == nil && at != j.next.Load() && !failpoint.Off(failpoint.JournalOrder) {
		err = j.undisturbed(ctx, at)
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrLost, err)
	}
	j.next.Store(at + 1)
	return at, nil
}

// undisturbed looks at what lies before an offset: seals of former writers, and what those have
// written too late, change nothing. If some of it is deleted already, this writer has been frozen
// for long: nobody deletes what the partitions of the present writer may need.
func (j *Journal) undisturbed(ctx context.Context, before int64) error {
	next := j.next.Load()
	if before < next {
		return fmt.Errorf("%s[%d] has lost records: it ended at %d, and goes on at %d", j.tp.Topic, j.tp.Partition, next, before)
	}
	r, err := kafka.NewReader(j.cfg)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = r.ReadUntil(ctx, j.tp, next, before, func(r record.Record) error {
		// One of its own is from an append whose answer was lost.
		if kind, by := parseJournalKey(r.Key); ends(j.writer, kind, by) || by == j.writer {
			return fmt.Errorf("%s[%d] has a record at %d that ends this writer", r.Topic, r.Partition, r.Offset)
		}
		if r.Offset == next {
			next++
		}
		return nil
	})
	if err == nil && next != before {
		err = fmt.Errorf("%s[%d] has lost the record at %d, which may have ended this writer", j.tp.Topic, j.tp.Partition, next)
	}
	return err
}

// Read gives fn every record of a writer that counts, from an offset behind its claim on,
// and ends the writer: no later record counts. If a record that it needs was deleted, it returns a DATA_LOSS error.
func Read(ctx context.Context, cfg kafka.Config, p *kafka.Producer, tp record.TopicPartition, writer uint64, from int64, fn func(value []byte) error) error {
	r, err := kafka.NewReader(cfg)
	if err != nil {
		return err
	}
	defer r.Close()
	over, want := false, from
	missing := func() error {
		return txn.Errorf(errcode.DataLoss, "journal %s[%d] no longer has offset %d, so committed transactions may be missing; "+
			"records were deleted or the topic was recreated: see the runbook partition-stalled", tp.Topic, tp.Partition, want)
	}
	read := func(r record.Record) error {
		if over {
			return nil
		}
		if r.Offset != want {
			return missing()
		}
		want++
		switch kind, by := parseJournalKey(r.Key); {
		case ends(writer, kind, by):
			over = true
		case kind == journalRecord && by == writer:
			return fn(r.Value)
		}
		return nil
	}
	next, err := r.ReadTo(ctx, tp, from, read)
	if err != nil || over || failpoint.Off(failpoint.JournalSeal) {
		return err
	}
	if want < next {
		return missing()
	}
	// Nobody has taken it over yet. A seal also proves where the log ends, since a broker that
	// does not lead any more gets none acknowledged.
	sealed, err := appendOne(ctx, p, tp, journalKey(journalSeal, writer), nil)
	if err != nil {
		return fmt.Errorf("kafka: seal journal %s[%d]: %w", tp.Topic, tp.Partition, err)
	}
	_, err = r.ReadUntil(ctx, tp, want, sealed+1, read)
	if err == nil && !over {
		return missing()
	}
	return err
}

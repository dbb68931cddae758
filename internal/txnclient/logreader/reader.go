package logreader

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Reader searches a Log for the records of transactions. It is safe for concurrent use.
type Reader struct {
	Log Log
	// History is nil if this process has no connection to the primary database.
	History History
	// HistoryOff means that the database has only the outcomes of transactions with an idempotency key.
	HistoryOff bool
	// Calls is nil if this process has no connection to the primary database.
	Calls Calls
	// FindWaits, if it is not nil, replaces WaitsOf in a Lookup; see WaitView.WaitsOf.
	FindWaits func(context.Context, txn.ID) ([]*Wait, error)
}

// History finds the outcome records that the primary database has.
type History interface {
	// AddResponses adds the records of the given transactions to their outcomes.
	AddResponses(ctx context.Context, outcomes map[txn.ID]*Outcome) error
}

// Range is a range of offsets in each of several partitions. Until is exclusive.
type Range struct{ From, Until Offsets }

// offsetTimeout limits the time that Since may take to look up offsets.
const offsetTimeout = 15 * time.Second

// Since returns the range of records written from the given time until now. The zero time selects
// all records.
func (r Reader) Since(ctx context.Context, tps []logrecord.TopicPartition, at time.Time) (s Range, err error) {
	ctx, cancel := context.WithTimeout(ctx, offsetTimeout)
	defer cancel()
	if at.IsZero() {
		s.From = Offsets{}
		for _, tp := range tps {
			s.From[tp] = 0
		}
	} else {
		s.From, err = r.Log.Since(ctx, tps, at)
		if err != nil {
			return s, err
		}
	}
	s.Until, err = r.Log.End(ctx, tps)
	return s, err
}

// Scan calls fn for each record in s, in order within each partition. Unlike Log.Read, it fails if
// ctx is done before the end, so a nil error means that no record was missed.
func (r Reader) Scan(ctx context.Context, s Range, fn func(*logrecord.Record) error) error {
	from, until := Offsets{}, Offsets{}
	for tp, offset := range s.From {
		if offset < s.Until[tp] {
			from[tp], until[tp] = offset, s.Until[tp]
		}
	}
	if len(from) == 0 {
		return nil
	}
	err := r.Log.Read(ctx, from, until, func(batch []logrecord.Record) error {
		for i := range batch {
			if at := LocationOf(&batch[i]); at.Offset >= s.Until[at.TopicPartition] {
				continue
			}
			if err := fn(&batch[i]); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil && ctx.Err() != nil {
		return txn.Errorf(errcode.Unavailable, "reading the log: %w", ctx.Err())
	}
	return err
}

// Stored calls fn for each change and each Pending record of a transaction in the storage topics. It returns an
// error if one of them is malformed.
func (r Reader) Stored(ctx context.Context, id txn.ID, fn func(*logrecord.Record, *rkcyv1.Change)) error {
	applied, err := r.Log.Applied(ctx)
	if err != nil {
		return err
	}
	s, err := r.Since(ctx, slices.Collect(maps.Keys(applied)), id.Time().Add(-ClockSkew))
	if err != nil {
		return err
	}
	return r.Scan(ctx, s, func(in *logrecord.Record) error {
		if !bytes.Contains(in.Value, id[:]) {
			return nil
		}
		c := &rkcyv1.Change{}
		if err := proto.Unmarshal(in.Value, c); err != nil {
			return fmt.Errorf("record at %s[%d]@%d: %w", in.Topic, in.Partition, in.Offset, err)
		}
		if idOf(c.GetTxnId()) == id || idOf(c.GetPending().GetTxnId()) == id {
			fn(in, c)
		}
		return nil
	})
}

// WaitsOf returns the live waits of one transaction. It reads the state topics from their beginning.
func (r Reader) WaitsOf(ctx context.Context, id txn.ID) ([]*Wait, error) {
	return NewWaitView(r.Log.Layout(), func(w *Wait) *Wait {
		if w.ID != id {
			return nil
		}
		return w
	}).Read(ctx, r, "", "")
}

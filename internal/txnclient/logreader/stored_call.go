package logreader

import (
	"bytes"
	"context"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Calls reads the scheduled calls in the primary database. Most of them have no state record; see
// docs/design/sagas.md#stored-calls.
type Calls interface {
	LoadCalls(ctx context.Context, q txnstate.CallQuery) ([]txnstate.StoredCall, error)
	CallTotals(ctx context.Context) (map[string]txnstate.CallTotals, error)
}

// callName identifies a scheduled call among those that exist at one time.
type callName struct{ Concern, Key, Name string }

// CallChanges maps the names whose last change the primary database may lack to the ID of their current call, which is
// zero if they have none.
type CallChanges map[callName]txn.ID

// Supersedes reports whether the call of a wait from StoredWait has ended, or has been cancelled or replaced.
func (c CallChanges) Supersedes(w *Wait) bool {
	s := w.Record.GetSuspendedVisit().GetVisit().GetTxn().GetScheduled()
	current, changed := c[callName{w.Concern, s.GetKey(), s.GetName()}]
	return changed && current != w.ID
}

// CallChanges reads the part of the storage topics that the primary database lacks. Call it before reading the database,
// which could otherwise apply a change in between.
func (r Reader) CallChanges(ctx context.Context) (CallChanges, error) {
	layout := r.Log.Layout()
	from, err := r.Log.Applied(ctx)
	if err != nil {
		return nil, err
	}
	// Retired generations are left out, because their records would arrive in no particular order with the newer ones.
	maps.DeleteFunc(from, func(tp logrecord.TopicPartition, _ int64) bool { return layout.Topic(tp.Topic).Kind != KindStorage })
	until, err := r.Log.End(ctx, slices.Collect(maps.Keys(from)))
	if err != nil {
		return nil, err
	}
	changes := CallChanges{}
	var once order.Once
	return changes, r.Scan(ctx, Range{from, until}, func(in *logrecord.Record) error {
		if !once.Take(in) || !bytes.HasPrefix(in.Key, []byte{0}) { // the latter is the change of an instance
			return nil
		}
		c, err := logrecord.DecodeChange(in.Value)
		if p := c.GetPending(); p.GetName() != "" {
			changes[callName{layout.Topic(in.Topic).Concern, p.GetKey(), p.GetName()}] = idOf(p.GetNext().GetVisit().GetTxn().GetId())
		}
		return err
	})
}

// StoredWait returns the wait that the call in a row of the database has while it is in a state topic.
func (l *Layout) StoredWait(row txnstate.StoredCall) (*Wait, error) {
	call := &rkcyv1.Transaction{}
	if err := codec.UnmarshalUntrusted(row.Txn, call); err != nil {
		return nil, txn.Errorf(errcode.DataLoss, "the scheduled call %q of instance %q cannot be decoded: %w", row.Name, row.Key, err)
	}
	holder := &rkcyv1.SuspendedVisit{Visit: txnstate.HolderOf(call), Key: row.Key, DueMs: row.Order.DueMs}
	w := &Wait{
		ID: idOf(call.GetId()), Concern: call.GetScheduled().GetConcern(), State: StateDelayed,
		Record: &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: holder}},
	}
	for _, t := range l.topics {
		if t.Kind == KindState && t.Concern == w.Concern {
			w.Key.TopicPartition = logrecord.TopicPartition{Topic: t.Name, Partition: t.Partitioner.Partition(row.Key, t.Partitions)}
		}
	}
	return w, nil
}

// storedWaits returns the wait of the stored call with the given ID, if there is one. A call whose row has yet to be
// written is not stored: its holder stays in the state topic until then.
func (r Reader) storedWaits(ctx context.Context, id txn.ID) ([]*Wait, error) {
	// Any client can choose the ID, so the log is read only for one that has a row.
	if w, err := r.loadStored(ctx, id); w == nil {
		return nil, err
	}
	changes, err := r.CallChanges(ctx)
	if err != nil {
		return nil, err
	}
	w, err := r.loadStored(ctx, id) // the database may have applied the end of the call meanwhile
	if w == nil || changes.Supersedes(w) {
		return nil, err
	}
	return []*Wait{w}, nil
}

// loadStored returns the wait for the row with the given ID, or nil if there is none.
func (r Reader) loadStored(ctx context.Context, id txn.ID) (*Wait, error) {
	// The database's error is left out, because it can reveal an address to any client.
	unavailable := txn.Errorf(errcode.Unavailable,
		"transaction %v may be a scheduled call that is only in the primary database, which cannot be read; try again when it can", id)
	if r.Calls == nil {
		return nil, unavailable
	}
	rows, err := r.Calls.LoadCalls(ctx, txnstate.CallQuery{ID: id})
	if err != nil {
		return nil, unavailable
	}
	if len(rows) == 0 {
		return nil, nil
	}
	return r.Log.Layout().StoredWait(rows[0])
}

package logreader

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// OutcomeRetention is the time for which an outcome can be looked up without the history.
const OutcomeRetention = time.Hour

// historyTimeout is how long a lookup waits for the database before it relies on the log alone.
const historyTimeout = 3 * time.Second

// Lookup tracks one transaction. It remembers how far it has read the storage topics. It is not
// safe for concurrent use.
type Lookup struct {
	reader  Reader
	id      txn.ID
	outcome Outcome
	// next holds the next offset of each storage partition, as of layout.
	next   Offsets
	layout *Layout
}

// Lookup returns a Lookup for the transaction with the given ID, after reading its outcome records. It takes them from
// the history, and from the part of the storage topics that the primary database lacks. If the history is off or unavailable,
// it also reads the records of the last OutcomeRetention, so an ID cannot make it read the whole log.
func (r Reader) Lookup(ctx context.Context, id txn.ID) (*Lookup, error) {
	if r.FindWaits == nil {
		r.FindWaits = r.WaitsOf
	}
	l := &Lookup{reader: r, id: id, layout: r.Log.Layout()}
	var err error
	l.next, err = r.Log.Applied(ctx) // first, because the database may advance meanwhile
	if err != nil {
		return nil, err
	}
	recorded := r.History != nil && r.addHistory(ctx, l.outcomes()) == nil && !r.HistoryOff
	if l.outcome.Rank() >= RankAborted { // a lower rank can still be outranked by a record that the database lacks
		return l, nil
	}
	tps := slices.Collect(maps.Keys(l.next))
	if !recorded {
		if err := r.rewind(ctx, l.next, time.Now().Add(-OutcomeRetention)); err != nil {
			return nil, err
		}
	}
	submitted, err := r.Log.Since(ctx, tps, id.Time().Add(-ClockSkew))
	if err != nil {
		return nil, err
	}
	// No outcome can precede the time in the transaction's ID, so earlier records need not be read.
	for tp, offset := range submitted {
		l.next[tp] = max(l.next[tp], offset)
	}
	return l, l.Refresh(ctx)
}

func (l *Lookup) outcomes() map[txn.ID]*Outcome { return map[txn.ID]*Outcome{l.id: &l.outcome} }

func (r Reader) addHistory(ctx context.Context, outcomes map[txn.ID]*Outcome) error {
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	return r.History.AddResponses(ctx, outcomes)
}

// rewind lowers the offsets so that they include the records since the given time.
func (r Reader) rewind(ctx context.Context, from Offsets, at time.Time) error {
	since, err := r.Log.Since(ctx, slices.Collect(maps.Keys(from)), at)
	for tp, offset := range since {
		from[tp] = min(from[tp], offset)
	}
	return err
}

// Outcome returns the outcome of the records read so far.
func (l *Lookup) Outcome() Outcome { return l.outcome }

// Refresh reads the outcome records that have been written since the last read.
func (l *Lookup) Refresh(ctx context.Context) error {
	if layout := l.reader.Log.Layout(); layout != l.layout {
		next, err := l.reader.Log.Applied(ctx)
		if err != nil {
			return err
		}
		for tp := range next {
			next[tp] = l.next[tp] // a new partition starts at 0
		}
		l.next, l.layout = next, layout
	}
	return l.reader.addLogged(ctx, l.next, l.outcomes())
}

// addLogged adds the outcome records from the given offsets to the end of the log to the outcomes of their
// transactions, and advances the offsets. It fails if a block is corrupt, because that may hold a wanted record.
func (r Reader) addLogged(ctx context.Context, from Offsets, outcomes map[txn.ID]*Outcome) error {
	until, err := r.Log.End(ctx, slices.Collect(maps.Keys(from)))
	if err != nil {
		return err
	}
	err = r.Scan(ctx, Range{from, until}, func(in *logrecord.Record) error {
		if !bytes.HasPrefix(in.Key, []byte{0}) { // the change of an instance
			return nil
		}
		if err := addBlock(in.Value, outcomes); err != nil {
			return fmt.Errorf("record at %s[%d]@%d: %w", in.Topic, in.Partition, in.Offset, err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for tp, end := range until {
		from[tp] = max(from[tp], end)
	}
	return nil
}

// addBlock adds the outcome records in a serialized storage record, if it has any.
func addBlock(change []byte, outcomes map[txn.ID]*Outcome) error {
	c, err := logrecord.DecodeChange(change)
	if err != nil || c.GetOutcomes() == nil {
		return err
	}
	entries, err := idempotency.Decompress(nil, c.GetOutcomes())
	if err != nil {
		return err
	}
	return AddEntries(outcomes, entries)
}

// AddEntries adds the outcome records among entries, which have the form that idempotency.Each reads, to the outcomes
// of their transactions. It ignores other transactions.
func AddEntries(outcomes map[txn.ID]*Outcome, entries []byte) error {
	return idempotency.Each(entries, func(e idempotency.Entry) error {
		o := outcomes[idOf(e.TxnID())]
		if o == nil {
			return nil
		}
		r := &rkcyv1.Response{}
		if err := proto.Unmarshal(e.Outcome, r); err != nil {
			return err
		}
		if r.GetEndedMs() != 0 { // otherwise it is a copy for retries, which may have been replaced by an error
			o.Add(r, time.UnixMilli(r.GetEndedMs()))
		}
		return nil
	})
}

// Outcomes returns an outcome for each of ids. It is for decisions about locks, so unlike Lookup it does not trust the
// time in an ID: it reads all records that the primary database lacks, and at least those since the given time and of
// the last OutcomeRetention. historyErr is set if the history could not be read.
func (r Reader) Outcomes(ctx context.Context, ids []txn.ID, since time.Time) (outcomes map[txn.ID]*Outcome, historyErr, err error) {
	outcomes = map[txn.ID]*Outcome{}
	for _, id := range ids {
		outcomes[id] = &Outcome{}
	}
	// As in Lookup, this precedes the history. Otherwise the database could apply a record in between, and neither
	// source would yield it.
	from, err := r.Log.Applied(ctx)
	if err != nil {
		return nil, nil, err
	}
	if r.History != nil {
		historyErr = r.addHistory(ctx, outcomes)
	}
	if !slices.ContainsFunc(ids, func(id txn.ID) bool { return outcomes[id].Rank() != RankCommitted }) {
		return outcomes, nil, nil
	}
	if recent := time.Now().Add(-OutcomeRetention); recent.Before(since) {
		since = recent
	}
	if err := r.rewind(ctx, from, since); err != nil {
		return nil, nil, err
	}
	return outcomes, historyErr, r.addLogged(ctx, from, outcomes)
}

// OutcomesRetained reports whether the storage topics still contain all records written since the given time. If so,
// a later outcome record that is not in them was never written.
func (r Reader) OutcomesRetained(ctx context.Context, at time.Time) (bool, error) {
	at = at.Add(-ClockSkew)
	applied, err := r.Log.Applied(ctx)
	if err != nil || r.Log.Layout().hasLostGeneration(applied, at) {
		return false, err
	}
	tps := slices.Collect(maps.Keys(applied))
	since, err := r.Log.Since(ctx, tps, at)
	if err != nil {
		return false, err
	}
	start, err := r.Log.Start(ctx, tps)
	if err != nil {
		return false, err
	}
	// In a trimmed partition, only a retained record from before that time proves that no later one is gone.
	return !slices.ContainsFunc(tps, func(tp logrecord.TopicPartition) bool { return start[tp] > 0 && since[tp] <= start[tp] }), nil
}

// Transaction returns the transaction's state. Unless the responses read so far have ended the transaction, it
// reads the live state records or the stored call, and then any new responses.
//
// The order matters, because an outcome record is written before the state records of the same commit. With older
// responses, a saga could be stuck without an error, and a transaction that has just ended could be unknown.
func (l *Lookup) Transaction(ctx context.Context) (*Transaction, error) {
	var waits []*Wait
	var storedErr error // matters only if no outcome arrives
	if !l.outcome.Rank().Final() {
		var err error
		if waits, err = l.reader.FindWaits(ctx, l.id); err != nil {
			return nil, err
		}
		if len(waits) == 0 && txnstate.WasScheduled(l.id) {
			waits, storedErr = l.reader.storedWaits(ctx, l.id)
		}
		if err := l.Refresh(ctx); err != nil {
			return nil, err
		}
	}
	t := &Transaction{ID: l.id, Outcome: l.outcome, Attempt: l.outcome.Response.GetAttempts()}
	if t.Ended() {
		return t, nil
	}
	if storedErr != nil {
		return nil, storedErr
	}
	for _, w := range waits {
		t.Apply(&Entry{ID: l.id, Visit: w.Record.GetSuspendedVisit().GetVisit(), Wait: w})
	}
	return t, nil
}

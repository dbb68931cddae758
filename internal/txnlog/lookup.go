package txnlog

import (
	"context"
	"maps"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Lookup tracks one transaction. It remembers how far it has read the response topic. It is not
// safe for concurrent use.
type Lookup struct {
	reader  Reader
	id      txn.ID
	outcome Outcome
	// next holds the next offset of each response partition.
	next Offsets
}

// Lookup returns a Lookup for the transaction with the given ID, after reading the responses that the log already
// contains for it. It does not wait for further responses.
func (r Reader) Lookup(ctx context.Context, id txn.ID) (*Lookup, error) {
	s, err := r.Since(ctx, r.Log.Layout().Partitions(KindResponse), id.Time().Add(-ClockSkew))
	if err != nil {
		return nil, err
	}
	l := &Lookup{reader: r, id: id}
	return l, l.scan(ctx, s)
}

func (l *Lookup) scan(ctx context.Context, s Range) error {
	err := l.reader.Scan(ctx, s, l.add)
	if err != nil {
		return err
	}
	l.next = maps.Clone(s.From)
	for tp, end := range s.Until {
		l.next[tp] = max(l.next[tp], end)
	}
	return nil
}

// add applies a response record.
func (l *Lookup) add(r *record.Record) error {
	e, err := decodeFor(l.id, KindResponse, r)
	if e != nil {
		l.outcome.Add(e.Response, e.Time)
	}
	return err
}

// Outcome returns the outcome of the responses read so far.
func (l *Lookup) Outcome() Outcome { return l.outcome }

// Refresh reads the responses that have been written since the last read.
func (l *Lookup) Refresh(ctx context.Context) error {
	end, err := l.reader.Log.End(ctx, l.reader.Log.Layout().Partitions(KindResponse))
	if err != nil {
		return err
	}
	from := Offsets{}
	for tp := range end {
		from[tp] = l.next[tp] // a new partition starts at 0
	}
	return l.scan(ctx, Range{From: from, Until: end})
}

// Transaction returns the transaction's state. Unless the responses read so far have ended the transaction, it
// reads the live state records, and then any new responses.
//
// The order matters, because a response is written before the state records of the same commit. With older
// responses, a saga could be stuck without an error, and a transaction that has just ended could be unknown.
func (l *Lookup) Transaction(ctx context.Context) (*Transaction, error) {
	var waits []*Wait
	if !l.outcome.Rank().Final() {
		var err error
		if waits, err = l.reader.WaitsOf(ctx, l.id); err != nil {
			return nil, err
		}
		if err := l.Refresh(ctx); err != nil {
			return nil, err
		}
	}
	t := &Transaction{ID: l.id, Outcome: l.outcome, Attempt: l.outcome.Response.GetAttempts()}
	if t.Ended() {
		return t, nil
	}
	for _, w := range waits {
		t.Apply(&Entry{ID: l.id, Visit: w.Record.GetSuspendedVisit().GetVisit(), Wait: w})
	}
	return t, nil
}

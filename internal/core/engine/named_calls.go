package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file gives a command the scheduled calls of its instance, including those that are only in the database. The
// command waits for those as it would for a page, with its instance locked. See docs/design/sagas.md#deleting-an-instance.

// maxListedBytes limits the calls that are read for one instance, by txnstate.CallBytes. No transaction could cancel that many.
const maxListedBytes = 64 << 20

// List implements modelapi.NamedCalls.
func (p *pager) List() ([]txnstate.NamedCall, *txn.Error) {
	x, e := p.run.x, p.of
	if !e.part.hasStoredCalls() || x.env.cfg.disabled.Has(failpoint.CallListings) {
		return e.part.timers.NamedCalls(e.key), nil
	}
	switch l := e.part.timers.Listing(e.key); {
	case l == nil || !l.Complete:
		x.loader.requestListing(e.part, e.key)
		p.run.blockedBy = PathUncached
		e.awaited = &rkcyv1.Step{Concern: e.first.GetConcern(), Key: e.key, Access: rkcyv1.Access_ACCESS_WRITE}
		return nil, nil
	case l.Err != nil:
		return nil, txn.AsError(l.Err)
	}
	return e.part.timers.NamedCalls(e.key), nil
}

// requestListing queues the fetch of an instance's stored calls, unless there is one.
func (l *loader) requestListing(p *partition, key string) {
	if p.loads.listings[key] != nil {
		return
	}
	f := &fetch{instanceRef: instanceRef{p, key}, listing: true}
	p.timers.BeginListing(key, p.instances.Applied())
	p.instances.Retain(key) // this also keeps the listing; see dropListings
	p.loads.listings[key] = f
	l.fetches++
	l.queues.add(p.concern.Name(), f)
}

// dropListings drops the listings that no transaction is about to use, and those that a new query would improve.
func (p *partition) dropListings() {
	p.timers.DropListings(func(key string, l *timers.Listing) bool {
		if l.Complete && (l.Err != nil || l.Lagging && !p.timers.Lags(p.instances.Applied())) {
			return true
		}
		return !p.instances.IsRetained(key) && !p.locks.Held(key)
	})
}

// listing is the result of listCalls.
type listing struct {
	calls []txnstate.NamedCall
	err   error
}

// listAll runs listCalls for each key.
func listAll(db Database, concern string, keys []string) map[string]listing {
	all := map[string]listing{}
	var last listing
	for _, key := range keys {
		if txn.CodeOf(last.err) != errcode.Unavailable { // otherwise each key would wait for its own timeout
			last.calls, last.err = listCalls(db, concern, key)
		}
		all[key] = last
	}
	return all
}

// listCalls reads the named calls of an instance from the database.
func listCalls(db Database, concern, key string) (calls []txnstate.NamedCall, _ error) {
	q := txnstate.CallQuery{Concern: concern, Key: key, Limit: pageCalls, MaxBytes: pageBytes}
	var bytes int64
	for {
		rows, err := db.LoadCalls(q)
		if err != nil {
			return nil, err
		}
		if len(rows) == 0 {
			return calls, nil
		}
		for _, row := range rows {
			t := &rkcyv1.Transaction{}
			if err := codec.UnmarshalUntrusted(row.Txn, t); err != nil {
				return nil, txn.Errorf(errcode.DataLoss, "the scheduled call %q of %s %q cannot be decoded: %w",
					row.Name, concern, key, err)
			}
			switch id, _ := txnstate.IDFromBytes(t.GetId()); {
			case t.GetScheduled().GetEndsWithInstance():
				calls = append(calls, txnstate.NamedCall{Name: row.Name, Order: row.Order, Quota: txnstate.QuotaOf(t), Txn: t})
				bytes += txnstate.CallBytes(t)
			case row.Name != id.String(): // a call without a name has its id in that place
				calls = append(calls, txnstate.NamedCall{Name: row.Name, Order: row.Order, Quota: txnstate.QuotaOf(t)})
			}
		}
		if bytes > maxListedBytes {
			return nil, txnstate.ErrTooLarge("list of the instance's scheduled calls", int(bytes), maxListedBytes)
		}
		q.From = rows[len(rows)-1].Order.Next()
	}
}

package memstore

import (
	"bytes"
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Calls is a table of scheduled calls. The zero value is empty.
type Calls struct {
	byName map[callName]*rkcyv1.Transaction
}

type callName struct{ concern, key, name string }

// Apply applies a Pending record of a Concern, if it belongs to a scheduled call. p may be nil.
func (c *Calls) Apply(concern string, p *rkcyv1.Pending) {
	if p.GetName() == "" {
		return
	}
	if c.byName == nil {
		c.byName = map[callName]*rkcyv1.Transaction{}
	}
	name := callName{concern, p.GetKey(), p.GetName()}
	delete(c.byName, name)
	if p.GetNext() != nil {
		c.byName[name] = p.GetNext().GetVisit().GetTxn()
	}
}

// All returns the calls of all Concerns, in order. The caller must not modify them.
func (c *Calls) All() (all []*rkcyv1.Transaction) {
	for _, call := range c.byName {
		all = append(all, call)
	}
	slices.SortFunc(all, func(a, b *rkcyv1.Transaction) int {
		return cmp.Or(txnstate.OrderOf(a).Compare(txnstate.OrderOf(b)), bytes.Compare(a.GetId(), b.GetId()))
	})
	return all
}

// Load returns the calls that q selects.
func (c *Calls) Load(q txnstate.CallQuery) (rows []txnstate.StoredCall, err error) {
	selected := func(call *rkcyv1.Transaction) bool {
		if q.ID != (txn.ID{}) {
			return bytes.Equal(call.GetId(), q.ID[:])
		}
		hasKey := q.Key == "" || q.Key == call.GetScheduled().GetKey()
		return hasKey && !txnstate.OrderOf(call).Before(q.From)
	}
	var size int64
	for _, call := range c.All() {
		s := call.GetScheduled()
		if q.Concern != "" && s.GetConcern() != q.Concern || !selected(call) {
			continue
		}
		row := txnstate.StoredCall{Order: txnstate.OrderOf(call), Key: s.GetKey(), Name: s.GetName()}
		if !q.KeysOnly {
			size += txnstate.CallBytes(call)
			row.Txn, err = proto.Marshal(call)
		}
		rows = append(rows, row)
		if err != nil || len(rows) == q.Limit || !q.KeysOnly && size >= q.MaxBytes {
			break
		}
	}
	return rows, err
}

// Totals summarizes the calls by Concern.
func (c *Calls) Totals() map[string]txnstate.CallTotals {
	all, sizes := map[string]txnstate.CallTotals{}, map[[2]string]int64{}
	for name, call := range c.byName {
		totals, known := all[name.concern]
		if !known {
			totals.OverQuota = map[string]bool{}
		}
		totals.Calls++
		user := txnstate.QuotaOf(call)
		owner := [2]string{name.concern, user}
		sizes[owner] += txnstate.CallBytes(call)
		if user != "" && sizes[owner] > txnstate.UserCallBytes {
			totals.OverQuota[user] = true
		}
		all[name.concern] = totals
	}
	return all
}

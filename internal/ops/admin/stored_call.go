package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

const (
	// callQueries limits the queries for one page of a list. No index serves most filters, so a page could otherwise
	// read every scheduled call.
	callQueries = 10
	// callQueryBytes limits the result of one query.
	callQueryBytes = 4 << 20
	// callTotalsTimeout is how long a list waits for the first answer of the database.
	callTotalsTimeout = 5 * time.Second
)

// errNoCalls is the warning of an incomplete list. It omits the database's error, which can reveal an address.
var errNoCalls = errors.New("this lacks the scheduled calls that are only in the primary database, because that cannot be read")

// callPosition is a place in the list of all stored calls. The zero value is its beginning.
type callPosition struct {
	concern string
	order   txnstate.CallOrder
}

// callPageFormat is the format of a page token that holds a callPosition. Other tokens are plain numbers.
const callPageFormat = "%d.%d.%s"

func (p callPosition) token() string {
	return fmt.Sprintf(callPageFormat, p.order.DueMs, p.order.Position, p.concern)
}

func parseCallToken(token string) (p callPosition, ok bool) {
	_, err := fmt.Sscanf(token, callPageFormat, &p.order.DueMs, &p.order.Position, &p.concern)
	return p, err == nil
}

// callList reads the stored calls that match a filter, by Concern and due time. It serves one request.
type callList struct {
	types  Types
	reader logreader.Reader
	filter *adminv1.ListTransactionsRequest
	// listed is the set of IDs of the calls that are in the state topics, and must not appear again.
	listed map[string]bool
	// changes is nil until the first query.
	changes logreader.CallChanges

	// concerns lists the Concerns that have calls left to read, and from is the position in the first of them.
	concerns []string
	from     txnstate.CallOrder
	// estimate is the number of matches on all pages, or 0 if the totals of the database do not tell.
	estimate int
}

// openCalls returns the stored calls from a position on, apart from those among waits, which is the result of listWaits
// for the same filter. It returns errNoCalls if the database cannot be read. The list is then empty.
func (l *platformLog) openCalls(
	ctx context.Context, filter *adminv1.ListTransactionsRequest, waits []*adminv1.WaitingTransaction, at callPosition,
) (*callList, error) {
	c := &callList{types: l.cfg.Types, reader: l.reader, filter: filter, listed: map[string]bool{}}
	delayed := len(filter.GetStates()) == 0 || slices.Contains(filter.GetStates(), logreader.StateDelayed)
	if !delayed || filter.GetError() != "" { // no stored call can match
		return c, nil
	}
	if l.reader.Calls == nil {
		return c, errNoCalls
	}
	ctx, cancel := context.WithTimeout(ctx, callTotalsTimeout)
	defer cancel()
	totals, err := l.reader.Calls.CallTotals(ctx)
	if err != nil {
		return c, errNoCalls
	}
	for _, w := range waits {
		if w.GetScheduledCall() != "" {
			c.listed[w.GetTxnId()] = true
		}
	}
	all := 0
	for _, concern := range slices.Sorted(maps.Keys(totals)) {
		if filter.GetConcern() != "" && filter.GetConcern() != concern {
			continue
		}
		all += int(totals[concern].Calls)
		if concern == at.concern {
			c.from = at.order
		}
		if concern >= at.concern {
			c.concerns = append(c.concerns, concern)
		}
	}
	if filter.GetKey()+filter.GetFunction()+strings.TrimPrefix(filter.GetScheduledCall(), "*") == "" && filter.GetOlderThanMs() == 0 {
		c.estimate = max(all-len(c.listed), 0)
	}
	return c, nil
}

// withCalls returns the result of listWaits, followed by the first n stored calls that match. Unless thorough is set, it
// does not search far for them. If it returns errNoCalls, the result is valid but incomplete.
func (s *transactionAPI) withCalls(
	ctx context.Context, filter *adminv1.ListTransactionsRequest, n int, thorough bool,
) ([]*adminv1.WaitingTransaction, error) {
	found, err := s.listWaits(ctx, filter)
	if err != nil {
		return nil, err
	}
	log, err := s.openLog()
	if err != nil {
		return nil, err
	}
	defer log.close()
	calls, err := log.openCalls(ctx, filter, found, callPosition{})
	for more := err == nil; more; more = err == nil && thorough && n > 0 && calls.token() != "" {
		var stored []*adminv1.WaitingTransaction
		stored, err = calls.read(ctx, n)
		found = append(found, stored...)
		n -= len(stored)
	}
	return found, err
}

// token returns the page token with which the list continues, or "" if it has ended.
func (c *callList) token() string {
	if len(c.concerns) == 0 {
		return ""
	}
	return callPosition{c.concerns[0], c.from}.token()
}

// read returns up to n more calls. It may return fewer although the list has not ended. It returns errNoCalls, and the
// calls that it has found, if the database cannot be read.
func (c *callList) read(ctx context.Context, n int) (found []*adminv1.WaitingTransaction, err error) {
	for queries := 0; len(c.concerns) > 0 && queries < callQueries; {
		if c.changes == nil {
			c.changes, err = c.reader.CallChanges(ctx)
			if err != nil {
				return nil, err
			}
		}
		rows, err := c.reader.Calls.LoadCalls(ctx, txnstate.CallQuery{
			Concern: c.concerns[0], Key: c.filter.GetKey(), From: c.from, Limit: MaxPage, MaxBytes: callQueryBytes,
		})
		if err != nil {
			c.concerns = nil // a client would otherwise keep asking for the next page
			return found, errNoCalls
		}
		if len(rows) == 0 {
			c.concerns, c.from = c.concerns[1:], txnstate.CallOrder{}
			continue
		}
		queries++
		for _, row := range rows {
			w, err := c.match(row)
			if err != nil {
				return nil, err
			}
			if w != nil && len(found) == n { // the next page begins with this call
				return found, nil
			}
			if w != nil {
				found = append(found, w)
			}
			c.from = row.Order.Next()
		}
	}
	return found, nil
}

// match converts a row of the current Concern, or returns nil if the list omits it.
func (c *callList) match(row txnstate.StoredCall) (match *adminv1.WaitingTransaction, err error) {
	w, err := c.reader.Log.Layout().StoredWait(row)
	if err != nil {
		return nil, err
	}
	current := !c.listed[w.ID.String()] && !c.changes.Supersedes(w)
	if described := c.types.describeWait(w); current && matchesWait(c.filter, described, time.Now().UnixMilli()) {
		match = described
	}
	return match, nil
}

package history

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Instance names one, and Command that of a Concern.
type (
	Instance struct{ Concern, Key string }
	Command  struct{ Concern, Name string }
)

// Query says which transactions are wanted. What is not set is any.
type Query struct {
	// Ended since the one, and before the other.
	Since, Until time.Time
	// With a step on one of these instances, and one of one of these commands.
	Instances []Instance
	Commands  []Command
	// ID, where set, is that of one that is wanted, too, whatever it is about.
	ID      txn.ID
	Request string
	Caller  string
	States  []string
	// With all of these words in the code and message of its error.
	Error string
	// That took so long or longer.
	Least time.Duration
	// Limit is how many at most, and After the last one of the page before.
	Limit int
	After Place
}

// Place is where a transaction is in the order of a search: the last that ended is first.
type Place struct {
	Ended time.Time
	ID    txn.ID
}

// before reports whether a place comes before another one.
func (p Place) before(other Place) bool {
	if !p.Ended.Equal(other.Ended) {
		return p.Ended.After(other.Ended)
	}
	return strings.Compare(string(p.ID[:]), string(other.ID[:])) > 0
}

// Ended is an ended transaction.
type Ended struct {
	Place
	State string
	// Txn is empty if the transaction repeats another one.
	Answer *rkcyv1.Response
	Txn    *rkcyv1.Transaction
}

// terms returns the terms of which a transaction has all, and groups of which it has one.
func (q Query) terms() (all []int64, groups [][]int64) {
	if q.Request != "" {
		all = append(all, term(termRequest, strings.ToLower(q.Request)))
	}
	if q.Caller != "" {
		all = append(all, term(termCaller, q.Caller))
	}
	for _, w := range words(q.Error) {
		all = append(all, term(termError, w))
	}
	for _, d := range slices.Backward(slow()) {
		if q.Least >= d {
			all = append(all, term(termSlow, d.String()))
			break
		}
	}
	group := func(terms []int64) {
		if len(terms) == 1 {
			all = append(all, terms...)
		} else if len(terms) > 1 {
			groups = append(groups, terms)
		}
	}
	about := termsOf(q.Instances, func(i Instance) int64 { return term(termInstance, i.Concern, i.Key) })
	if q.ID != (txn.ID{}) {
		about = append(about, term(termID, q.ID[:]))
	}
	group(about)
	group(termsOf(q.Commands, func(c Command) int64 { return term(termCommand, c.Concern, c.Name) }))
	if !slices.Contains(q.States, Committed) {
		group(termsOf(q.States, func(s string) int64 { return term(termState, s) }))
	}
	return all, groups
}

func termsOf[T any](list []T, of func(T) int64) []int64 {
	out := make([]int64, len(list))
	for i, one := range list {
		out[i] = of(one)
	}
	return out
}

// having returns the conditions on what rows have, from a parameter on.
func having(all []int64, groups [][]int64) (where []string, args []any) {
	if len(all) > 0 {
		where, args = append(where, "terms @> $1"), append(args, all)
	}
	for _, g := range groups {
		args = append(args, g)
		where = append(where, fmt.Sprintf("terms && $%d", len(args)))
	}
	return where, args
}

// few is how many rows are put in order here.
const few = 2000

// rows are those that may have what is wanted, the latest first.
type rows struct {
	table *Table
	query Query
	where []string
	args  []any
	// list has all of them, if they are few. Else they are read in the order of the index on last,
	// behind a row, and there are so many that the next ones are near.
	list []rowAt
	many bool
	last rowAt
}

type rowAt struct {
	last time.Time
	id   int64
}

// rows looks for rows. The database would have to guess how many there are, and is often wrong: what is
// unique for an instance is in each of its rows.
func (t *Table) rows(ctx context.Context, q Query, all []int64, groups [][]int64) (*rows, error) {
	r := &rows{table: t, query: q}
	r.where, r.args = having(all, groups)
	if r.many = len(r.where) == 0; r.many {
		return r, nil
	}
	var at rowAt
	var first time.Time
	n := 0
	err := t.query(ctx, false, fmt.Sprintf("SELECT first, last, id FROM rkcy_ended WHERE %s LIMIT %d", strings.Join(r.where, " AND "), few+1), r.args, []any{&first, &at.last, &at.id}, func() error {
		n++
		if !at.last.Before(q.Since) && (q.Until.IsZero() || first.Before(q.Until)) && (q.After == Place{} || !first.After(q.After.Ended)) {
			r.list = append(r.list, at)
		}
		return nil
	})
	r.many = n > few
	slices.SortFunc(r.list, func(a, b rowAt) int { return cmp.Or(b.last.Compare(a.last), cmp.Compare(b.id, a.id)) })
	return r, err
}

// next gives take the next rows, n at most, and reports whether there may be others.
func (r *rows) next(ctx context.Context, n int, take func(last time.Time, transactions []byte) error) (more bool, err error) {
	var transactions []byte
	if !r.many {
		var ids []int64
		for _, at := range r.list[:min(n, len(r.list))] {
			ids = append(ids, at.id)
		}
		r.list = r.list[len(ids):]
		err := r.table.query(ctx, false, "SELECT last, transactions FROM rkcy_ended WHERE id = ANY($1) ORDER BY last DESC, id DESC", []any{ids}, []any{&r.last.last, &transactions},
			func() error { return take(r.last.last, transactions) })
		return len(r.list) > 0, err
	}
	where, args := slices.Clone(r.where), slices.Clone(r.args)
	add := func(condition string, value any) {
		args = append(args, value)
		where = append(where, fmt.Sprintf(condition, len(args)))
	}
	if !r.query.Since.IsZero() {
		add("last >= $%d", r.query.Since)
	}
	if !r.query.Until.IsZero() {
		add("first < $%d", r.query.Until)
	}
	if r.query.After != (Place{}) {
		add("first <= $%d", r.query.After.Ended)
	}
	if !r.last.last.IsZero() {
		add("last <= $%d", r.last.last)
		add("(last < $"+strconv.Itoa(len(args))+" OR id < $%d)", r.last.id)
	}
	sql := "SELECT last, id, transactions FROM rkcy_ended"
	if len(where) > 0 {
		sql += " WHERE " + strings.Join(where, " AND ")
	}
	got := 0
	err = r.table.query(ctx, true, fmt.Sprintf("%s ORDER BY last DESC, id DESC LIMIT %d", sql, n), args, []any{&r.last.last, &r.last.id, &transactions}, func() error {
		got++
		return take(r.last.last, transactions)
	})
	return got == n, err
}

// Search returns ended transactions, the latest first, and where the next page begins: after the
// zero Place there is none.
func (t *Table) Search(ctx context.Context, q Query) (list []Ended, next Place, err error) {
	all, groups := q.terms()
	s := search{Query: q, all: all, groups: groups}
	r, err := t.rows(ctx, q, all, groups)
	for n := 4; err == nil; n = min(2*n, 64) { // a row has many transactions, mostly enough
		var more bool
		if more, err = r.next(ctx, n, s.take); err != nil {
			break
		}
		if !more {
			slices.SortFunc(s.found, compare)
			s.sorted = len(s.found)
		}
		if s.sorted > q.Limit {
			next = s.found[q.Limit-1].Place
		}
		if s.sorted > q.Limit || !more {
			list, err = t.latest(ctx, s.found[:min(s.sorted, q.Limit)])
			return list, next, err
		}
	}
	return nil, next, err
}

func compare(a, b Ended) int {
	if a.before(b.Place) {
		return -1
	}
	return 1
}

// search is one that goes on.
type search struct {
	Query
	all    []int64
	groups [][]int64
	// found are in order, of which no other comes before the first ones, sorted in number.
	found  []Ended
	sorted int
}

// take looks through a row, of which last is the end of the last one.
func (s *search) take(last time.Time, transactions []byte) error {
	slices.SortFunc(s.found, compare)
	for s.sorted < len(s.found) && s.found[s.sorted].Ended.After(last) {
		s.sorted++
	}
	if s.sorted > s.Limit {
		return nil
	}
	var terms []int64
	return each(transactions, func(response []byte) error {
		terms = terms[:0]
		e, err := read(response, time.Time{}, func(t int64) { terms = append(terms, t) })
		if err != nil || !s.wants(e, terms) {
			return err
		}
		found, err := decode(e, response)
		s.found = append(s.found, found)
		return err
	})
}

func (s *search) wants(e entry, terms []int64) bool {
	has := func(t int64) bool { return slices.Contains(terms, t) }
	at := Place{e.ended, e.id}
	return (s.Since.IsZero() || !e.ended.Before(s.Since)) && (s.Until.IsZero() || e.ended.Before(s.Until)) && (s.After == Place{} || s.After.before(at)) &&
		e.took() >= s.Least && (len(s.States) == 0 || slices.Contains(s.States, e.state)) &&
		!slices.ContainsFunc(s.all, func(t int64) bool { return !has(t) }) && !slices.ContainsFunc(s.groups, func(g []int64) bool { return !slices.ContainsFunc(g, has) })
}

func decode(e entry, response []byte) (Ended, error) {
	out := Ended{Place: Place{e.ended, e.id}, State: e.state, Answer: &rkcyv1.Response{}, Txn: &rkcyv1.Transaction{}}
	err := proto.Unmarshal(response, out.Answer)
	if err == nil {
		err = proto.Unmarshal(out.Answer.GetTxn(), out.Txn)
	}
	return out, err
}

// latest leaves out sagas that were stuck and have ended since.
func (t *Table) latest(ctx context.Context, list []Ended) ([]Ended, error) {
	out := list[:0]
	for _, e := range list {
		if e.State == Stuck {
			if now, _, err := t.Find(ctx, e.ID); err != nil {
				return nil, err
			} else if now.State != Stuck {
				continue
			}
		}
		out = append(out, e)
	}
	return out, nil
}

// Find returns one transaction; false if it is not there.
func (t *Table) Find(ctx context.Context, id txn.ID) (found Ended, ok bool, err error) {
	var transactions []byte
	err = t.query(ctx, false, "SELECT transactions FROM rkcy_ended WHERE terms @> $1", []any{[]int64{term(termID, id[:])}}, []any{&transactions}, func() error {
		return each(transactions, func(response []byte) error {
			e, err := read(response, time.Time{}, func(int64) {})
			if err != nil || e.id != id || ok && e.ended.Before(found.Ended) {
				return err
			}
			ok = true
			found, err = decode(e, response)
			return err
		})
	})
	return found, ok, err
}

// Responses returns all recorded responses with the id of a transaction.
func (t *Table) Responses(ctx context.Context, id txn.ID) (all []*rkcyv1.Response, err error) {
	var transactions []byte
	err = t.query(ctx, false, "SELECT transactions FROM rkcy_ended WHERE terms @> $1", []any{[]int64{term(termID, id[:])}}, []any{&transactions}, func() error {
		return each(transactions, func(response []byte) error {
			if e, err := read(response, time.Time{}, func(int64) {}); err != nil || e.id != id {
				return err
			}
			r := &rkcyv1.Response{}
			all = append(all, r)
			return proto.Unmarshal(response, r)
		})
	})
	return all, err
}

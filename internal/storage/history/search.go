package history

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Instance identifies an instance, and Command a command of a Concern.
type (
	Instance struct{ Concern, Key string }
	Command  struct{ Concern, Name string }
)

// Query selects transactions. A field with the zero value matches all transactions.
type Query struct {
	// Since (inclusive) and Until (exclusive) bound the time at which the transaction ended.
	Since, Until time.Time
	// Instances matches transactions with a step on any of these instances.
	Instances []Instance
	// Commands matches transactions with a step that runs any of these commands.
	Commands []Command
	// Functions matches transactions that call any of these functions, directly or as the step of a saga.
	Functions []string
	// ID, if set, also matches the transaction with this ID, even if it has no step on any of
	// Instances.
	ID      txn.ID
	Request string
	Caller  string
	States  []string
	// Error matches transactions whose error code and message contain all of these words.
	Error string
	// Least is the minimum duration of the transaction.
	Least time.Duration
	// Limit is the page size. It must be positive.
	Limit int
	// After is the position after which the page starts. Use the Place that Search returned with
	// the previous page.
	After Place
}

// Place is a transaction's position in search results, which are ordered by end time and then ID,
// newest first.
type Place struct {
	Ended time.Time
	ID    txn.ID
}

// before reports whether p precedes the other place in search results.
func (p Place) before(other Place) bool {
	if !p.Ended.Equal(other.Ended) {
		return p.Ended.After(other.Ended)
	}
	return strings.Compare(string(p.ID[:]), string(other.ID[:])) > 0
}

// Ended is a finished transaction.
type Ended struct {
	Place
	State  string
	Answer *rkcyv1.Response
	// Txn is empty if the request was a retry that received the result of an earlier transaction
	// with the same idempotency key.
	Txn *rkcyv1.Transaction
}

// The terms method returns the search terms for q, as a list of required terms and a list of groups of
// alternatives. A matching transaction has every required term, and at least one term from each group.
func (q Query) terms() (all []int64, groups [][]int64) {
	if q.Request != "" {
		all = append(all, term(termRequest, strings.ToLower(q.Request)))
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
		about = append(about, idTerm(q.ID))
	}
	group(about)
	if q.Caller != "" { // an owner field has the name without its kind, and the name may itself have a colon
		kinds := []string{"", "jwt:", "key:", "certificate:", "schedule:", "source:"}
		group(termsOf(kinds, func(kind string) int64 { return term(termCaller, kind+q.Caller) }))
	}
	group(termsOf(q.Commands, func(c Command) int64 { return term(termCommand, c.Concern, c.Name) }))
	group(termsOf(q.Functions, func(name string) int64 { return term(termFunction, name) }))
	if !slices.Contains(q.States, logreader.StateCommitted) {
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

// having returns the SQL conditions for the terms and their arguments, numbered from $1.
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

// maxSortedRows is the maximum number of candidate rows that are sorted in memory.
const maxSortedRows = 2000

// rows iterates over the rows that may contain matches, newest first.
type rows struct {
	table *Table
	query Query
	where []string
	args  []any
	// list holds the remaining candidates, unless many is set.
	list []rowAt
	// many is true if there are too many candidates to sort in memory. The index on the "last"
	// column is then scanned in order, which is efficient because many rows match.
	many bool
	// last is the most recently read row.
	last rowAt
}

type rowAt struct {
	last time.Time
	id   int64
}

// The rows method returns an iterator over the table rows that have the given search terms. It fetches up to
// maxSortedRows+1 candidates to choose between sorting them in memory and scanning the table in time order. The
// choice is not left to PostgreSQL's planner, whose estimates are often wrong here: a term that looks unique, such
// as an instance's, occurs in every row that involves the instance.
func (t *Table) rows(ctx context.Context, q Query, all []int64, groups [][]int64) (*rows, error) {
	r := &rows{table: t, query: q}
	r.where, r.args = having(all, groups)
	r.many = len(r.where) == 0
	if r.many {
		return r, nil
	}
	var at rowAt
	var first time.Time
	n := 0
	err := t.query(ctx, false, fmt.Sprintf("SELECT first, last, id FROM rkcy_outcome WHERE %s LIMIT %d",
		strings.Join(r.where, " AND "), maxSortedRows+1), r.args, []any{&first, &at.last, &at.id}, func() error {
		n++
		if !at.last.Before(q.Since) && (q.Until.IsZero() || first.Before(q.Until)) && (q.After == Place{} || !first.After(q.After.Ended)) {
			r.list = append(r.list, at)
		}
		return nil
	})
	r.many = n > maxSortedRows
	slices.SortFunc(r.list, func(a, b rowAt) int { return cmp.Or(b.last.Compare(a.last), cmp.Compare(b.id, a.id)) })
	return r, err
}

// next passes up to n more rows to the take function, and reports whether further rows may exist.
func (r *rows) next(ctx context.Context, n int, take func(last time.Time, transactions []byte) error) (more bool, err error) {
	var transactions []byte
	if !r.many {
		var ids []int64
		for _, at := range r.list[:min(n, len(r.list))] {
			ids = append(ids, at.id)
		}
		r.list = r.list[len(ids):]
		err := r.table.query(ctx, false, "SELECT last, records FROM rkcy_outcome WHERE id = ANY($1) ORDER BY last DESC, id DESC",
			[]any{ids}, []any{&r.last.last, &transactions}, func() error { return take(r.last.last, transactions) })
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
	sql := "SELECT last, id, records FROM rkcy_outcome"
	if len(where) > 0 {
		sql += " WHERE " + strings.Join(where, " AND ")
	}
	got := 0
	err = r.table.query(ctx, true, fmt.Sprintf("%s ORDER BY last DESC, id DESC LIMIT %d", sql, n), args,
		[]any{&r.last.last, &r.last.id, &transactions}, func() error {
			got++
			return take(r.last.last, transactions)
		})
	return got == n, err
}

// Search returns a page of finished transactions, newest first. It also returns the value of
// Query.After for the next page, or the zero Place if this page is the last.
func (t *Table) Search(ctx context.Context, q Query) (list []Ended, next Place, err error) {
	if q.Limit <= 0 {
		return nil, next, txn.Errorf(errcode.InvalidArgument, "history: the page size is %d; it must be positive", q.Limit)
	}
	all, groups := q.terms()
	s := search{Query: q, all: all, groups: groups, seen: map[entry]bool{}}
	r, err := t.rows(ctx, q, all, groups)
	for n := 4; err == nil; n = min(2*n, 64) { // a row holds many transactions, so a few rows usually suffice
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
			list, err = t.dropSuperseded(ctx, s.found[:min(s.sorted, q.Limit)])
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

// search is the state of a running Search.
type search struct {
	Query
	all    []int64
	groups [][]int64
	// seen identifies the matches. A storage worker that restarts may store a block twice.
	seen map[entry]bool
	// found holds the matches so far.
	found []Ended
	// sorted is the number of leading matches whose order is final: no unread row can hold a newer
	// match.
	sorted int
}

// take adds the matching transactions of one row to s.found. The time argument is the latest end
// time in the row.
func (s *search) take(last time.Time, transactions []byte) error {
	slices.SortFunc(s.found, compare)
	for s.sorted < len(s.found) && s.found[s.sorted].Ended.After(last) {
		s.sorted++
	}
	if s.sorted > s.Limit {
		return nil
	}
	return each(transactions, func(e entry, terms []int64, response []byte) error {
		if e.id != s.ID { // other transactions share its term
			terms = slices.DeleteFunc(terms, func(t int64) bool { return t == idTerm(e.id) })
		}
		if !s.wants(e, terms) || s.seen[e] {
			return nil
		}
		s.seen[e] = true
		r := &rkcyv1.Response{}
		if err := proto.Unmarshal(response, r); err != nil {
			return err
		}
		found, err := newEnded(Place{e.ended, e.id}, r)
		s.found = append(s.found, found)
		return err
	})
}

func (s *search) wants(e entry, terms []int64) bool {
	has := func(t int64) bool { return slices.Contains(terms, t) }
	at := Place{e.ended, e.id}
	return (s.Since.IsZero() || !e.ended.Before(s.Since)) && (s.Until.IsZero() || e.ended.Before(s.Until)) &&
		(s.After == Place{} || s.After.before(at)) &&
		e.took() >= s.Least && (len(s.States) == 0 || slices.Contains(s.States, e.rank.State())) &&
		!slices.ContainsFunc(s.all, func(t int64) bool { return !has(t) }) &&
		!slices.ContainsFunc(s.groups, func(g []int64) bool { return !slices.ContainsFunc(g, has) })
}

func newEnded(at Place, r *rkcyv1.Response) (Ended, error) {
	e := Ended{Place: at, State: logreader.RankOf(r).State(), Answer: r, Txn: &rkcyv1.Transaction{}}
	return e, proto.Unmarshal(r.GetTxn(), e.Txn)
}

// dropSuperseded removes the error responses that are not their transaction's outcome. These are
// the earlier responses of a stuck saga that has since responded again, and the rejections of
// duplicate requests.
func (t *Table) dropSuperseded(ctx context.Context, list []Ended) ([]Ended, error) {
	outcomes := map[txn.ID]*logreader.Outcome{}
	for _, e := range list {
		if logreader.RankOf(e.Answer) < logreader.RankAborted {
			outcomes[e.ID] = &logreader.Outcome{}
		}
	}
	if err := t.AddResponses(ctx, outcomes); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(list, func(e Ended) bool {
		o := outcomes[e.ID]
		return o != nil && (o.Rank() != logreader.RankOf(e.Answer) || !o.Time.Equal(e.Ended))
	}), nil
}

// AddResponses adds the recorded responses of the given transactions to their outcomes.
func (t *Table) AddResponses(ctx context.Context, outcomes map[txn.ID]*logreader.Outcome) error {
	if len(outcomes) == 0 {
		return nil
	}
	var records []byte
	terms := termsOf(slices.Collect(maps.Keys(outcomes)), idTerm)
	return t.query(ctx, false, "SELECT records FROM rkcy_outcome WHERE terms && $1", []any{terms}, []any{&records}, func() error {
		entries, err := Unpack(records)
		if err != nil {
			return err
		}
		return logreader.AddEntries(outcomes, entries)
	})
}

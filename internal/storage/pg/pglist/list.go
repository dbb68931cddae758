package pglist

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// pageBytes is the size above which a page ends early.
const pageBytes = 2 << 20

// The limits of Request.OrderBy. Each term costs a subquery.
const (
	maxOrderBytes = 1 << 10
	maxOrderTerms = 16
	// maxRepeatedComparisons limits the comparisons in all subqueries, each of which repeats the filter. A prepared
	// statement with that many takes 2 MiB of PostgreSQL's memory.
	maxRepeatedComparisons = 1200
)

// cancelGrace is the time that the server has to cancel a list, before the edge closes the connection.
const cancelGrace = time.Second

// Lister runs the queries that clients ask for: lists, the scans of live lists, and the application's SQL.
type Lister struct {
	DB      *pgxpool.Pool
	Binding *pgtable.Binding
	// Own lacks the fields of other releases, which the program's visibility rules do not cover.
	Own     *pgtable.Set
	Timeout time.Duration
	Scans   Scans
	// MinMatchLimit is the constant of that name, except in tests.
	MinMatchLimit float64
}

// Read calls fn with a read-only transaction that sees one state of the database. If complete is
// true, it fails with errcode.Unavailable if that state has rejected rows.
func (l *Lister) Read(ctx context.Context, complete bool, fn func(pgx.Tx) error) error {
	return l.Binding.InSnapshot(ctx, l.DB, l.Own, complete, fn)
}

// List returns a page of instances from the tables. It returns the same errors as Load, errcode.InvalidArgument for an
// invalid request, and errcode.Unavailable if a rejected row could affect the page.
func (l *Lister) List(ctx context.Context, in Request) (*Page, error) {
	tbl, err := l.table(in.Concern)
	if err != nil {
		return nil, err
	}
	in.PageToken, err = openToken(l.Binding.Log.Load(), in.Caller, in.PageToken)
	if err != nil {
		return nil, err
	}
	if in.Count || in.NewestFirst {
		err = l.withTimeout(ctx, func(ctx context.Context, conn *pgxpool.Conn) (err error) {
			in.size, err = countRows(ctx, conn, pgtable.NameOf(tbl.Mapping))
			return err
		})
		if err != nil {
			return nil, listError(in, err)
		}
	}
	began := time.Now()
	q, err := Compile(tbl, in)
	budget.From(ctx).ChargeSince(began) // a long filter takes milliseconds, and its request may never get a connection
	if err != nil {
		return nil, err
	}
	var page *Page
	read := func(ctx context.Context, db pgtable.Querier) error {
		if err = l.checkPlan(ctx, db, q, in); err != nil {
			return err
		}
		var rejected map[string]*rkcyv1.Instance
		work := l.preamble(q, in)
		queueRejected(work, in.Concern, &rejected)
		if page, err = q.read(ctx, db, work); err == nil && in.Caller.EndUser {
			page, err = q.visible(ctx, db, in, page)
		}
		if err != nil {
			return err
		}
		return q.checkUnaffected(in, page, rejected)
	}
	switch {
	case in.Complete:
		err = l.Read(ctx, true, func(tx pgx.Tx) error { return read(ctx, tx) })
	case tbl.Tracked() || q.scope.inexact: // several queries must read from one snapshot
		err = l.withTimeout(ctx, func(ctx context.Context, conn *pgxpool.Conn) error {
			return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly},
				func(tx pgx.Tx) error { return read(ctx, tx) })
		})
	default:
		err = l.withTimeout(ctx, func(ctx context.Context, conn *pgxpool.Conn) error {
			db := inOneBatch{conn}
			defer db.end(ctx)
			return read(ctx, db)
		})
	}
	if err != nil {
		return nil, listError(in, err)
	}
	page.Size = in.size
	page.ByTime = q.byTime
	page.Next, err = sealToken(l.Binding.Log.Load(), in.Caller, page.Next)
	return page, err
}

func (l *Lister) table(concern string) (*pgtable.Table, error) {
	tbl := l.Own.Tables[concern]
	if tbl == nil {
		return nil, txn.Errorf(errcode.Unimplemented, "no mapping for the Concern %q", concern)
	}
	return tbl, nil
}

// withTimeout lends fn a connection for as long as a list may take. The server's timeout usually strikes first, which keeps
// the connection open. But it applies to each statement separately, and is not yet set while they are explained and prepared.
func (l *Lister) withTimeout(ctx context.Context, fn func(context.Context, *pgxpool.Conn) error) error {
	return l.DB.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		limited, cancel := context.WithTimeout(ctx, l.Timeout+cancelGrace)
		defer cancel()
		err := fn(limited, conn)
		expired := err != nil && limited.Err() != nil && ctx.Err() == nil
		if e, ok := errors.AsType[*pgconn.PgError](err); expired || (ok && e.Code == pgclient.QueryCanceled) {
			return txn.Errorf(errcode.DeadlineExceeded,
				"the list was canceled, because it may take at most %v; use a simpler filter or one that has an index, "+
					"or try again when the database is less busy", l.Timeout).With(errdetail.Field, "filter")
		}
		return err
	})
}

// checkPlan rejects a list that needs an index, unless in.Slow is set.
func (l *Lister) checkPlan(ctx context.Context, db pgtable.Querier, q *Query, in Request) error {
	if in.Slow {
		return nil
	}
	missing, err := l.Scans.missing(ctx, db, q)
	if missing != "" {
		return errScan(in.Concern, missing)
	}
	return err
}

// preamble returns the settings and checks that must precede the query in its transaction.
func (l *Lister) preamble(q *Query, in Request) *pgx.Batch {
	work := &pgx.Batch{}
	work.Queue(pgtable.StandardSettings)
	if !in.Complete { // a job counts all rows, however long that takes
		work.Queue(pgtable.ListLimits, strconv.FormatInt(quantity.CeilMs(l.Timeout), 10))
	}
	if slices.ContainsFunc(q.Mapping.Columns, func(c rkcyimpl.Column) bool { return c.Type == citext }) {
		work.Queue(pgtable.FindCitext)
	}
	l.Binding.QueueCheck(work, l.Own)
	q.QueueComplete(work)
	return work
}

func listError(in Request, err error) error {
	if _, ok := errors.AsType[*txn.Error](err); ok {
		return err
	}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && strings.HasPrefix(e.Code, "22") {
		if in.Caller.EndUser { // the message may quote any row
			return errFilter("a value cannot be compared with its field")
		}
		return txn.Errorf(errcode.InvalidArgument, "filter: %s", e.Message).With(errdetail.Field, "filter")
	}
	if cause, _ := pgtable.Diagnose(err); cause != "" { // such as a missing table during a restore, after which a retry succeeds
		return txn.Errorf(errcode.Unavailable, "the database cannot be read; try again later: %w", pgclient.Describe(err))
	}
	return pgtable.LoadError(in.Concern, err)
}

// Query is a Request compiled to SQL.
type Query struct {
	*pgtable.Table
	SQL    string
	Args   []any
	Orders []pgtype.Order
	filter filter
	scope  scope
	size   int
	// anyCollation is set for a job, which needs no particular order, and must be able to use any primary key.
	anyCollation bool
	// byTime is Page.ByTime.
	byTime bool
	// state is a hash of the request. Page tokens include it so that they cannot be used with a
	// different list.
	state string
}

func Compile(t *pgtable.Table, in Request) (*Query, error) {
	if t.Mapping.InsertOnly {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"%s cannot be listed%s", t.Mapping.Concern,
			staffnote.New("its table has no key; query table %s with SQL", pgtable.NameOf(t.Mapping)))
	}
	q := &Query{Table: t, filter: filter{table: t}, size: in.PageSize, anyCollation: in.Complete}
	switch {
	case q.size < 0:
		return nil, txn.Errorf(errcode.InvalidArgument, "page_size: %d is negative", q.size).With(errdetail.Field, "page_size")
	case q.size == 0:
		q.size = DefaultPageSize
	}
	q.size = min(q.size, MaxPageSize)
	where, err := q.filter.parse(in.Filter)
	if err != nil {
		return nil, err
	}
	if err := q.parseOrder(in.OrderBy); err != nil {
		return nil, err
	}
	// A filter on a secret would reveal it, one comparison at a time.
	if in.Masked || access.HasSecret(t.Mapping.New().ProtoReflect().Descriptor()) {
		if err := q.checkSensitive(); err != nil {
			return nil, err
		}
	}
	newestFirst := in.NewestFirst && in.OrderBy == ""
	if newestFirst {
		q.orderNewestFirst(in.size)
	}
	// The first page has only one subquery, but a list must not fail halfway.
	if n, limit := len(q.filter.named), maxRepeatedComparisons/q.maxRanges(); n > limit {
		return nil, errFilter("it has %d comparisons; with this order of %d fields, including the key, at most %d are allowed",
			n, len(q.Orders), limit)
	}
	if in.Caller.EndUser {
		allowed, err := q.restrict(in.Rules, in.Caller)
		if err != nil {
			return nil, err
		}
		where = and(where, allowed)
	}
	q.Args = q.filter.args
	bounds, err := q.keyRange(in.After, in.Last)
	if err != nil {
		return nil, err
	}
	where = and(where, bounds)
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %t", in.Concern, in.Filter, in.OrderBy, newestFirst))
	q.state = base64.RawURLEncoding.EncodeToString(sum[:9])
	after, err := q.parseToken(in.PageToken)
	if err != nil {
		return nil, err
	}
	q.SQL = q.selectPage(where, after)
	return q, nil
}

// selectPage returns the query for the first rows that meet a condition, and that follow the sort values in after unless
// it is nil. A nil value stands for NULL.
//
// In the order "score desc, id", the rows after (7, "b") are two ranges of an index: those with score = 7 and id > "b",
// and those with score < 7. The query merges one subquery for each range. With OR, PostgreSQL would start at the first
// row that has the score 7. So it would with a row comparison, if the directions differ or the filter names the score.
func (q *Query) selectPage(where string, after []*string) string {
	var columns, values, by []string
	var terms []pgtype.Order
	var bounds []string
	for i, o := range q.Orders {
		name := fmt.Sprint("rkcy_sort", i)
		columns = append(columns, q.collated(o)+" AS "+name)
		values = append(values, name+"::text AS value") // under its own name, ORDER BY would sort the text
		if q.filter.fixes(o.Path) && i < len(q.Orders)-1 {
			continue // all rows tie, so the term needs no range
		}
		terms, by = append(terms, o), append(by, name+o.Direction())
		switch {
		case after == nil:
		case after[i] == nil:
			bounds = append(bounds, null)
		default:
			// The subquery hides the value from the planner, which near the end of a range would rather sort all of it.
			bounds = append(bounds, "(SELECT "+parameter(&q.Args, *after[i], o.Type)+")")
		}
	}
	first := func(from, limit string) string {
		return fmt.Sprintf("%s ORDER BY %s LIMIT %s", from, strings.Join(by, ", "), limit)
	}
	subquery := func(where, limit string) string {
		all := fmt.Sprintf("SELECT *, %s FROM %s WHERE %s", strings.Join(columns, ", "), pgtable.NameOf(q.Mapping), cmp.Or(where, "true"))
		return "(" + first(all, limit) + ")"
	}
	size := strconv.Itoa(q.size + 1)
	var ranges []string
	if after == nil {
		ranges = append(ranges, subquery(where, size))
	}
	tied, limit := where, size
	for i, bound := range bounds {
		term := q.collated(terms[i])
		for _, later := range following(terms[i], term, bound) {
			ranges = append(ranges, subquery(and(tied, later), limit))
		}
		if bound == null {
			where = and(where, term+" IS NULL")
			tied = where
		} else {
			// Told that the term is constant, the planner would drop it from the order, and could walk the primary key instead.
			tied = and(where, fmt.Sprintf("%[1]s >= %[2]s AND %[1]s <= %[2]s", term, bound))
			where = and(where, term+" = "+bound)
		}
		// The planner takes a tie for a few rows, which it may as well sort. An unknown limit makes it read them in order.
		limit = "(SELECT " + size + ")"
	}
	return first(fmt.Sprintf("SELECT %s, %s FROM (%s) AS t",
		q.Selected, strings.Join(values, ", "), strings.Join(ranges, " UNION ALL ")), size)
}

// null is the bound of a page that ends with an unset value.
const null = "NULL"

// following returns a condition for each range of an index in which the expression of a term follows a bound. NULL is the
// lowest value, and no comparison finds it.
func following(o pgtype.Order, term, bound string) []string {
	switch {
	case bound == null && o.Desc:
		return []string{"false"} // a page needs at least one subquery
	case bound == null:
		return []string{term + " IS NOT NULL"}
	case o.Desc && o.Unset:
		return []string{term + " < " + bound, term + " IS NULL"}
	case o.Desc:
		return []string{term + " < " + bound}
	}
	return []string{term + " > " + bound}
}

// maxRanges returns the highest number of subqueries that a page can have.
func (q *Query) maxRanges() (n int) {
	for _, o := range q.Orders {
		n += len(following(o, o.SQL, "$1"))
	}
	return n
}

// collated returns the expression by which a term of the order sorts.
func (q *Query) collated(o pgtype.Order) string {
	if q.anyCollation {
		return o.SQL
	}
	return o.SQL + pgtype.Collation(o.Type)
}

// and returns the conjunction of two conditions, each of which may be empty.
func and(a, b string) string {
	if a == "" || b == "" {
		return a + b
	}
	return a + " AND " + b
}

func (q *Query) parseOrder(text string) (err error) {
	if len(text) > maxOrderBytes { // a live list keeps the text
		return errOrder(fmt.Errorf("it has %d bytes; at most %d are allowed", len(text), maxOrderBytes))
	}
	var key []*rkcyv1.Column
	for _, c := range q.Mapping.KeyColumns() {
		key = append(key, &rkcyv1.Column{Name: c.Name, Type: c.Type})
	}
	q.Orders, err = pgtype.OrderOf(q.Mapping.New().ProtoReflect().Descriptor(), text, key)
	if len(q.Orders) > maxOrderTerms {
		err = fmt.Errorf("it has %d fields, including the key; at most %d are allowed", len(q.Orders), maxOrderTerms)
	}
	for i := 0; i < len(q.Orders) && err == nil; i++ {
		_, err = columnOf(q.Table, q.Orders[i].Path)
	}
	if err != nil {
		return errOrder(err)
	}
	return nil
}

// orderNewestFirst replaces the order by key.
func (q *Query) orderNewestFirst(size Size) {
	q.byTime = !size.Estimated && !q.Mapping.Existing // an imported table has no such column
	if q.byTime {
		q.Orders = slices.Insert(q.Orders, 0, pgtype.Order{Path: pgtype.ColumnPath(rkcyimpl.TimeColumn, pgtype.TimestampTZ)})
	}
	for i := range q.Orders {
		q.Orders[i].Desc = true
	}
}

func errOrder(err error) error {
	return txn.Errorf(errcode.InvalidArgument, "order_by: %w", err).With(errdetail.Field, "order_by")
}

// pageToken identifies the last row of a page.
type pageToken struct {
	State string `json:"s"`
	// Values has nil for NULL.
	Values []*string `json:"v"`
}

func errPageToken() error {
	return txn.Errorf(errcode.InvalidArgument,
		"page_token: the token does not match this Concern, filter and order_by; start again without a token").
		With(errdetail.Field, "page_token")
}

// parseToken returns the sort values in a page token, or nil if it is empty.
func (q *Query) parseToken(text string) (values []*string, _ error) {
	if text == "" {
		return values, nil
	}
	var at pageToken
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err == nil {
		err = json.Unmarshal(raw, &at)
	}
	if err != nil || at.State != q.state || len(at.Values) != len(q.Orders) {
		return nil, errPageToken()
	}
	return at.Values, nil
}

// keyRange returns the condition for Request.After and Last.
func (q *Query) keyRange(after, last string) (where string, err error) {
	// Without statistics, PostgreSQL takes a pair of bounds for a narrow range, and sorts all of it. IS TRUE prevents that.
	for _, bound := range []struct{ key, format string }{{after, "(%s) > (%s)"}, {last, "((%s) <= (%s)) IS TRUE"}} {
		if bound.key == "" {
			continue
		}
		parts, err := txn.SplitKey(bound.key, len(q.Orders))
		if err != nil {
			return "", err
		}
		var names, values []string
		for i, o := range q.Orders {
			names, values = append(names, q.collated(o)), append(values, parameter(&q.Args, parts[i], o.Type))
		}
		where = and(where, fmt.Sprintf(bound.format, strings.Join(names, ", "), strings.Join(values, ", ")))
	}
	return where, nil
}

// read runs the statements in work and then the query, in one round trip.
func (q *Query) read(ctx context.Context, db pgtable.Querier, work *pgx.Batch) (*Page, error) {
	page, found := &Page{}, map[string]*pgtable.Loaded{}
	work.Queue(q.SQL, q.Args...).Query(func(rows pgx.Rows) (err error) {
		page.Instances, page.Next, err = q.collectPage(rows, found)
		return err
	})
	if err := db.SendBatch(ctx, work).Close(); err != nil {
		return nil, err
	}
	if q.Tracked() && len(page.Instances) > 0 {
		keys := make([]string, len(page.Instances))
		for i, item := range page.Instances {
			keys[i] = item.Key
		}
		if err := q.complete(ctx, db, keys, found); err != nil {
			return nil, err
		}
	}
	for i, item := range page.Instances {
		instance, err := q.Decode(item.Key, found[item.Key])
		if err != nil {
			return nil, err
		}
		page.Instances[i].Instance = instance
	}
	return page, nil
}

// collectPage reads the rows of one page into found. It returns their items in order, without
// instances, and the token of the next page, or "" if there is none.
func (q *Query) collectPage(rows pgx.Rows, found map[string]*pgtable.Loaded) (items []PageItem, next string, err error) {
	defer rows.Close()
	n, size := len(q.Mapping.Columns), 0
	for rows.Next() {
		// The query selects one row more than a page has, so a token is returned only if another page exists.
		if len(items) == q.size || size > pageBytes {
			if next, err = q.Token(items[len(items)-1].sort); err != nil {
				return nil, "", err
			}
			break
		}
		values, err := rows.Values()
		if err != nil {
			return nil, "", err
		}
		size += pgtable.SizeOf(values)
		platform := len(values) - len(q.Orders)
		key := q.Mapping.KeyOf(values)
		items = append(items, PageItem{Key: key, sort: values[platform:]})
		found[key] = &pgtable.Loaded{
			Values:   values[:n:n],
			Platform: values[n:platform:platform],
		}
	}
	rows.Close()
	return items, next, rows.Err()
}

func (q *Query) Token(values []any) (string, error) {
	at := pageToken{State: q.state}
	for _, v := range values {
		switch v := v.(type) {
		case nil:
			at.Values = append(at.Values, nil)
		case string:
			at.Values = append(at.Values, &v)
		default:
			return "", fmt.Errorf("unexpected sort value of type %T", v)
		}
	}
	raw, err := json.Marshal(at)
	return base64.RawURLEncoding.EncodeToString(raw), err
}

// complete reads the versions that the instances of an existing table have in another table.
func (q *Query) complete(ctx context.Context, db pgtable.Querier, keys []string, found map[string]*pgtable.Loaded) error {
	work := &pgx.Batch{}
	q.QueueVersions(work, keys, found)
	return db.SendBatch(ctx, work).Close()
}

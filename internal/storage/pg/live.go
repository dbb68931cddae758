package pg

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	selectFrontier    = `SELECT COALESCE(max(cut_number), 0), (SELECT frontier FROM ` + positionTable + `) FROM ` + positionTable
	selectAllRejected = `SELECT key, change FROM ` + rejectedTable + ` WHERE concern = $1`

	// maxLiveComparisons limits the filter of a live list, because an edge evaluates it for each change.
	maxLiveComparisons = 16
)

// Selection parses the filter and the sort order of a live list, and checks that the caller may use them. It does not
// access the database.
func (l *lister) Selection(in ListRequest) (s pgtype.Selection, err error) {
	tbl, err := l.own.tableOf(in.Concern)
	if err != nil {
		return s, err
	}
	q, err := tbl.query(in)
	if err != nil {
		return s, err
	}
	if n := len(q.filter.named); n > maxLiveComparisons {
		return s, errFilter("a live list allows %d comparisons, not %d", maxLiveComparisons, n)
	}
	s = pgtype.Selection{Concern: in.Concern, Where: in.Filter, OrderBy: in.OrderBy, New: tbl.mapping.New}
	md := s.New().ProtoReflect().Descriptor()
	s.Filter, err = pgtype.NewFilter(md, in.Filter)
	if err != nil {
		return s, errFilter("%w", err)
	}
	s.Sorter, err = pgtype.NewSorter(md, q.orders)
	if err != nil {
		return s, errOrder(err)
	}
	return s, nil
}

// Scan calls each for the instances of a live list, which s describes, until each returns false. It reads them from one
// state of the database, in pages of in.PageSize, and returns the cut number and the frontier of that state.
//
// The instances come in the order of s.Sorter, except for rejected changes. These come first, and supersede their rows.
// The database cannot filter them, so each also receives those that do not belong to the list. For an end user, the
// instances are not masked, and may include invisible ones.
func (l *lister) Scan(
	ctx context.Context, in ListRequest, s pgtype.Selection, each func(key string, instance *rkcyv1.Instance, rejected bool) bool,
) (at storageapi.Position, err error) {
	tbl, err := l.own.tableOf(in.Concern)
	if err != nil {
		return at, err
	}
	q, err := tbl.query(in)
	if err != nil {
		return at, err
	}
	if err := l.checkPlan(ctx, l.db, q, in); err != nil {
		return at, listError(in, err)
	}
	var rejected map[string]*rkcyv1.Instance
	work := l.preamble(q, in)
	work.Queue(selectFrontier).QueryRow(func(row pgx.Row) error { return row.Scan(&at.CutNumber, &at.Frontier) })
	work.Queue(selectAllRejected, in.Concern).Query(func(rows pgx.Rows) (err error) {
		rejected, err = collectRejected(rows)
		return err
	})
	err = pgx.BeginTxFunc(ctx, l.db, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		page, err := q.read(ctx, tx, work)
		if err != nil {
			return err
		}
		for _, key := range slices.Sorted(maps.Keys(rejected)) {
			if instance := rejected[key]; instance.GetVersion() > 0 && !each(key, instance, true) {
				return nil
			}
		}
		for {
			for _, i := range page.Instances {
				if _, superseded := rejected[i.Key]; !superseded && !each(i.Key, i.Instance, false) {
					return nil
				}
			}
			if page.Next == "" {
				return nil
			}
			in.PageToken, in.PageSize = page.Next, max(in.PageSize, refillRows)
			if q, err = tbl.query(in); err != nil {
				return err
			}
			if page, err = q.read(ctx, tx, &pgx.Batch{}); err != nil {
				return err
			}
		}
	})
	if err != nil {
		return at, listError(in, err)
	}
	return at, nil
}

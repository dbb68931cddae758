package pglist

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	selectFrontier = `SELECT COALESCE(max(cut_number), 0), (SELECT frontier FROM ` + pgtable.PositionTable + `) FROM ` +
		pgtable.PositionTable
	selectAllRejected = `SELECT key, change FROM ` + pgtable.RejectedTable + ` WHERE concern = $1`

	// MaxLiveComparisons limits the filter of a live list, because an edge evaluates it for each change.
	MaxLiveComparisons = 16
)

// Selection parses the filter and the sort order of a live list, and checks that the caller may use them. It does not
// access the database.
func (l *Lister) Selection(in Request) (s pgtype.Selection, err error) {
	tbl, err := l.Own.TableOf(in.Concern)
	if err != nil {
		return s, err
	}
	q, err := Compile(tbl, in)
	if err != nil {
		return s, err
	}
	if n := len(q.filter.named); n > MaxLiveComparisons {
		return s, errFilter("a live list allows %d comparisons, not %d", MaxLiveComparisons, n)
	}
	s = pgtype.Selection{Concern: in.Concern, Where: in.Filter, OrderBy: in.OrderBy, New: tbl.Mapping.New}
	md := s.New().ProtoReflect().Descriptor()
	s.Filter, err = pgtype.NewFilter(md, in.Filter)
	if err != nil {
		return s, errFilter("%w", err)
	}
	s.Sorter, err = pgtype.NewSorter(md, q.Orders)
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
func (l *Lister) Scan(
	ctx context.Context, in Request, s pgtype.Selection, each func(key string, instance *rkcyv1.Instance, rejected bool) bool,
) (at storageapi.Position, err error) {
	tbl, err := l.Own.TableOf(in.Concern)
	if err != nil {
		return at, err
	}
	q, err := Compile(tbl, in)
	if err != nil {
		return at, err
	}
	if err := l.checkPlan(ctx, l.DB, q, in); err != nil {
		return at, listError(in, err)
	}
	var rejected map[string]*rkcyv1.Instance
	work := l.preamble(q, in)
	work.Queue(selectFrontier).QueryRow(func(row pgx.Row) error { return row.Scan(&at.CutNumber, &at.Frontier) })
	queueRejected(work, in.Concern, &rejected)
	err = pgx.BeginTxFunc(ctx, l.DB, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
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
			if q, err = Compile(tbl, in); err != nil {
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

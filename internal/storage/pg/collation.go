package pg

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// probeCollation describes the collation of an expression, which the empty string v inherits. Its behavior is easier
// to test than its name, which depends on the provider and on the server's version.
const probeCollation = `SELECT v || 'B' < 'a' AND v || 'a-z' < 'aa' AND v || 'z' < 'é',
(SELECT collisdeterministic FROM pg_collation WHERE oid = pg_collation_for(v)::regcollation)
FROM COALESCE((SELECT %s::text FROM %s LIMIT 0), '') AS v`

// collations caches the collations of columns. The zero value is ready to use.
type collations struct {
	// known maps the names of a table and a column to a collation. All fields within a JSON column have the same.
	known sync.Map
}

type collation struct {
	bytewise, deterministic bool
	until                   time.Time
}

// check returns an error if the database compares text differently from s. The exception are key columns in
// the sort order, which every list has. It returns those for which the query must override the collation.
func (cs *collations) check(ctx context.Context, db querier, tbl *table, s pgtype.Selection) (override []string, err error) {
	refuse := func(clause string, p pgtype.Path) error {
		return txn.Errorf(errcode.FailedPrecondition,
			`%s: a live list compares text bytewise, but the database has another collation for %s; `+
				`give its column the collation "C", or use another field`,
			clause, p.Name).With(errdetail.Field, clause)
	}
	for _, p := range s.Filter.Paths {
		switch c, err := cs.of(ctx, db, tbl, p); {
		case err != nil:
			return nil, err
		case !c.deterministic, !c.bytewise && slices.Contains(s.Filter.Ranges, p):
			return nil, refuse("filter", p)
		}
	}
	for _, o := range s.Sorter.Order {
		switch c, err := cs.of(ctx, db, tbl, o.Path); {
		case err != nil:
			return nil, err
		case c.bytewise:
		case slices.ContainsFunc(tbl.mapping.KeyColumns(), func(key storage.Column) bool { return key.Name == o.In }):
			override = append(override, o.In)
		default:
			return nil, refuse("order_by", o.Path)
		}
	}
	return override, nil
}

// of returns the collation of a path. A type that has none counts as bytewise.
func (cs *collations) of(ctx context.Context, db querier, tbl *table, p pgtype.Path) (collation, error) {
	if !p.IsText() {
		return collation{bytewise: true, deterministic: true}, nil
	}
	key := [2]string{nameOf(tbl.mapping), p.In}
	cached, _ := cs.known.Load(key)
	c, _ := cached.(collation)
	if time.Now().Before(c.until) {
		return c, nil
	}
	if err := db.QueryRow(ctx, fmt.Sprintf(probeCollation, p.Bare, key[0])).Scan(&c.bytewise, &c.deterministic); err != nil {
		return c, err
	}
	c.until = time.Now().Add(planLife)
	cs.known.Store(key, c)
	return c, nil
}

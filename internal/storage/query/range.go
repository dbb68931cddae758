package query

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
)

// Extent returns the size of a job's run; see pg.Target.Extent. Like Matches and Range, it fails while the database has
// rejected rows, because it would miss their instances.
func (f *Database) Extent(ctx context.Context, concern string, filter pgtype.Condition) (pgtype.Extent, error) {
	return f.Target.Extent(ctx, concern, filter)
}

// Matches returns one page of the keys that match a filter; see pg.Target.Matches.
func (f *Database) Matches(
	ctx context.Context, concern string, filter pgtype.Condition, after, last string,
) (keys []string, more bool, err error) {
	return f.Target.Matches(ctx, concern, filter, after, last)
}

// Range calls each for one page of the instances whose keys are above after and at most last, in key order.
func (f *Database) Range(ctx context.Context, concern, after, last string, each func(key string, value []byte)) error {
	page, err := f.Target.List(ctx, pglist.Request{
		Concern: concern, PageSize: pglist.MaxPageSize, After: after, Last: last, Complete: true, Slow: true,
	})
	if err != nil {
		return err
	}
	for _, i := range page.Instances {
		each(i.Key, i.GetValue())
	}
	return nil
}

package query

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
)

// Extent returns the number of instances of a Concern, and the highest key, or "" if there is none. Like Range, it fails
// while the database has rejected rows, because it would miss their instances.
func (f *Database) Extent(ctx context.Context, concern string) (count uint64, last string, err error) {
	page, err := f.Target.List(ctx, pg.ListRequest{Concern: concern, PageSize: 1, Extent: true, Complete: true, Slow: true})
	if err != nil || len(page.Instances) == 0 {
		return 0, "", err
	}
	return page.Count, page.Instances[0].Key, nil
}

// Range calls each for one page of the instances whose keys are above after and at most last, in key order.
func (f *Database) Range(ctx context.Context, concern, after, last string, each func(key string, value []byte)) error {
	page, err := f.Target.List(ctx, pg.ListRequest{
		Concern: concern, PageSize: pg.MaxPageSize, After: after, Last: last, Complete: true, Slow: true,
	})
	if err != nil {
		return err
	}
	for _, i := range page.Instances {
		each(i.Key, i.GetValue())
	}
	return nil
}

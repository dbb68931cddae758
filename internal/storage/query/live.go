package query

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Live is a database as live lists use it. It implements live.Database.
type Live struct {
	// Target is nil if this process has no address for the database. Selection, which precedes all other calls, then fails.
	Target
}

// Selection calls pg.Target.Selection.
func (l Live) Selection(concern, filter, orderBy string, rules *access.Rules, caller txn.Caller) (pgtype.Selection, error) {
	if l.Target == nil {
		return pgtype.Selection{}, ErrNoDatabase()
	}
	return l.Target.Selection(pglist.Request{
		Concern: concern, Filter: filter, OrderBy: orderBy, Caller: caller, Rules: rules, Masked: !caller.EndUser,
	})
}

// Scan calls pg.Target.Scan.
func (l Live) Scan(
	ctx context.Context, s pgtype.Selection, pageSize int, rules *access.Rules, caller txn.Caller,
	each func(string, *rkcyv1.Instance, bool) bool,
) (storageapi.Position, error) {
	in := pglist.Request{
		Concern: s.Concern, Filter: s.Where, OrderBy: s.OrderBy, PageSize: pageSize, Caller: caller, Rules: rules,
	}
	return l.Target.Scan(ctx, in, s, each)
}

package pg

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
)

// meter is the tracer that charges a caller's budget for the time for which its request holds a connection. The wait
// for the connection is free, because other callers cause it.
type meter struct{}

// holderKey is the key of a holder in the custom data of its connection.
const holderKey = "rkcy.holder"

type holder struct {
	account budget.Account
	since   time.Time
}

// TraceAcquireEnd implements pgxpool.AcquireTracer.
func (meter) TraceAcquireEnd(ctx context.Context, _ *pgxpool.Pool, data pgxpool.TraceAcquireEndData) {
	if data.Conn != nil {
		data.Conn.PgConn().CustomData()[holderKey] = holder{budget.From(ctx), time.Now()}
	}
}

// TraceRelease implements pgxpool.ReleaseTracer.
func (meter) TraceRelease(_ *pgxpool.Pool, data pgxpool.TraceReleaseData) {
	h, _ := data.Conn.PgConn().CustomData()[holderKey].(holder)
	cost := time.Since(h.since)
	if data.Conn.IsClosed() { // canceling a query closes its connection, so a tiny deadline is not cheap
		cost += budget.ConnectionPrice
	}
	h.account.Charge(cost)
}

// TraceAcquireStart implements pgxpool.AcquireTracer.
func (meter) TraceAcquireStart(ctx context.Context, _ *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	return ctx
}

// TraceQueryStart implements pgx.QueryTracer.
func (meter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

// TraceQueryEnd implements pgx.QueryTracer.
func (meter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

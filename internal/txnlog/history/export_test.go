package history

import (
	"context"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Write records the responses in the given log records.
func (t *Table) Write(ctx context.Context, resent bool, records ...record.Record) error {
	list := make([]pendingEntry, len(records))
	for i, r := range records {
		var err error
		if list[i], err = entryOf(r.Value, r.Time); err != nil {
			return err
		}
		list[i].resent = resent
	}
	return t.write(ctx, list, nil)
}

// Plan returns PostgreSQL's plan for a query.
func (t *Table) Plan(ctx context.Context, q Query) (string, error) {
	where, args := having(q.terms())
	var plan, line string
	err := t.query(ctx, false, "EXPLAIN SELECT id FROM rkcy_ended WHERE "+strings.Join(where, " AND "), args, []any{&line}, func() error {
		plan += line + "\n"
		return nil
	})
	return plan, err
}

// IDAt returns a transaction ID with the given timestamp.
func IDAt(at time.Time, number int) txn.ID {
	id := txn.NewID()
	for i := range 6 {
		id[i] = byte(at.UnixMilli() >> (40 - 8*i)) //nolint:gosec // truncation to one byte is intended
	}
	for i := range 6 {
		id[15-i] = byte(number >> (8 * i)) //nolint:gosec // truncation to one byte is intended
	}
	return id
}

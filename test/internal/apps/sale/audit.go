package sale

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	stadiumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/sale/proto/stadium/v1"
)

// ErrBehind reports that the database lacks a change that a buyer was told about. It may still catch up.
var ErrBehind = errors.New("the database is behind")

// violations returns the kinds of errors that the tables contain. It is one statement, so it sees one snapshot. An
// order in state 3 is released, and a seat in state 0 is free.
const violations = `WITH live AS (SELECT * FROM "order" WHERE state <> 3),
ordered AS (SELECT id, row_id, n FROM live, generate_series(first, first + count - 1) AS n),
taken AS (SELECT order_id FROM seat WHERE state <> 0)
SELECT 'a seat is in two orders' FROM ordered GROUP BY row_id, n HAVING count(*) > 1
UNION SELECT 'a buyer has too many tickets' FROM live GROUP BY buyer HAVING sum(count) > 4
UNION SELECT 'an order lacks a seat' FROM (SELECT id FROM ordered EXCEPT ALL SELECT order_id FROM taken) AS x
UNION SELECT 'a seat is taken without an order' FROM (SELECT order_id FROM taken EXCEPT ALL SELECT id FROM ordered) AS x
UNION SELECT 'the sections miscount their free seats'
	WHERE (SELECT sum(free) FROM section) <> (SELECT count(*) FROM seat WHERE state = 0)`

// Audit checks that the tables are consistent, and that they agree with what the buyers were told. Call it after their
// calls have returned, and again while it fails with ErrBehind.
func (c *Crowd) Audit(ctx context.Context, db *pgx.Conn) error {
	rows, _ := db.Query(ctx, violations) // CollectRows returns the error
	found, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return err
	}
	if len(found) > 0 {
		return fmt.Errorf("the tables are inconsistent: %q", found)
	}
	var seats int
	if err := db.QueryRow(ctx, "SELECT count(*) FROM seat").Scan(&seats); err != nil {
		return err
	}
	if seats != Seats {
		return fmt.Errorf("%w: it has %d seats of %d", ErrBehind, seats, Seats)
	}
	rows, _ = db.Query(ctx, `SELECT id, buyer, row_id, first, count, state FROM "order"`)
	orders, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (*stadiumv1.Order, error) {
		o := &stadiumv1.Order{}
		return o, row.Scan(&o.Id, &o.Buyer, &o.RowId, &o.First, &o.Count, &o.State)
	})
	if err != nil {
		return err
	}
	return c.checkOrders(orders)
}

// checkOrders compares the stored orders with the responses.
func (c *Crowd) checkOrders(orders []*stadiumv1.Order) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	tickets := map[string]int32{}
	current, unacknowledged := 0, 0
	for _, o := range orders {
		tickets[o.GetBuyer()] += o.GetCount()
		switch told := c.receipts[o.GetId()]; {
		case told == nil:
			unacknowledged++
		case describe(told) != describe(o):
			return fmt.Errorf("order %s has %s, but its receipt has %s", o.GetId(), describe(o), describe(told))
		case o.GetState() >= told.GetState():
			current++
		}
	}
	if unacknowledged > c.inDoubt {
		return fmt.Errorf("%d orders have no receipt, but only %d calls have an unknown outcome", unacknowledged, c.inDoubt)
	}
	if current < len(c.receipts) {
		return fmt.Errorf("%w: it has %d orders of %d", ErrBehind, current, len(c.receipts))
	}
	for _, r := range c.overLimit {
		// The order that explains the refusal may have no receipt, so the check above did not wait for it.
		if tickets[r.buyer]+r.count <= MaxTickets {
			return fmt.Errorf("%w, or %s was wrongly refused %d seats while having %d", ErrBehind, r.buyer, r.count, tickets[r.buyer])
		}
	}
	return nil
}

func describe(o *stadiumv1.Order) string {
	return fmt.Sprintf("%d seats from %s for %s", o.GetCount(), seatID(o.GetRowId(), o.GetFirst()), o.GetBuyer())
}

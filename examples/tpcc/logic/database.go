package logic

import (
	"context"
	_ "embed"

	"google.golang.org/protobuf/proto"

	pb "github.com/rocketcycle/rocketcycle/examples/tpcc/proto/tpcc/v1"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Populate creates rows of the initial database.
func (Service) Populate(tx txn.Tx, in *pb.Rows) (*pb.Nothing, error) {
	for _, h := range in.GetHistory() {
		h.Id = pb.HistoryKey{WId: h.GetHCWId(), Id: tx.NewKey()}.String() // initially, all payments are local
	}
	createAll(pb.Items(tx).Create, in.GetItems())
	createAll(pb.Warehouses(tx).Create, in.GetWarehouses())
	createAll(pb.Stocks(tx).Create, in.GetStock())
	createAll(pb.Districts(tx).Create, in.GetDistricts())
	createAll(pb.Customers(tx).Create, in.GetCustomers())
	createAll(pb.Histories(tx).Create, in.GetHistory())
	createAll(pb.Orders(tx).Create, in.GetOrders())
	createAll(pb.OrderLines(tx).Create, in.GetOrderLines())
	createAll(pb.NewOrderRows(tx).Create, in.GetNewOrders())
	return &pb.Nothing{}, nil
}

func createAll[M proto.Message](create func(M) txn.Future[M], rows []M) {
	for _, row := range rows {
		create(row)
	}
}

// Measure returns the size of the initial database.
func (Service) Measure(ctx context.Context, runner txn.Runner, _ *pb.Nothing) (*pb.Scale, error) {
	out := &pb.Scale{}
	err := postgres.ReaderOf(runner).Read(ctx, storage.Acknowledged, func(tx postgres.Tx) error {
		return tx.QueryRow(ctx, `SELECT (SELECT count(*) FROM warehouse), (SELECT count(*) FROM item),
			(SELECT count(*) FROM customer WHERE c_w_id = 1 AND c_d_id = 1)`).Scan(&out.Warehouses, &out.Items, &out.Customers)
	})
	return out, err
}

//go:embed audit.sql
var auditSQL string

// Audit evaluates the consistency conditions.
func (Service) Audit(ctx context.Context, runner txn.Runner, _ *pb.Nothing) (*pb.AuditResponse, error) {
	out := &pb.AuditResponse{}
	err := postgres.ReaderOf(runner).Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
		// The initial database has one order and one payment per customer.
		if err := tx.QueryRow(ctx,
			`SELECT (SELECT count(*) FROM orders) - count(*), (SELECT count(*) FROM history) - count(*) FROM customer`).
			Scan(&out.Orders, &out.Payments); err != nil {
			return err
		}
		rows, err := tx.Query(ctx, auditSQL)
		if err != nil {
			return err
		}
		defer rows.Close()
		for rows.Next() {
			c := &pb.AuditResponse_Condition{}
			if err := rows.Scan(&c.Name, &c.Violations); err != nil {
				return err
			}
			out.Conditions = append(out.Conditions, c)
		}
		return rows.Err()
	})
	return out, err
}

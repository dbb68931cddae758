package edge

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	shopv1 "github.com/rocketcycle/rocketcycle/examples/shop/proto/shop/v1"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// MakeReport implements shopv1.ShopServiceHandler. The sum is exact even while orders arrive: the
// query reads a consistent snapshot that includes every transaction acknowledged before it.
func (Shop) MakeReport(ctx context.Context, runner txn.Runner, in *shopv1.MakeReportRequest) (*shopv1.Report, error) {
	at := cmp.Or(in.GetAt(), timestamppb.Now())
	report := &shopv1.Report{Id: at.AsTime().Format(time.RFC3339)}
	err := postgres.ReaderOf(runner).Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
		return tx.QueryRow(ctx, "SELECT count(*), coalesce(sum(total), 0)::bigint FROM orders WHERE status = $1", shopv1.Status_PAID).
			Scan(&report.Orders, &report.Revenue)
	})
	if err != nil {
		return nil, err
	}
	return txn.Do(ctx, runner, shopv1.ReportCreate(report).Final())
}

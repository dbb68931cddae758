package workload

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// emptyDatabase is a database without rows. Instances exist only in memory and in the log.
type emptyDatabase struct{}

// Require implements processor.Loader. A real loader fails its reads until the database has reached the given cut
// number. This workload runs no storage worker, so the database never advances and Require does nothing.
func (emptyDatabase) Require(uint64) {}

func (emptyDatabase) LoadDeleted(context.Context, string) (logrecord.DeletedVersions, error) {
	return logrecord.DeletedVersions{}, nil
}

// LoadWithDeleted implements processor.Loader.
func (emptyDatabase) LoadWithDeleted(context.Context, string, []string, logrecord.DeletedVersions) (map[string]*rkcyv1.Instance, error) {
	return nil, nil
}

// LoadKeys implements processor.KeyLoader.
func (emptyDatabase) LoadKeys(context.Context, []string, time.Duration) (map[string]*rkcyv1.IdempotencyRecord, time.Time, error) {
	return nil, time.Time{}, nil
}

// ScanKeys implements processor.KeyLoader.
func (emptyDatabase) ScanKeys(context.Context, uint32, int32, time.Duration, func([]int64)) error {
	return nil
}

// LoadCalls implements processor.CallLoader.
func (emptyDatabase) LoadCalls(context.Context, txnstate.CallQuery) ([]txnstate.StoredCall, error) {
	return nil, nil
}

// CallTotals implements processor.CallLoader.
func (emptyDatabase) CallTotals(context.Context) (map[string]txnstate.CallTotals, error) {
	return map[string]txnstate.CallTotals{}, nil
}

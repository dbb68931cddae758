package platformtest

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/memstore"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// memory is an in-memory storage target that all nodes share.
type memory struct{ *memstore.Memory }

// CheckSchema implements node.Target.
func (memory) CheckSchema(context.Context) error { return nil }

func (memory) LockedTables(context.Context) ([]string, error) { return nil, nil }

// CompleteValues implements node.Target. A real target backfills the index tables of unique fields from existing
// rows. The in-memory target has no rows that another program wrote, so there is nothing to backfill.
func (memory) CompleteValues(context.Context, storageapi.Position, bool, ...*rkcyv1.IndexState) error {
	return nil
}

func errLists() error {
	return txn.Errorf(errcode.Unimplemented, "lists need PostgreSQL; set Config.DSN to platformtest.Database(t)")
}

// List implements node.Target.
func (memory) List(context.Context, pglist.Request) (*pglist.Page, error) { return nil, errLists() }

// Extent implements node.Target.
func (memory) Extent(context.Context, string, pgtype.Condition) (pgtype.Extent, error) {
	return pgtype.Extent{}, errLists()
}

// Matches implements node.Target.
func (memory) Matches(context.Context, string, pgtype.Condition, string, string) ([]string, bool, error) {
	return nil, false, errLists()
}

// Selection implements node.Target.
func (memory) Selection(pglist.Request) (pgtype.Selection, error) {
	return pgtype.Selection{}, errLists()
}

// Scan implements node.Target.
func (memory) Scan(
	context.Context, pglist.Request, pgtype.Selection, func(string, *rkcyv1.Instance, bool) bool,
) (storageapi.Position, error) {
	return storageapi.Position{}, errLists()
}

// Read implements node.Target.
func (memory) Read(context.Context, bool, func(postgres.Tx) error) error {
	return txn.Errorf(errcode.Unimplemented, "queries need PostgreSQL; set Config.DSN to platformtest.Database(t)")
}

// Close implements node.Target. It keeps the data, which other nodes still use.
func (memory) Close() {}

// outage wraps a storage target so that a test can make it unavailable.
type outage struct {
	node.Target
	unavailable *atomic.Bool
}

func (o outage) check() error {
	if o.unavailable.Load() {
		return txn.Errorf(errcode.Unavailable, "the test has stopped the database")
	}
	return nil
}

// Apply implements storageapi.Target.
func (o outage) Apply(ctx context.Context, u storageapi.Update) error {
	if err := o.check(); err != nil {
		return err
	}
	return o.Target.Apply(ctx, u)
}

// Position implements storageapi.Target.
func (o outage) Position(ctx context.Context) (storageapi.Position, error) {
	if err := o.check(); err != nil {
		return storageapi.Position{}, err
	}
	return o.Target.Position(ctx)
}

// List implements node.Target.
func (o outage) List(ctx context.Context, in pglist.Request) (*pglist.Page, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	return o.Target.List(ctx, in)
}

// Scan implements node.Target.
func (o outage) Scan(
	ctx context.Context, in pglist.Request, s pgtype.Selection, each func(string, *rkcyv1.Instance, bool) bool,
) (storageapi.Position, error) {
	if err := o.check(); err != nil {
		return storageapi.Position{}, err
	}
	return o.Target.Scan(ctx, in, s, each)
}

// Read implements node.Target.
func (o outage) Read(ctx context.Context, complete bool, fn func(postgres.Tx) error) error {
	if err := o.check(); err != nil {
		return err
	}
	return o.Target.Read(ctx, complete, fn)
}

// Load implements node.Target.
func (o outage) Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error) {
	return o.LoadWithDeleted(ctx, concern, keys, nil)
}

// LoadWithDeleted implements processor.Loader.
func (o outage) LoadWithDeleted(
	ctx context.Context, concern string, keys []string, deleted logrecord.DeletedVersions,
) (map[string]*rkcyv1.Instance, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	return o.Target.LoadWithDeleted(ctx, concern, keys, deleted)
}

// LoadDeleted implements processor.Loader.
func (o outage) LoadDeleted(ctx context.Context, concern string) (logrecord.DeletedVersions, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	return o.Target.LoadDeleted(ctx, concern)
}

// LoadKeys implements processor.KeyLoader.
func (o outage) LoadKeys(
	ctx context.Context, keys []string, window time.Duration,
) (map[string]*rkcyv1.IdempotencyRecord, time.Time, error) {
	if err := o.check(); err != nil {
		return nil, time.Time{}, err
	}
	return o.Target.LoadKeys(ctx, keys, window)
}

// LoadCalls implements processor.CallLoader.
func (o outage) LoadCalls(ctx context.Context, q txnstate.CallQuery) ([]txnstate.StoredCall, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	return o.Target.LoadCalls(ctx, q)
}

// ScanKeys implements processor.KeyLoader.
func (o outage) ScanKeys(ctx context.Context, generation uint32, partition int32, window time.Duration, add func([]int64)) error {
	if err := o.check(); err != nil {
		return err
	}
	return o.Target.ScanKeys(ctx, generation, partition, window, add)
}

// ScanInstanceKeys implements processor.TableScanner.
func (o outage) ScanInstanceKeys(ctx context.Context, concern string, largeBytes int64, add func([]string) error) error {
	if err := o.check(); err != nil {
		return err
	}
	return o.Target.ScanInstanceKeys(ctx, concern, largeBytes, add)
}

// CheckSchema implements node.Target.
func (o outage) CheckSchema(ctx context.Context) error {
	if err := o.check(); err != nil {
		return err
	}
	return o.Target.CheckSchema(ctx)
}

// CompleteValues implements node.Target.
func (o outage) CompleteValues(ctx context.Context, at storageapi.Position, onlySmall bool, indexes ...*rkcyv1.IndexState) error {
	if err := o.check(); err != nil {
		return err
	}
	return o.Target.CompleteValues(ctx, at, onlySmall, indexes...)
}

// StopStorage makes the database unreachable, for all nodes, until StartStorage
// is called.
func (p *Platform) StopStorage() { p.unavailable.Store(true) }

// StartStorage makes the database reachable again after StopStorage.
func (p *Platform) StartStorage() { p.unavailable.Store(false) }

package meter

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// database implements engine.Database with the initial rows of a workload. It need not apply changes, because the
// engines evict no row.
type database struct {
	// stored is Workload.Stored.
	stored func(concern, key string) []byte
	// rows counts the rows that were asked for, and otherQueries the queries for anything else.
	rows, otherQueries int
}

func (d *database) Load(concern string, keys []string) engine.Rows {
	d.rows += len(keys)
	if d.stored == nil {
		return engine.Rows{}
	}
	found := make(map[string]*rkcyv1.Instance, len(keys))
	for _, key := range keys {
		if value := d.stored(concern, key); value != nil {
			found[key] = &rkcyv1.Instance{Value: value, Version: 1}
		}
	}
	return engine.Rows{Instances: found}
}

func (d *database) LoadKeys([]string, time.Duration) engine.KeyLookup {
	d.otherQueries++
	return engine.KeyLookup{}
}

func (d *database) LoadCalls(txnstate.CallQuery) ([]txnstate.StoredCall, error) {
	d.otherQueries++
	return nil, nil
}

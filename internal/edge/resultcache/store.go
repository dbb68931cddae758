package resultcache

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// StoreConfig says how many results an edge keeps, and where across restarts, see
// store.Config.
type StoreConfig struct {
	// MemoryBytes bounds those that are in memory. Default 16 MiB.
	MemoryBytes int64
	// Dir is empty for an edge that keeps them in memory only.
	Dir      string
	MaxBytes int64
	MaxAge   time.Duration
}

func (c StoreConfig) store() store.Config {
	return store.Config{Dir: c.Dir, MaxBytes: c.MaxBytes, MaxAge: c.MaxAge}
}

// Check reports the faults of the configuration.
func (c StoreConfig) Check() error {
	if c.MemoryBytes < 0 {
		return fmt.Errorf("store: %d bytes in memory", c.MemoryBytes)
	}
	if c.Dir == "" {
		return nil
	}
	return c.store().WithDefaults().Validate()
}

// OpenStore opens the store of an edge.
func (r *Cache) OpenStore(c StoreConfig, logger *slog.Logger) error {
	if c.Dir == "" {
		return nil
	}
	cfg := c.store()
	cfg.Logger = logger
	s, err := store.Open(cfg)
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	r.store.Store(s)
	return nil
}

// CloseStore closes it, when nothing is answered any more.
func (r *Cache) CloseStore(logger *slog.Logger) {
	if s := r.store.Swap(nil); s != nil {
		if err := s.Close(); err != nil {
			logger.Warn("the store of the edge was not closed in order", "error", err)
		}
	}
}

// keep puts a response into the store.
func (r *Cache) keep(id txn.ID, raw []byte) {
	if s := r.store.Load(); s != nil {
		s.Put(id[:], raw)
	}
}

// kept returns a response that the store has.
func (r *Cache) kept(id txn.ID) *rkcyv1.Response {
	s := r.store.Load()
	if s == nil {
		return nil
	}
	raw, ok := s.Get(id[:])
	if !ok {
		return nil
	}
	return responseOf(raw, id)
}

// Stats returns the figures of the store on disk, zero without one.
func (r *Cache) Stats() store.Stats {
	if s := r.store.Load(); s != nil {
		return s.Stats()
	}
	return store.Stats{}
}

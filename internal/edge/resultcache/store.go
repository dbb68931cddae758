package resultcache

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/store"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// StoreConfig sets the size of the cache and the location of its disk store. See store.Config for
// MaxBytes and MaxAge.
type StoreConfig struct {
	// MemoryBytes limits the responses kept in memory. Default 16 MiB.
	MemoryBytes int64
	// Dir is the directory of the disk store. If it is empty, responses are kept only in memory.
	Dir      string
	MaxBytes int64
	MaxAge   time.Duration
}

func (c StoreConfig) store() store.Config {
	return store.Config{Dir: c.Dir, MaxBytes: c.MaxBytes, MaxAge: c.MaxAge}
}

// Check validates the configuration.
func (c StoreConfig) Check() error {
	if c.MemoryBytes < 0 {
		return fmt.Errorf("store: memory limit of %d bytes must not be negative", c.MemoryBytes)
	}
	if c.Dir == "" {
		return nil
	}
	return c.store().WithDefaults().Validate()
}

// OpenStore opens the disk store, if c configures one.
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

// CloseStore closes the disk store. Call it after the last call to Answered.
func (r *Cache) CloseStore(logger *slog.Logger) {
	if s := r.store.Swap(nil); s != nil {
		if err := s.Close(); err != nil {
			logger.Warn("cannot close the edge store cleanly", "error", err)
		}
	}
}

// save writes a serialized response to the disk store, if there is one.
func (r *Cache) save(id txn.ID, raw []byte) {
	if s := r.store.Load(); s != nil {
		s.Put(id[:], raw)
	}
}

// load returns a response from the disk store, or nil.
func (r *Cache) load(id txn.ID) *rkcyv1.Response {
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

// Stats returns the statistics of the disk store, or zero values if there is none.
func (r *Cache) Stats() store.Stats {
	if s := r.store.Load(); s != nil {
		return s.Stats()
	}
	return store.Stats{}
}

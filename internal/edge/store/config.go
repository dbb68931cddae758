package store

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Config configures a Store.
type Config struct {
	// Dir is the folder of the store. One process uses it at a time.
	Dir string
	// MaxBytes bounds what is kept: when there is more, the oldest goes, an eighth of
	// it at once. On disk it may be about twice as much for a while, and 64 MiB.
	// Default 64 MiB.
	MaxBytes int64
	// MaxAge is how long something is kept. Default 1 h, as the log does.
	MaxAge time.Duration
	Logger *slog.Logger

	now func() time.Time
}

// Bounds of a Config.
const (
	MinBytes = 1 << 20
	MinAge   = time.Second
)

// WithDefaults returns the configuration with zero values replaced.
func (c Config) WithDefaults() Config {
	if c.MaxBytes == 0 {
		c.MaxBytes = 64 << 20
	}
	if c.MaxAge == 0 {
		c.MaxAge = time.Hour
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.now == nil {
		c.now = time.Now
	}
	return c
}

// Validate reports every fault of the configuration.
func (c Config) Validate() error {
	var faults []error
	if c.Dir == "" {
		faults = append(faults, errors.New("a folder is needed"))
	}
	if c.MaxBytes < MinBytes {
		faults = append(faults, fmt.Errorf("%d bytes; at least %d are needed", c.MaxBytes, MinBytes))
	}
	if c.MaxAge < MinAge {
		faults = append(faults, fmt.Errorf("an age of %v; at least %v is needed", c.MaxAge, MinAge))
	}
	if err := errors.Join(faults...); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "store: %w", err)
	}
	return nil
}

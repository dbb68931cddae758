package store

import (
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// Config configures a Store.
type Config struct {
	// Dir is the store's directory. Only one process can use it at a time.
	Dir string
	// MaxBytes limits the size of the stored data. Above the limit, the oldest eighth is evicted.
	// Disk usage may temporarily reach about twice the limit plus 64 MiB. Default 64 MiB.
	MaxBytes int64
	// MaxAge is the retention time of a value. Default 1 h.
	MaxAge time.Duration
	Logger *slog.Logger

	now func() time.Time
}

// Minimum values of Config.MaxBytes and Config.MaxAge.
const (
	MinBytes = 1 << 20
	MinAge   = time.Second
)

// WithDefaults returns the configuration with defaults in place of zero values.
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

// Validate reports all errors in the configuration.
func (c Config) Validate() error {
	var errs []error
	if c.Dir == "" {
		errs = append(errs, errors.New("a directory is required; set Dir"))
	}
	if c.MaxBytes < MinBytes {
		errs = append(errs, fmt.Errorf("size limit of %d bytes is below the minimum of %d", c.MaxBytes, MinBytes))
	}
	if c.MaxAge < MinAge {
		errs = append(errs, fmt.Errorf("maximum age of %v is below the minimum of %v", c.MaxAge, MinAge))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("store: %w", err)
	}
	return nil
}

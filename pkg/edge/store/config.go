package store

import (
	"fmt"
	"log/slog"
)

// Config configures a Store.
type Config struct {
	// Dir is the store's directory, which is created on first use. Only one store can use it at a time. By default, the
	// store logs a warning and uses a temporary directory, which Close deletes.
	Dir string
	// MaxBytes limits the total size of the keys and values, counting 64 more bytes for each key. The file may take
	// up to four times as much, and does not shrink. Default DefaultMaxBytes.
	MaxBytes int64
	// Logger receives warnings. By default they are discarded.
	Logger *slog.Logger
}

// DefaultMaxBytes is the default of Config.MaxBytes.
const DefaultMaxBytes = 64 << 20

// Validate returns an error if a field is invalid.
func (c Config) Validate() error {
	if c.MaxBytes < 0 {
		return fmt.Errorf("store: MaxBytes is %d; it must be 0 or greater", c.MaxBytes)
	}
	return nil
}

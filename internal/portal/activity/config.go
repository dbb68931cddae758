package activity

import (
	"errors"
	"log/slog"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// Config configures a Journal.
type Config struct {
	Log    kafka.Config
	Router *topology.Router
	// History is how far back the journal starts reading. The default, 1 h, is the retention time
	// of responses.
	History time.Duration
	// MaxRecords limits the past records read from each partition at the start. Default 20,000.
	MaxRecords int64
	// MaxTransactions limits the transactions kept in memory. The oldest finished ones are evicted
	// first. Default 20,000.
	MaxTransactions int
	// Idle is the time for which the journal keeps reading after the last request. Default 5 min.
	Idle   time.Duration
	Logger *slog.Logger
}

// WithDefaults returns the configuration with defaults in place of zero values.
func (c Config) WithDefaults() Config {
	if c.History == 0 {
		c.History = time.Hour
	}
	if c.MaxRecords == 0 {
		c.MaxRecords = 20_000
	}
	if c.MaxTransactions == 0 {
		c.MaxTransactions = 20_000
	}
	if c.Idle == 0 {
		c.Idle = 5 * time.Minute
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate reports all errors in the configuration.
func (c Config) Validate() error {
	var errs []error
	if c.Router == nil {
		errs = append(errs, errors.New("activity: Router is missing"))
	}
	if c.History < 0 || c.MaxRecords < 0 || c.MaxTransactions < 0 || c.Idle < 0 {
		errs = append(errs, errors.New("activity: History, MaxRecords, MaxTransactions and Idle must not be negative"))
	}
	return errors.Join(errs...)
}

package activity

import (
	"errors"
	"log/slog"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/topology"
)

// Config configures a Journal.
type Config struct {
	Log    kafka.Config
	Router *topology.Router
	// History is how far back a journal that begins to read looks. Default 1 h,
	// which is how long answers are kept.
	History time.Duration
	// MaxRecords bounds how many records of a partition it then reads. Default
	// 20,000.
	MaxRecords int64
	// MaxTransactions is how many transactions are remembered; the oldest that have
	// ended are forgotten first. Default 20,000.
	MaxTransactions int
	// Idle is how long it reads on when nobody asks any more. Default 5 min.
	Idle   time.Duration
	Logger *slog.Logger
}

// WithDefaults returns the configuration with zero values replaced.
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

// Validate reports every fault of the configuration.
func (c Config) Validate() error {
	var faults []error
	if c.Router == nil {
		faults = append(faults, errors.New("activity: Router is missing"))
	}
	if c.History < 0 || c.MaxRecords < 0 || c.MaxTransactions < 0 || c.Idle < 0 {
		faults = append(faults, errors.New("activity: History, MaxRecords, MaxTransactions and Idle are not negative"))
	}
	return errors.Join(faults...)
}

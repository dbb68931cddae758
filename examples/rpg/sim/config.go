package sim

import (
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

// Database is a database to compare.
type Database struct {
	Name, DSN string
}

// Config configures a simulation.
type Config struct {
	// Edge is the gRPC address of the edge, host:port.
	Edge string
	// APIKey, if not empty, is sent with every request.
	APIKey    string
	Databases []Database
	// Concerns describe the tables of the databases.
	Concerns []platform.Concern
	// Mix is one of Mixes.
	Mix string
	// Runners is the number of concurrent clients. Count is the total number of requests.
	Runners, Count int
	// Characters is the number of characters in the game.
	Characters int
	// Seed determines the requests.
	Seed uint64
	// Timeout is the deadline of one request.
	Timeout time.Duration
	// Wait limits how long to wait for the edge and databases to become available or catch up.
	Wait time.Duration
	// Progress, if not nil, is called concurrently with the number of finished requests.
	Progress func(done int)
}

// Validate reports all errors in the configuration.
func (c Config) Validate() error {
	var faults []error
	if _, _, err := net.SplitHostPort(c.Edge); err != nil {
		faults = append(faults, fmt.Errorf("edge %q is not host:port", c.Edge))
	}
	if _, err := mixNamed(c.Mix); err != nil {
		faults = append(faults, err)
	}
	if c.Runners < 1 || c.Runners > 10_000 {
		faults = append(faults, fmt.Errorf("%d runners; must be between 1 and 10000", c.Runners))
	}
	if c.Count < 1 {
		faults = append(faults, fmt.Errorf("count is %d; must be at least 1", c.Count))
	}
	if c.Characters < 2 || c.Characters > 1_000_000 {
		faults = append(faults, fmt.Errorf("%d characters; must be between 2 and 1000000", c.Characters))
	}
	if c.Timeout <= 0 || c.Wait <= 0 {
		faults = append(faults, errors.New("timeout and wait must be positive"))
	}
	return errors.Join(faults...)
}

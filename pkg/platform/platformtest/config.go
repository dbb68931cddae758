package platformtest

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

// Config configures a Platform.
type Config struct {
	// Application is the application under test. Of its platform file, only the schedules, the sources,
	// idempotency_window and edge.leased_reads are used.
	Application platform.Application
	// Partitions is the number of partitions per Concern. Default 2.
	Partitions int
	// Processors is the number of separate processor nodes, which the test can freeze and kill. By
	// default, a single node runs the edge, storage and processor, as in "run --embedded".
	Processors int
	// ActiveProcessors is the number of processors that own partitions, whatever the platform file says.
	// They come first in Platform.Processors, and the others are standbys. Only with several do
	// transactions move between processors and leave locks. Unlike in production, that needs no partition
	// keys. Default 1, at most Partitions.
	ActiveProcessors int
	// DSN identifies an empty PostgreSQL database, in which the application's migrations create the
	// tables. By default, storage is in memory.
	DSN string
	// CacheBytes, if set, is the size of each processor's cache. The minimum, 1 MiB, makes a test load
	// evicted instances.
	CacheBytes int
	// DisablePreload makes processors load an instance only when it is needed, so that their caches are cold after
	// a takeover.
	DisablePreload bool
	// Configs holds the initial instances of the config Concerns, by Concern name.
	Configs map[string][]proto.Message
	// RequireCredentials makes the edges reject requests without a token from Platform.Token. By default, such
	// requests have the admin role.
	RequireCredentials bool
	// Clock, if set, replaces real time for transactions and schedules.
	Clock *Clock
	// SessionTimeout determines how soon others take over from a processor or an edge that the test
	// has frozen or killed. Default 2 s.
	SessionTimeout time.Duration
	// Timeout is the timeout for every method that waits. Default 1 min.
	Timeout time.Duration
}

// WithDefaults returns a copy of c with zero fields set to their defaults.
func (c Config) WithDefaults() Config {
	if c.Partitions == 0 {
		c.Partitions = 2
	}
	if c.ActiveProcessors == 0 {
		c.ActiveProcessors = 1
	}
	if c.SessionTimeout == 0 {
		c.SessionTimeout = 2 * time.Second
	}
	if c.Timeout == 0 {
		c.Timeout = time.Minute
	}
	return c
}

// Validate returns an error that lists every problem with c.
func (c Config) Validate() error {
	errs := []error{node.Application(c.Application).Validate()}
	if c.Partitions < 0 || c.Processors < 0 || c.SessionTimeout < 0 || c.Timeout < 0 {
		errs = append(errs, errors.New("none of Partitions, Processors, SessionTimeout and Timeout may be negative"))
	}
	if c.ActiveProcessors < 0 || c.ActiveProcessors > c.Partitions {
		errs = append(errs, fmt.Errorf("ActiveProcessors is %d, but must be between 1 and Partitions (%d)",
			c.ActiveProcessors, c.Partitions))
	}
	if c.DSN != "" && c.Application.Migrations == nil {
		errs = append(errs, errors.New("DSN is set, but the application has no migrations to create its tables"))
	}
	known := map[string]bool{}
	for _, d := range c.Application.ConfigConcerns {
		known[d.Name] = true
	}
	for name := range c.Configs {
		if !known[name] {
			errs = append(errs, fmt.Errorf("the application has no config Concern %q", name))
		}
	}
	return errors.Join(errs...)
}

// Database returns the DSN of a new, empty database that is dropped when the test ends. It uses the
// server in RKCY_TEST_POSTGRES if that is set. Otherwise it starts one for the test process,
// downloading the binaries on first use; use Main to stop it.
func Database(t testing.TB) string {
	t.Helper()
	return devpostgres.Test(t).NewDatabase(t)
}

// Main runs a package's tests and then stops the server that Database started:
//
//	func TestMain(m *testing.M) { os.Exit(platformtest.Main(m)) }
func Main(m *testing.M) int { return devpostgres.Main(m) }

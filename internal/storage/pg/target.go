package pg

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/semaphore"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Target is a PostgreSQL database. It implements storageapi.Target and loads instances for processors.
// It is safe for concurrent use.
//
// Each part owns its mutable state, and none refers back to the Target.
type Target struct {
	cfg Config
	pools
	*pgtable.Binding
	*loader
	*pglist.Lister
	releases *releases
	// large is what the last update knew about large rows. It is nil while an update runs.
	large atomic.Pointer[pgwrite.LargeRows]
	// outcomes is the memory for the outcome records of an update. It is nil while one runs.
	outcomes atomic.Pointer[bytes.Buffer]
	// keyScans limits the calls of ScanKeys and ScanInstanceKeys to a quarter of the connections. Each can take minutes,
	// and every worker makes them after a takeover, when loads need the pool most.
	keyScans *semaphore.Weighted
}

var _ storageapi.Target = (*Target)(nil)

// Open returns a Target without connecting. If the database is unavailable, calls fail until it is
// back.
func Open(cfg Config) (*Target, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("postgres: %w", err)
	}
	conns, err := openPools(cfg)
	if err != nil {
		return nil, fmt.Errorf("postgres: %w", err)
	}
	t := &Target{
		cfg:      cfg,
		pools:    conns,
		Binding:  &pgtable.Binding{},
		releases: newReleases(conns.pool, cfg.Mappings, cfg.Signatures),
		keyScans: semaphore.NewWeighted(int64(max(cfg.MaxConns/4, 1))),
	}
	t.loader = &loader{
		conns: conns, binding: t.Binding, releases: t.releases, timeout: cfg.LoadTimeout,
		breaker: breaker{pause: cfg.BreakerPause, now: time.Now},
	}
	t.Lister = &pglist.Lister{
		DB: conns.queries, Binding: t.Binding, Own: t.releases.own, Timeout: cfg.ListTimeout, MinMatchLimit: pglist.MinMatchLimit,
	}
	return t, nil
}

// Pool returns the connections for the history.
func (t *Target) Pool() *pgxpool.Pool { return t.history }

// transact calls fn in a transaction whose isolation level does not depend on the database's settings, and commits
// unless fn fails.
func (t *Target) transact(ctx context.Context, fn func(pgx.Tx) error) error {
	return pgx.BeginTxFunc(ctx, t.pool, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, fn)
}

// Ping checks that the database responds.
func (t *Target) Ping(ctx context.Context) error {
	if err := t.pool.Ping(ctx); err != nil {
		return fmt.Errorf("postgres: %w", pgclient.Describe(err))
	}
	return nil
}

// Config configures a Target.
type Config struct {
	// DSN is a libpq connection string: either postgres://user:password@host:port/name?… or a list
	// of keyword=value pairs. The extra parameter password_file names a file that contains the
	// password.
	DSN string
	// Mappings lists the mappings of all Concerns that the target stores.
	Mappings []rkcyimpl.Mapping
	// Signatures lists the other messages that the program stores. They are recorded with the models of the mappings.
	Signatures []Signature
	// MaxConns is the maximum number of connections for loads and writes. The default is 8. Queries have their own.
	MaxConns int32
	// LoadTimeout limits the duration of one Load, and of one connection attempt unless the DSN has a positive
	// connect_timeout. The default is 2 s.
	LoadTimeout time.Duration
	// ListTimeout is the time after which the server cancels the query of a list. The default is 5 s.
	ListTimeout time.Duration
	// BreakerPause is the time for which Load fails immediately after finding the database
	// unresponsive. The default is 500 ms.
	BreakerPause time.Duration
	Logger       *slog.Logger
}

// WithDefaults returns c with defaults applied to unset fields.
func (c Config) WithDefaults() Config {
	if c.MaxConns == 0 {
		c.MaxConns = 8
	}
	if c.LoadTimeout == 0 {
		c.LoadTimeout = defaults.LoadTimeout
	}
	if c.ListTimeout == 0 {
		c.ListTimeout = 5 * time.Second
	}
	if c.BreakerPause == 0 {
		c.BreakerPause = 500 * time.Millisecond
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate reports all errors in the configuration. The error text contains no passwords.
func (c Config) Validate() error {
	var errs []error
	if _, err := pgclient.ParseDSN(c.DSN); err != nil {
		errs = append(errs, err)
	}
	if c.MaxConns < 0 || c.LoadTimeout < 0 || c.ListTimeout < 0 || c.BreakerPause < 0 {
		errs = append(errs, errors.New("MaxConns, LoadTimeout, ListTimeout and BreakerPause must not be negative"))
	}
	concerns, tables := map[string]bool{}, map[string]string{}
	for _, m := range c.Mappings {
		if err := m.Validate(); err != nil {
			errs = append(errs, err)
			continue
		}
		if concerns[m.Concern] {
			errs = append(errs, fmt.Errorf("the Concern %s has two mappings; remove one", m.Concern))
		}
		concerns[m.Concern] = true
		table := pgtable.NameOf(m)
		if other, ok := tables[table]; ok {
			errs = append(errs, fmt.Errorf("mappings of %s and %s share the table %s", other, m.Concern, table))
		}
		tables[table] = m.Concern
		if slices.Contains(platformTables, table) || table == pgmigrate.PlatformVersions || table == pgmigrate.ApplicationVersions {
			errs = append(errs, fmt.Errorf("mapping of %s: the table %s is reserved for the platform", m.Concern, table))
		}
		for _, col := range m.Columns {
			if pgtable.TransferOf(col) == "" {
				errs = append(errs, fmt.Errorf("mapping of %s: column %s has the unknown type %q", m.Concern, col.Name, col.Type))
			}
		}
	}
	return errors.Join(errs...)
}

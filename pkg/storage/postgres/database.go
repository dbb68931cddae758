package postgres

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Database.
type Config struct {
	// DSN is a libpq connection string: either postgres://user:password@host:port/name?… or a list
	// of keyword=value pairs. The extra parameter password_file names a file that contains the
	// password.
	DSN string
	// Concerns lists the Concerns to read.
	Concerns []platform.Concern
	// LoadTimeout limits the duration of one Load. The default is 2 s.
	LoadTimeout time.Duration
}

// Database reads instances directly from a storage target, without a running platform. The target
// may lag behind the committed state. A Database is safe for concurrent use.
type Database struct{ target *pg.Target }

// Open returns a Database without connecting. While the server is unavailable, calls fail.
func Open(cfg Config) (*Database, error) {
	var mappings []rkcyimpl.Mapping
	for _, c := range cfg.Concerns {
		mappings = append(mappings, c.Mapping)
	}
	target, err := pg.Open(pg.Config{DSN: cfg.DSN, Mappings: mappings, LoadTimeout: cfg.LoadTimeout})
	if err != nil {
		return nil, err
	}
	return &Database{target}, nil
}

// CheckSchema returns an error unless the tables match the Concerns. The error has the code
// errcode.Unavailable if the server is unavailable.
func (d *Database) CheckSchema(ctx context.Context) error { return d.target.CheckSchema(ctx) }

// Load reads the instances of one Concern with the given keys, omitting keys that do not exist. If
// only some rows are unreadable, it returns the other instances together with an error.
func (d *Database) Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error) {
	return d.target.Load(ctx, concern, keys)
}

// Close waits for calls in progress and closes all connections.
func (d *Database) Close() { d.target.Close() }

package store

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/dgraph-io/badger/v4"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// MaxKeyBytes is the maximum size of a key.
	MaxKeyBytes = 4 << 10
	// MaxValueBytes is the maximum combined size of a key and its value.
	MaxValueBytes = 1 << 20

	// keyPrefix keeps the keys apart from those that Badger reserves.
	keyPrefix = "k"
	// closeTimeout limits the wait for a database that cannot flush. Its log has the values anyway.
	closeTimeout = 30 * time.Second
)

var errClosed = errors.New("it is closed")

// Store is a key-value store that opens on first use. Until then, it has no directory, buffers or goroutines. Its
// methods are safe for concurrent use. They fail with errcode.Unavailable while the directory cannot be used, and work
// again a few seconds after it can.
type Store struct {
	cfg Config

	mu     sync.Mutex
	closed bool
	dir    *directory // nil before the first use
	db     *database  // likewise
}

// New returns a store. The caller must call Close.
func New(cfg Config) (*Store, error) {
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	cfg.MaxBytes = cmp.Or(cfg.MaxBytes, DefaultMaxBytes)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Store{cfg: cfg}, nil
}

// Get returns the value of a key. found is false if the key does not exist or has expired.
func (s *Store) Get(key string) (value []byte, found bool, err error) {
	err = s.use(key, func(db *database, key []byte) error {
		return db.find(key, func(item *badger.Item) (err error) {
			value, err = item.ValueCopy(nil)
			found = err == nil
			return err
		})
	})
	return value, found, err
}

// Put sets the value of a key, which expires after ttl or up to a second later. With a ttl of 0, it never expires. If
// the store is full, Put fails with errcode.ResourceExhausted, and the key keeps its previous value.
func (s *Store) Put(key string, value []byte, ttl time.Duration) error {
	if size := len(key) + len(value); size > MaxValueBytes {
		return txn.Errorf(errcode.InvalidArgument, "store: the key and the value have %d bytes; the limit is %d", size, MaxValueBytes)
	}
	if ttl < 0 {
		return txn.Errorf(errcode.InvalidArgument, "store: the TTL is %v; it must be positive, or 0 for no expiry", ttl)
	}
	return s.use(key, func(db *database, key []byte) error { return db.put(key, value, ttl) })
}

// Delete removes a key, if it exists.
func (s *Store) Delete(key string) error { return s.use(key, (*database).delete) }

// use validates a key, and calls f with the open database and the key's stored form.
func (s *Store) use(key string, f func(db *database, key []byte) error) error {
	if key == "" || len(key) > MaxKeyBytes {
		return txn.Errorf(errcode.InvalidArgument, "store: the key has %d bytes; it must have 1 to %d", len(key), MaxKeyBytes)
	}
	db, err := s.open()
	if err == nil {
		err = db.use(func() error { return f(db, []byte(keyPrefix+key)) })
	}
	if _, coded := errors.AsType[*txn.Error](err); err == nil || coded {
		return err
	}
	// The cause may name files. The edge logs a wrapped cause, and keeps it from its client.
	return txn.Errorf(errcode.Unavailable, "the edge's store cannot be used: %w", err)
}

// open returns the database, and opens it if necessary.
func (s *Store) open() (_ *database, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errClosed
	}
	if s.dir == nil {
		s.dir, err = lockDirectory(s.cfg.Dir)
		if err != nil {
			return nil, err
		}
		if s.dir.temporary {
			s.cfg.Logger.Warn("the edge's store has no directory, so a restart will lose its values; set --store-dir, or store.Config.Dir")
		}
	}
	if s.db == nil || s.db.isReplaceable() {
		s.db = openDatabase(s.dir, s.cfg)
	}
	return s.db, s.db.failure()
}

// Close waits for running operations, and closes the store. It may be called more than once.
func (s *Store) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	wasOpen := !s.closed && s.db != nil
	s.closed = true
	if !wasOpen {
		return nil
	}
	s.db.stop(errClosed)
	select {
	case <-s.db.closed:
	case <-time.After(closeTimeout):
		return fmt.Errorf("store: timed out closing %s, which stays locked", s.dir.path)
	}
	if err := errors.Join(s.db.closeErr, s.dir.release()); err != nil {
		return fmt.Errorf("store: %w", err)
	}
	return nil
}

package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// MaxKeyBytes is the maximum size of a key.
	MaxKeyBytes = 4 << 10
	// MaxValueBytes is the maximum combined size of a key and its value.
	MaxValueBytes = 1 << 20

	fileName = "store.db"
)

var (
	errClosed = errors.New("it is closed")
	errPanic  = errors.New("the database has panicked")
)

// Store is a key-value store that opens on first use. Until then, it has no directory or file. Its methods are safe for
// concurrent use. They fail with errcode.Unavailable while the directory cannot be used, and work again once it can.
type Store struct {
	cfg Config

	mu  sync.Mutex
	dir string    // empty before the first use, and constant once the store is open
	db  *bbolt.DB // nil unless the store is open
	// stopped is set once the store must not be opened again.
	stopped error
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
	err = s.use(key, (*bbolt.DB).View, func(b buckets) error {
		e, exists, err := b.find([]byte(key))
		if exists && !e.isExpired() {
			value, found = bytes.Clone(e.value), true
		}
		return err
	})
	return value, found, err
}

// Put sets the value of a key, which expires after ttl. With a ttl of 0, it never expires. If the store is full, Put fails
// with errcode.ResourceExhausted, and the key keeps its previous value.
func (s *Store) Put(key string, value []byte, ttl time.Duration) error {
	if size := len(key) + len(value); size > MaxValueBytes {
		return txn.Errorf(errcode.InvalidArgument, "store: the key and the value have %d bytes; the limit is %d", size, MaxValueBytes)
	}
	if ttl < 0 {
		return txn.Errorf(errcode.InvalidArgument, "store: the TTL is %v; it must be positive, or 0 for no expiry", ttl)
	}
	return s.use(key, (*bbolt.DB).Update, func(b buckets) error {
		return b.put(newEntry(key, value, ttl), uint64(s.cfg.MaxBytes))
	})
}

// Delete removes a key, if it exists.
func (s *Store) Delete(key string) error {
	return s.use(key, (*bbolt.DB).Update, func(b buckets) error { return b.remove([]byte(key)) })
}

// use validates a key, and calls f in a transaction.
func (s *Store) use(key string, transact func(*bbolt.DB, func(*bbolt.Tx) error) error, f func(buckets) error) error {
	if key == "" || len(key) > MaxKeyBytes {
		return txn.Errorf(errcode.InvalidArgument, "store: the key has %d bytes; it must have 1 to %d", len(key), MaxKeyBytes)
	}
	db, err := s.open()
	if err == nil {
		err = s.guard(func() error {
			return transact(db, func(tx *bbolt.Tx) error { return f(bucketsOf(tx)) })
		})
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errPanic):
		// bbolt may still hold its locks, so even closing it could block forever, and opening it again would leak a mapping.
		s.mu.Lock()
		s.db, s.stopped = nil, err
		s.mu.Unlock()
	case errors.Is(err, errFull):
		return txn.Errorf(errcode.ResourceExhausted,
			"the edge's store has reached its limit of %d bytes%s", s.cfg.MaxBytes,
			staffnote.New("wait for keys to expire, delete some, or raise the limit"))
	}
	// The cause may name files. The edge logs a wrapped cause, and keeps it from its client.
	return txn.Errorf(errcode.Unavailable, "the edge's store cannot be used: %w", err)
}

// guard runs an operation on the file, and adds a remedy to its error. bbolt maps the file into memory and trusts its
// contents, so damage can cause any error, a panic or a fault.
func (s *Store) guard(operation func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %.200v", errPanic, p)
		}
		if err != nil {
			err = fmt.Errorf("%w; if the file is damaged, delete %s and restart the edge with an empty store", err, s.path())
		}
	}()
	return operation()
}

// open returns the database, and opens it if necessary.
func (s *Store) open() (*bbolt.DB, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.db != nil || s.stopped != nil {
		return s.db, s.stopped
	}
	if err := s.makeDir(); err != nil {
		return nil, err
	}
	info, err := os.Stat(s.path())
	isNew := errors.Is(err, os.ErrNotExist) || err == nil && info.Size() == 0
	var db *bbolt.DB
	err = s.guard(func() (err error) {
		db, err = bbolt.Open(s.path(), 0o600, &bbolt.Options{Timeout: time.Millisecond, FreelistType: bbolt.FreelistMapType})
		if err != nil {
			return err
		}
		if err := db.Update(createBuckets); err != nil {
			return errors.Join(err, db.Close())
		}
		return nil
	})
	switch {
	case err == nil:
		s.db = db
	case errors.Is(err, bbolterrors.ErrTimeout):
		err = fmt.Errorf("the directory %s is in use by another store; give each edge its own", s.dir)
	case isNew: // a full disk may have left a part of the first pages, which bbolt would take for damage
		err = errors.Join(err, os.Truncate(s.path(), 0))
	}
	return s.db, err
}

func (s *Store) path() string { return filepath.Join(s.dir, fileName) }

func (s *Store) makeDir() (err error) {
	s.dir = cmp.Or(s.dir, s.cfg.Dir)
	if s.dir != "" {
		return os.MkdirAll(s.dir, 0o700)
	}
	s.cfg.Logger.Warn("the edge's store has no directory, so a restart will lose its values; set --store-dir, or store.Config.Dir")
	s.dir, err = os.MkdirTemp("", "rkcy-store-")
	return err
}

// Close waits for running operations, and closes the store. It may be called more than once.
func (s *Store) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var err error
	if s.db != nil {
		err = s.db.Close()
	}
	s.db, s.stopped = nil, errClosed
	if s.cfg.Dir == "" {
		err = errors.Join(err, os.RemoveAll(s.dir))
	}
	if err != nil {
		return fmt.Errorf("store: %w", err)
	}
	return nil
}

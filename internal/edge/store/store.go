package store

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dgraph-io/badger/v4"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// MaxValueBytes is the longest value that is kept, with its key.
const MaxValueBytes = 1 << 20

// Stats are what a store did since it was opened.
type Stats struct {
	// Bytes that are kept, about.
	Bytes int64
	// Hits and Misses of Get; Written values, and those Dropped because the writer
	// could not follow or the disk is full; Evicted bytes.
	Hits, Misses, Written, Dropped, Evicted uint64
	// Faults are reads and writes that failed.
	Faults uint64
}

// Store is an open store. Its methods are safe for concurrent use.
type Store struct {
	cfg  Config
	dir  *folder
	db   *badger.DB
	puts chan put
	done chan struct{}

	mu       sync.RWMutex
	closed   bool
	segments []segment // the oldest first; the last one is written to

	hits, misses, written, dropped, evicted, faults atomic.Uint64
	told                                            atomic.Int64 // when a fault was logged last
}

type put struct {
	key, value []byte
}

// queued is how many values may wait to be written. With more, they are dropped:
// nobody waits for a cache.
const queued = 4096

// Open opens the store of a folder, which is made if it is not there. What
// another process uses is refused with errcode.FailedPrecondition, and so is a folder
// that cannot be used. A store that is damaged is put aside, and an empty one
// opened.
func Open(cfg Config) (*Store, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	dir, err := lockFolder(cfg.Dir)
	if err != nil {
		return nil, err
	}
	s := &Store{cfg: cfg, dir: dir, puts: make(chan put, queued), done: make(chan struct{})}
	if err := s.open(); err != nil {
		return nil, errors.Join(err, dir.unlock())
	}
	go s.write()
	return s, nil
}

// open opens the database, an empty one if that which is there cannot be used.
func (s *Store) open() error {
	reason := s.dir.suspicion()
	if reason == nil {
		if reason = s.tryOpen(); reason == nil {
			return nil
		}
		if unusable(reason) {
			return txn.Errorf(errcode.FailedPrecondition, "store: %s cannot be used: %w", s.cfg.Dir, reason)
		}
	}
	aside, err := s.dir.putAside(s.cfg.now())
	if err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "store: %s is damaged (%w) and cannot be put aside: %w", s.cfg.Dir, reason, err)
	}
	s.cfg.Logger.Warn("the store of the edge was damaged and begins anew; nothing is lost that the log does not have", "reason", reason, "aside", aside)
	if err := s.tryOpen(); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "store: %s cannot be used: %w", s.cfg.Dir, err)
	}
	return nil
}

// tryOpen opens the database and reads which segments it has. While it does, a
// mark stands in the folder: a database that ends the process is not tried twice.
func (s *Store) tryOpen() (err error) {
	if s.dir.full() {
		return fmt.Errorf("the disk is almost full: %w", syscall.ENOSPC)
	}
	if err := s.dir.mark("it ended a process that opened it"); err != nil {
		return err
	}
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
		if err != nil && s.db != nil {
			_ = s.db.Close()
			s.db = nil
		}
	}()
	if err := verify(s.dir.data()); err != nil {
		return err
	}
	db, err := badger.Open(options(s.dir.data(), s.cfg.Logger))
	if err != nil { // and what it returns beside cannot be closed
		return err
	}
	s.db = db
	if s.segments, err = s.readSegments(); err != nil {
		return err
	}
	return s.dir.unmark()
}

// Close writes what waits, and closes the store.
func (s *Store) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	close(s.puts)
	s.mu.Unlock()
	<-s.done
	if err := errors.Join(s.db.Close(), s.dir.unlock()); err != nil {
		return fmt.Errorf("store: %w", err)
	}
	return nil
}

// Put keeps a value, some time soon and if there is room. It never waits.
func (s *Store) Put(key, value []byte) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed || len(key)+len(value) > MaxValueBytes {
		s.dropped.Add(1)
		return
	}
	select {
	case s.puts <- put{key, value}:
	default:
		s.dropped.Add(1)
	}
}

// Get returns a value, the newest of its key.
func (s *Store) Get(key []byte) (value []byte, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return nil, false
	}
	defer func() {
		if p := recover(); p != nil { // of a damaged table
			s.fault("read", fmt.Errorf("panic: %v", p))
			value, ok = nil, false
		}
		if ok {
			s.hits.Add(1)
		} else {
			s.misses.Add(1)
		}
	}()
	err := s.db.View(func(t *badger.Txn) error {
		for i := len(s.segments) - 1; i >= 0; i-- {
			item, err := t.Get(keyOf(s.segments[i].number, key))
			if errors.Is(err, badger.ErrKeyNotFound) {
				continue
			}
			if err != nil {
				return err
			}
			value, err = item.ValueCopy(nil)
			ok = err == nil
			return err
		}
		return nil
	})
	if err != nil {
		s.fault("read", err)
		return nil, false
	}
	return value, ok
}

// Each calls f for each value, until it returns false. f must not
// call the store.
func (s *Store) Each(f func(key, value []byte) bool) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return txn.Errorf(errcode.Unavailable, "store: it is closed")
	}
	return s.db.View(func(t *badger.Txn) error {
		it := t.NewIterator(badger.DefaultIteratorOptions)
		defer it.Close()
		for it.Rewind(); it.Valid(); it.Next() {
			_, key, ok := parseKey(it.Item().Key())
			if !ok {
				continue
			}
			goOn := true
			if err := it.Item().Value(func(v []byte) error { goOn = f(key, v); return nil }); err != nil {
				return fmt.Errorf("store: %w", err)
			}
			if !goOn {
				return nil
			}
		}
		return nil
	})
}

// Stats returns what the store did.
func (s *Store) Stats() Stats {
	s.mu.RLock()
	defer s.mu.RUnlock()
	out := Stats{
		Hits: s.hits.Load(), Misses: s.misses.Load(), Written: s.written.Load(), Dropped: s.dropped.Load(),
		Evicted: s.evicted.Load(), Faults: s.faults.Load(),
	}
	for _, g := range s.segments {
		out.Bytes += g.bytes
	}
	return out
}

// fault notes that something failed. What is damaged is put aside when the store
// is opened next.
func (s *Store) fault(what string, err error) {
	s.faults.Add(1)
	if what == "read" {
		_ = s.dir.mark("it could not be read: " + err.Error())
	}
	if last, now := s.told.Load(), time.Now().UnixMilli(); now-last > 60_000 && s.told.CompareAndSwap(last, now) {
		s.cfg.Logger.Warn("the store of the edge fails; the log is asked instead", "what", what, "error", err)
	}
}

// unusable reports whether an error is of the folder, not of what is in it.
func unusable(err error) bool {
	return errors.Is(err, os.ErrPermission) || outOfSpace(err)
}

package store

import (
	"bytes"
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

// MaxValueBytes is the maximum combined size of a key and its value.
const MaxValueBytes = 1 << 20

// Stats holds a store's size and its counters since it was opened.
type Stats struct {
	// Bytes is the approximate size of the stored data.
	Bytes int64
	// Hits counts the calls to Get that found a value.
	Hits uint64
	// Misses counts the calls to Get that found no value.
	Misses uint64
	// Written counts the values written.
	Written uint64
	// Dropped counts the values discarded, for example because the queue or the disk was full.
	Dropped uint64
	// Evicted counts the bytes evicted.
	Evicted uint64
	// Faults counts failed reads and writes.
	Faults uint64
}

// Store is an open store. Its methods are safe for concurrent use.
type Store struct {
	cfg  Config
	dir  *directory
	db   *badger.DB
	puts chan put
	done chan struct{}

	mu       sync.RWMutex
	closed   bool
	segments []segment // oldest first; writes go to the last one

	hits, misses, written, dropped, evicted, failures atomic.Uint64
	lastLogged                                        atomic.Int64 // time of the last logged error, in Unix ms
}

type put struct {
	key, value []byte
}

// queueSize is the capacity of the write queue. When the queue is full, Put drops values instead of
// blocking.
const queueSize = 4096

// Open opens the store in cfg.Dir, creating the directory if necessary. It fails with
// errcode.FailedPrecondition if the directory is unusable or locked by another process. A corrupt
// database is moved aside and replaced by an empty one.
func Open(cfg Config) (*Store, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	dir, err := lockDirectory(cfg.Dir)
	if err != nil {
		return nil, err
	}
	s := &Store{cfg: cfg, dir: dir, puts: make(chan put, queueSize), done: make(chan struct{})}
	if err := s.open(); err != nil {
		return nil, errors.Join(err, dir.unlock())
	}
	go s.write()
	return s, nil
}

// open opens the existing database, or an empty one if the existing one is corrupt.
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
	aside, err := s.dir.moveAside(s.cfg.now())
	if err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "store: %s is damaged (%w) and cannot be moved aside: %w", s.cfg.Dir, reason, err)
	}
	s.cfg.Logger.Warn("the edge store was damaged and has been reset", "reason", reason, "aside", aside)
	if err := s.tryOpen(); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "store: %s cannot be used: %w", s.cfg.Dir, err)
	}
	return nil
}

// tryOpen opens the database and reads its segments. It flags the database as suspect until it has
// finished, so that a database that crashes the process is not opened again.
func (s *Store) tryOpen() (err error) {
	if s.dir.full() {
		return fmt.Errorf("the disk is almost full: %w", syscall.ENOSPC)
	}
	if err := s.dir.mark("a process crashed while opening the database"); err != nil {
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
	if err != nil { // after an error, db is not safe to close
		return err
	}
	s.db = db
	s.segments, err = s.readSegments()
	if err != nil {
		return err
	}
	return s.dir.unmark()
}

// Close writes the queued values and closes the store.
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

// Put queues a copy of a value for writing. It never blocks; the value is dropped if it is too large or the queue is
// full. Until the value has been written, and if it is dropped, Get returns the key's previous value.
func (s *Store) Put(key, value []byte) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed || len(key)+len(value) > MaxValueBytes {
		s.dropped.Add(1)
		return
	}
	select {
	case s.puts <- put{bytes.Clone(key), bytes.Clone(value)}:
	default:
		s.dropped.Add(1)
	}
}

// Get returns the most recent value for key.
func (s *Store) Get(key []byte) (value []byte, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return nil, false
	}
	defer func() {
		if p := recover(); p != nil { // Badger panics on a corrupt table
			s.recordError("read", fmt.Errorf("panic: %v", p))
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
		s.recordError("read", err)
		return nil, false
	}
	return value, ok
}

// Each calls f for each value until f returns false. f must not call methods of the store.
func (s *Store) Each(f func(key, value []byte) bool) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return txn.Errorf(errcode.Unavailable, "store: already closed")
	}
	return s.db.View(func(t *badger.Txn) error {
		it := t.NewIterator(badger.DefaultIteratorOptions)
		defer it.Close()
		for it.Rewind(); it.Valid(); it.Next() {
			_, key, ok := parseKey(it.Item().Key())
			if !ok || len(key) == 0 { // an empty key marks a segment that is being dropped
				continue
			}
			more := true
			if err := it.Item().Value(func(v []byte) error { more = f(key, v); return nil }); err != nil {
				return fmt.Errorf("store: %w", err)
			}
			if !more {
				return nil
			}
		}
		return nil
	})
}

// Stats returns the store's statistics.
func (s *Store) Stats() Stats {
	s.mu.RLock()
	defer s.mu.RUnlock()
	out := Stats{
		Hits: s.hits.Load(), Misses: s.misses.Load(), Written: s.written.Load(), Dropped: s.dropped.Load(),
		Evicted: s.evicted.Load(), Faults: s.failures.Load(),
	}
	for _, g := range s.segments {
		out.Bytes += g.bytes
	}
	return out
}

// recordError counts a failed operation and logs at most one failure per minute. A failed read also flags
// the database, so that the next Open replaces it.
func (s *Store) recordError(what string, err error) {
	s.failures.Add(1)
	if what == "read" {
		_ = s.dir.mark("a read failed: " + err.Error())
	}
	if last, now := s.lastLogged.Load(), time.Now().UnixMilli(); now-last > 60_000 && s.lastLogged.CompareAndSwap(last, now) {
		s.cfg.Logger.Warn("edge store operation failed", "what", what, "error", err)
	}
}

// unusable reports whether err comes from the directory (permissions or free space) and not from
// corrupt data.
func unusable(err error) bool {
	return errors.Is(err, os.ErrPermission) || outOfSpace(err)
}

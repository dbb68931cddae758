package store

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/dgraph-io/badger/v4"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// entryOverhead approximates the bytes that an entry uses in addition to its key and value.
const entryOverhead = 64

// database is an open Badger database with a limit on its size. Badger hides expired entries, but does not report
// them. They count toward the limit until a write needs their space, and sweeps them away.
type database struct {
	badger   *badger.DB
	dir      *directory
	maxBytes int64

	// writing serializes writes, and guards the following fields. Reads do not take it.
	writing sync.Mutex
	// bytes is the size of the entries, including those that have expired since the last sweep.
	bytes int64
	// firstExpiry is a Unix time before which none of those entries expires.
	firstExpiry uint64
	// nextSweep is the earliest time for another sweep.
	nextSweep time.Time
}

func openDatabase(cfg Config) (*database, error) {
	dir, err := lockDirectory(cfg.Dir)
	if err != nil {
		return nil, err
	}
	db := &database{dir: dir, maxBytes: cfg.MaxBytes}
	db.badger, err = dir.open(cfg.Logger)
	if err != nil {
		return nil, errors.Join(err, dir.release())
	}
	if err := db.sweep(); err != nil {
		return nil, errors.Join(err, db.close())
	}
	if dir.temporary {
		cfg.Logger.Warn("the edge's store has no directory, so a restart will lose its values; set --store-dir, or store.Config.Dir")
	}
	return db, nil
}

func (db *database) close() error {
	if err := errors.Join(db.badger.Close(), db.dir.release()); err != nil {
		return fmt.Errorf("store: %w", err)
	}
	return nil
}

// find calls f with the entry of a key, unless that is missing or has expired.
func (db *database) find(key []byte, f func(*badger.Item) error) error {
	return db.badger.View(func(t *badger.Txn) error {
		item, err := t.Get(key)
		if errors.Is(err, badger.ErrKeyNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		return f(item)
	})
}

func (db *database) put(key, value []byte, ttl time.Duration) error {
	db.writing.Lock()
	defer db.writing.Unlock()
	size := entrySize(key, int64(len(value)))
	if db.bytes+size > db.maxBytes && db.sweepIsDue() {
		if err := db.sweep(); err != nil {
			return err
		}
	}
	entry := badger.NewEntry(key, value)
	if ttl > 0 {
		// Badger counts whole seconds, and its own WithTTL rounds down, so that a value could expire at once.
		entry.ExpiresAt = uint64(time.Now().Add(ttl).Unix() + 1)
		db.firstExpiry = min(db.firstExpiry, entry.ExpiresAt)
	}
	return db.replace(key, size, func(t *badger.Txn) error { return t.SetEntry(entry) })
}

func (db *database) delete(key []byte) error {
	db.writing.Lock()
	defer db.writing.Unlock()
	return db.replace(key, 0, func(t *badger.Txn) error { return t.Delete(key) })
}

// replace commits a write after which the key's entry has the given size, if there is room for that.
func (db *database) replace(key []byte, size int64, write func(*badger.Txn) error) error {
	growth := size
	err := db.find(key, func(previous *badger.Item) error {
		growth -= entrySize(key, previous.ValueSize())
		return nil
	})
	if err != nil {
		return err
	}
	// A store is above its limit if that was lowered. It must still be able to shrink.
	if growth > 0 && db.bytes+growth > db.maxBytes {
		return txn.Errorf(errcode.ResourceExhausted,
			"the edge's store has reached its limit of %d bytes; wait for keys to expire, delete some, or raise the limit", db.maxBytes)
	}
	if err := db.dir.checkSpace(); err != nil {
		return err
	}
	if err := db.badger.Update(write); err != nil {
		return err
	}
	db.bytes += growth
	return nil
}

func entrySize(key []byte, valueBytes int64) int64 {
	return int64(len(key)-len(keyPrefix)) + valueBytes + entryOverhead
}

// sweepIsDue reports whether a sweep may free space, and has left the writers their share of the time.
func (db *database) sweepIsDue() bool {
	now := time.Now()
	return db.firstExpiry <= uint64(now.Unix()) && now.After(db.nextSweep)
}

// sweep measures the live entries, and deletes the expired ones. Badger would drop those only when a write falls into
// the same range of keys, which never happens if the keys ascend.
func (db *database) sweep() error {
	if err := db.dir.checkSpace(); err != nil {
		return err
	}
	start := time.Now()
	snapshot := db.badger.NewTransaction(false)
	defer snapshot.Discard()
	entries := snapshot.NewIterator(badger.IteratorOptions{AllVersions: true}) // includes the expired ones
	defer entries.Close()
	deletions := db.badger.NewWriteBatch()
	defer deletions.Cancel()

	var key []byte
	var live int64
	firstExpiry := uint64(math.MaxUint64)
	for entries.Rewind(); entries.Valid(); entries.Next() {
		item := entries.Item()
		if bytes.Equal(item.Key(), key) { // an older version
			continue
		}
		key = item.KeyCopy(key)
		expires := item.ExpiresAt() != 0
		if !item.IsDeletedOrExpired() {
			live += entrySize(key, item.ValueSize())
			if expires {
				firstExpiry = min(firstExpiry, item.ExpiresAt())
			}
		} else if expires { // otherwise it is a deletion already
			if err := deletions.Delete(bytes.Clone(key)); err != nil {
				return err
			}
		}
	}
	if err := deletions.Flush(); err != nil {
		return err
	}
	db.bytes = live
	db.firstExpiry = firstExpiry
	// In a large store, more keys expire during each sweep. Without a pause, every waiting write would run its own.
	db.nextSweep = time.Now().Add(time.Since(start))
	return nil
}

package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dgraph-io/badger/v4"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// entryOverhead approximates the bytes that an entry uses in addition to its key and value.
	entryOverhead = 64
	// sweepBatch is the number of deletions in one transaction. Badger allows that many even with the largest keys.
	sweepBatch = 256
	// reopenDelay is the time for which a failure is repeated, because an attempt to open may read all files.
	reopenDelay = time.Second
)

// database is an open Badger database with a limit on its size. Badger hides expired entries, but does not report
// them. They count toward the limit until a write needs their space, and sweeps them away.
//
// A database stops for good at its first failure, and the Store then opens another. Badger does not recover by itself: if
// it cannot create a memtable, a read panics and a write exits the process, and if it cannot flush or compact, all
// operations eventually block. The accepted writes are in its log.
type database struct {
	badger   *badger.DB // nil if it could not be opened
	dir      *directory
	maxBytes int64

	// inUse is read-locked during each operation. stop locks it forever.
	inUse sync.RWMutex
	// stopped is the reason why the database has stopped, or nil.
	stopped atomic.Pointer[error]
	closing sync.Once
	// closed is closed once Badger is. closeErr and closedAt are valid from then on.
	closed   chan struct{}
	closeErr error
	closedAt time.Time

	// writing serializes writes, and guards the following fields. Reads do not take it.
	writing sync.Mutex
	// bytes is the size of the entries, including those that have expired since the last sweep.
	bytes int64
	// firstExpiry is a Unix time before which none of those entries expires.
	firstExpiry uint64
	// nextSweep is the earliest time for another sweep.
	nextSweep time.Time
}

// openDatabase returns a database, which has stopped if it could not be opened.
func openDatabase(dir *directory, cfg Config) *database {
	db := &database{dir: dir, maxBytes: cfg.MaxBytes, closed: make(chan struct{})}
	err := db.use(func() (err error) {
		db.badger, err = dir.open(badgerLogger{cfg.Logger, db.stop})
		if err != nil {
			db.stopped.Store(&err) // unlike what Badger may have logged, it names the remedy
			return err
		}
		return db.sweep()
	})
	if err != nil {
		db.stop(err)
	}
	return db
}

// use runs an operation, unless the database has stopped.
func (db *database) use(operation func() error) (err error) {
	if !db.inUse.TryRLock() {
		return db.failure()
	}
	defer db.inUse.RUnlock()
	defer func() {
		if p := recover(); p != nil { // a read can overtake the news of a failed write
			db.stop(fmt.Errorf("%.200v", p))
			err = db.failure()
		}
	}()
	return operation()
}

// failure returns the reason why the database has stopped, or nil.
func (db *database) failure() error {
	if cause := db.stopped.Load(); cause != nil {
		return *cause
	}
	return nil
}

// stop makes all further operations fail, and closes Badger after the running ones. It does not wait, because Badger
// closes only once it has flushed, which takes as long as the fault lasts.
func (db *database) stop(cause error) {
	db.stopped.CompareAndSwap(nil, &cause)
	db.closing.Do(func() {
		go func() {
			db.inUse.Lock()
			if db.badger != nil {
				db.closeErr = db.badger.Close()
			}
			db.closedAt = time.Now()
			close(db.closed)
		}()
	})
}

// isReplaceable reports whether the database has stopped, and it is time to open another.
func (db *database) isReplaceable() bool {
	select {
	case <-db.closed:
		return time.Since(db.closedAt) >= reopenDelay
	default:
		return false
	}
}

// commit runs a transaction that writes. The caller must hold db.writing, unless it is opening the database.
func (db *database) commit(write func(*badger.Txn) error) error {
	if err := cmp.Or(db.failure(), db.dir.checkSpace()); err != nil { // a full disk must not stop the reads
		return err
	}
	err := db.badger.Update(write)
	if err != nil {
		db.stop(err)
	}
	return err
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
	if err := db.commit(write); err != nil {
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
	start := time.Now()
	snapshot := db.badger.NewTransaction(false)
	defer snapshot.Discard()
	entries := snapshot.NewIterator(badger.IteratorOptions{AllVersions: true}) // includes the expired ones
	defer entries.Close()

	var expired [][]byte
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
			expired = append(expired, bytes.Clone(key))
		}
		if len(expired) == sweepBatch {
			if err := db.deleteAll(expired); err != nil {
				return err
			}
			expired = nil
		}
	}
	if err := db.deleteAll(expired); err != nil {
		return err
	}
	db.bytes = live
	db.firstExpiry = firstExpiry
	// In a large store, more keys expire during each sweep. Without a pause, every waiting write would run its own.
	db.nextSweep = time.Now().Add(time.Since(start))
	return nil
}

// deleteAll does not use Badger's WriteBatch, which would send further writes after one has failed.
func (db *database) deleteAll(keys [][]byte) error {
	return db.commit(func(t *badger.Txn) (err error) {
		for _, key := range keys {
			err = cmp.Or(err, t.Delete(key))
		}
		return err
	})
}

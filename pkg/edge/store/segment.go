package store

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/dgraph-io/badger/v4"
)

// segment is the unit of eviction. The oldest segment is dropped when the store is full or when the
// segment's newest value has expired. All keys of a segment are prefixed with its number.
type segment struct {
	number uint64
	bytes  int64
	// oldest and newest are the times of the first and the last write. oldest is set only in the
	// segment that is being written.
	oldest, newest time.Time
}

// segmentsKept is the number of segments in a full store.
const segmentsKept = 8

// segmentsPerAge determines when a segment is rolled: after Config.MaxAge/segmentsPerAge. An expired
// value stays on disk for at most that long before its segment is dropped.
const segmentsPerAge = 4

// entryOverhead approximates the bytes that an entry uses in addition to its key and value.
const entryOverhead = 32

// batchBytes is the target size of a write batch.
const batchBytes = 512 << 10

// segmentTag is the first byte of every key.
const segmentTag = 's'

func prefixOf(number uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{segmentTag}, number)
}

// keyOf returns the segment prefix followed by the length-prefixed key.
func keyOf(number uint64, key []byte) []byte {
	out := prefixOf(number)
	return append(binary.AppendUvarint(out, uint64(len(key))), key...)
}

func parseKey(raw []byte) (number uint64, key []byte, ok bool) {
	if len(raw) < 10 || raw[0] != segmentTag {
		return 0, nil, false
	}
	n, used := binary.Uvarint(raw[9:])
	if used <= 0 || n != uint64(len(raw)-9-used) {
		return 0, nil, false
	}
	return binary.BigEndian.Uint64(raw[1:9]), raw[9+used:], true
}

// readSegments rebuilds the segment list from the database, and appends an empty segment for new
// writes.
func (s *Store) readSegments() ([]segment, error) {
	var out []segment
	err := s.db.View(func(t *badger.Txn) error {
		options := badger.DefaultIteratorOptions
		options.PrefetchValues = false
		options.AllVersions = true // expired values are still on the disk, so their segments must be dropped
		it := t.NewIterator(options)
		defer it.Close()
		for it.Rewind(); it.Valid(); it.Next() {
			item := it.Item()
			number, _, ok := parseKey(item.Key())
			if !ok {
				return errors.New("the database contains a key in an unknown format")
			}
			if len(out) == 0 || out[len(out)-1].number != number {
				out = append(out, segment{number: number})
			}
			last := &out[len(out)-1]
			last.bytes += item.KeySize() + item.ValueSize() + entryOverhead
			//nolint:gosec // a Unix time fits in an int64
			if at := time.Unix(int64(item.ExpiresAt()), 0).Add(-s.cfg.MaxAge); at.After(last.newest) {
				last.newest = at
			}
		}
		return nil
	})
	next := uint64(1)
	if len(out) > 0 {
		next = out[len(out)-1].number + 1
	}
	return append(out, segment{number: next}), err
}

// write writes queued values and evicts segments until the s.puts channel is closed. It runs on the
// only goroutine that modifies the database.
func (s *Store) write() {
	defer close(s.done)
	tick := time.NewTicker(min(time.Minute, s.cfg.MaxAge/4))
	defer tick.Stop()
	for {
		select {
		case p, ok := <-s.puts:
			if !ok {
				return
			}
			batch, size := []put{p}, len(p.key)+len(p.value)
			for len(s.puts) > 0 && size < batchBytes {
				if p, ok = <-s.puts; !ok {
					break
				}
				batch = append(batch, p)
				size += len(p.key) + len(p.value)
			}
			s.writeBatch(batch)
		case <-tick.C:
			if err := s.dir.removeDamaged(s.cfg.now().Add(-s.cfg.MaxAge)); err != nil {
				s.recordError("write", err)
			}
		}
		s.evict()
	}
}

func (s *Store) writeBatch(batch []put) {
	if s.dir.full() { // Badger would write to a sparse file whose blocks cannot be allocated
		s.dropped.Add(uint64(len(batch)))
		s.recordError("write", errors.New("the disk is almost full"))
		return
	}
	s.mu.RLock()
	number := s.segments[len(s.segments)-1].number
	s.mu.RUnlock()
	var bytes int64
	w := s.db.NewWriteBatch()
	defer w.Cancel()
	for _, p := range batch {
		key := keyOf(number, p.key)
		if err := w.SetEntry(badger.NewEntry(key, p.value).WithTTL(s.cfg.MaxAge)); err != nil {
			s.dropped.Add(uint64(len(batch)))
			s.recordError("write", err)
			return
		}
		bytes += int64(len(key)+len(p.value)) + entryOverhead
	}
	if err := w.Flush(); err != nil {
		s.dropped.Add(uint64(len(batch)))
		s.recordError("write", err)
		return
	}
	s.written.Add(uint64(len(batch)))
	s.mu.Lock()
	defer s.mu.Unlock()
	last := &s.segments[len(s.segments)-1]
	last.bytes += bytes
	last.newest = s.cfg.now()
	if last.oldest.IsZero() {
		last.oldest = last.newest
	}
}

// evict begins a new segment if the last one is large or old enough. It then drops the oldest segments
// while the store is over its size limit or they have expired.
func (s *Store) evict() {
	for {
		s.mu.Lock()
		last := s.segments[len(s.segments)-1]
		if last.bytes > s.cfg.MaxBytes/segmentsKept || last.bytes > 0 && s.cfg.now().Sub(last.oldest) > s.cfg.MaxAge/segmentsPerAge {
			s.segments = append(s.segments, segment{number: last.number + 1})
		}
		var total int64
		for _, g := range s.segments {
			total += g.bytes
		}
		oldest := s.segments[0]
		aged := s.cfg.now().Sub(oldest.newest) > s.cfg.MaxAge
		if len(s.segments) == 1 || total <= s.cfg.MaxBytes && !aged {
			s.mu.Unlock()
			return
		}
		s.segments = append([]segment(nil), s.segments[1:]...)
		s.mu.Unlock()
		if err := s.drop(oldest.number); err != nil {
			s.recordError("write", err) // the entries still expire through their TTL
		}
		s.evicted.Add(uint64(oldest.bytes)) //nolint:gosec // the value is never negative
	}
}

// drop removes a segment from the disk.
func (s *Store) drop(number uint64) error {
	// DropPrefix does nothing if all keys with the prefix have expired, so add one that has not.
	if !s.dir.full() {
		if err := s.db.Update(func(t *badger.Txn) error { return t.Set(keyOf(number, nil), nil) }); err != nil {
			return err
		}
	}
	return s.db.DropPrefix(prefixOf(number))
}

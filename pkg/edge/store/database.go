package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"time"

	"go.etcd.io/bbolt"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
)

// The database has two buckets:
//
//	values:   key → expiry, value, checksum
//	expiries: expiry, key → nothing
//
// The second lists the keys in the order in which they expire. The sequence number of the first is the total size of its
// entries. Expired entries are hidden, but count until a write needs their space.
const valuesBucket, expiriesBucket = "values", "expiries"

const (
	// entryOverhead approximates the bytes that an entry uses in addition to its key and value.
	entryOverhead = 64

	expiryBytes, checksumBytes = 8, 4
	// never is the expiry of a key without a TTL. It sorts last.
	never = 1<<63 - 1
)

var (
	errFull     = errors.New("the store is full")
	errChecksum = errors.New("an entry has the wrong checksum")
)

// entry is a key with its value.
type entry struct {
	key, value []byte
	expiryMs   int64
}

func newEntry(key string, value []byte, ttl time.Duration) entry {
	e := entry{key: []byte(key), value: value, expiryMs: never}
	if ttl > 0 {
		e.expiryMs = quantity.CeilUnixMs(time.Now().Add(ttl))
	}
	return e
}

func (e entry) size() uint64 { return uint64(len(e.key)) + uint64(len(e.value)) + entryOverhead }

func (e entry) isExpired() bool { return e.expiryMs <= time.Now().UnixMilli() }

// afterExpiry returns the entry's expiry, followed by data.
func (e entry) afterExpiry(data []byte) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(e.expiryMs)), data...)
}

// checksum protects an entry, because bbolt has checksums only for the header of its file.
func checksum(key, stored []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(key), crc32.IEEETable, stored)
}

// buckets is the database within a transaction.
type buckets struct{ values, expiries *bbolt.Bucket }

func createBuckets(tx *bbolt.Tx) error {
	_, err := tx.CreateBucketIfNotExists([]byte(valuesBucket))
	if err == nil {
		_, err = tx.CreateBucketIfNotExists([]byte(expiriesBucket))
	}
	return err
}

func bucketsOf(tx *bbolt.Tx) buckets {
	return buckets{tx.Bucket([]byte(valuesBucket)), tx.Bucket([]byte(expiriesBucket))}
}

// find returns the entry of a key, even if it has expired. Its value is valid only during the transaction.
func (b buckets) find(key []byte) (_ entry, found bool, _ error) {
	stored := b.values.Get(key)
	if stored == nil {
		return entry{}, false, nil
	}
	end := len(stored) - checksumBytes
	if end < expiryBytes || binary.BigEndian.Uint32(stored[end:]) != checksum(key, stored[:end]) {
		return entry{}, false, errChecksum
	}
	expiryMs := int64(binary.BigEndian.Uint64(stored))
	return entry{key: key, value: stored[expiryBytes:end], expiryMs: expiryMs}, true, nil
}

// put stores an entry, or returns errFull if the total size would then exceed maxBytes.
func (b buckets) put(e entry, maxBytes uint64) error {
	limit := max(maxBytes, b.values.Sequence()) // a store is above its limit if that was lowered, and must still be able to shrink
	if err := b.remove(e.key); err != nil {
		return err
	}
	for b.values.Sequence()+e.size() > limit {
		if err := b.removeExpired(); err != nil {
			return err
		}
		limit = maxBytes // the space of other keys is not given out again until the store is within its limit
	}
	stored := e.afterExpiry(e.value)
	return errors.Join(
		b.values.Put(e.key, binary.BigEndian.AppendUint32(stored, checksum(e.key, stored))),
		b.expiries.Put(e.afterExpiry(e.key), nil),
		b.values.SetSequence(b.values.Sequence()+e.size()))
}

// remove deletes a key, if it exists.
func (b buckets) remove(key []byte) error {
	e, found, err := b.find(key)
	if !found {
		return err
	}
	return errors.Join(
		b.values.Delete(key),
		b.expiries.Delete(e.afterExpiry(key)),
		b.values.SetSequence(b.values.Sequence()-e.size()))
}

// removeExpired deletes the key that has expired first, or returns errFull if none has.
func (b buckets) removeExpired() error {
	first, _ := b.expiries.Cursor().First()
	if first == nil {
		return errFull
	}
	e, found, _ := b.find(bytes.Clone(first[expiryBytes:]))
	switch {
	case !found || !bytes.Equal(first, e.afterExpiry(e.key)): // removing the key would leave this element, and put would never end
		return errChecksum
	case !e.isExpired():
		return errFull
	}
	return b.remove(e.key)
}

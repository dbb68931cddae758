package rkcyimpl

import (
	"encoding/base64"
	"fmt"
	"iter"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// indexRange implements concern.Range, whose methods are documented there.
type indexRange[K any, M proto.Message, B any] struct {
	tx     txn.Tx
	value  string
	source Source[K, M]
	// from is the first position in the range, and to is the first after it. nil is the end of the list.
	from, to, cursor *rkcyv1.IndexEntry
	reverse          bool
	skip, limit      int
	// err is set if an argument was invalid.
	err error
}

// Source describes an index to a concern.Range.
type Source[K any, M proto.Message] struct {
	// Concern and Index are the names of the indexed Concern and of the index Concern.
	Concern, Index string
	// Sorter is nil if the lists are ordered only by key.
	Sorter Sorter
	Read   func(key string) txn.TypedStep[M]
	KeyOf  func(M) string
	// Parse is nil if K is string.
	Parse func(key string) (K, error)
}

// Sorter computes the sort keys of an index.
type Sorter interface {
	// Order is the same as Index.Order.
	Order(proto.Message) []byte
	// Bounds returns the sort keys between which the first ordering field compares with value as the operator says.
	// from is inclusive, and to is exclusive.
	Bounds(operator string, value any) (from, to []byte, err error)
}

// NewRange returns the whole list for a value.
func NewRange[B, K any, M proto.Message](tx txn.Tx, source Source[K, M], value string) concern.Range[K, M, B] {
	return indexRange[K, M, B]{tx: tx, source: source, value: value, limit: math.MaxInt32}
}

func (r indexRange[K, M, B]) AtLeast(v B) concern.Range[K, M, B] { return r.bound(">=", v) }

func (r indexRange[K, M, B]) AtMost(v B) concern.Range[K, M, B] { return r.bound("<=", v) }

func (r indexRange[K, M, B]) Above(v B) concern.Range[K, M, B] { return r.bound(">", v) }

func (r indexRange[K, M, B]) Below(v B) concern.Range[K, M, B] { return r.bound("<", v) }

func (r indexRange[K, M, B]) Reverse() concern.Range[K, M, B] {
	r.reverse = !r.reverse
	return r
}

func (r indexRange[K, M, B]) Skip(n int) concern.Range[K, M, B] {
	if n < 0 {
		return r.invalid("cannot skip %d instances", n)
	}
	r.skip += min(n, math.MaxInt-r.skip)
	return r
}

func (r indexRange[K, M, B]) Limit(n int) concern.Range[K, M, B] {
	r.limit = max(min(r.limit, n), 0)
	return r
}

func (r indexRange[K, M, B]) Cursor(instance M) string {
	raw, _ := codec.Marshal(r.positionOf(instance)) // cannot fail: the key of a stored instance is valid
	return base64.RawURLEncoding.EncodeToString(raw)
}

func (r indexRange[K, M, B]) After(cursor string) concern.Range[K, M, B] {
	if cursor == "" {
		return r
	}
	at := &rkcyv1.IndexEntry{}
	raw, err := base64.RawURLEncoding.DecodeString(cursor)
	if err != nil || codec.UnmarshalUntrusted(raw, at) != nil || txnlimit.CheckKey(at.GetKey()) != nil {
		return r.invalid("the cursor is malformed")
	}
	r.cursor = at
	return r
}

func (r indexRange[K, M, B]) invalid(format string, args ...any) indexRange[K, M, B] {
	r.err = txn.Errorf(errcode.InvalidArgument, "index %s: %w", r.source.Index, fmt.Errorf(format, args...))
	return r
}

func (r indexRange[K, M, B]) bound(operator string, v B) indexRange[K, M, B] {
	if r.source.Sorter == nil {
		return r.invalid("a bound needs a field in \"order\"")
	}
	from, to, err := r.source.Sorter.Bounds(operator, v)
	if err != nil {
		return r.invalid("%w", err)
	}
	return r.within(&rkcyv1.IndexEntry{Order: from}, &rkcyv1.IndexEntry{Order: to})
}

// within intersects the range with another.
func (r indexRange[K, M, B]) within(from, to *rkcyv1.IndexEntry) indexRange[K, M, B] {
	entry := func(e *rkcyv1.IndexEntry) indextree.Entry {
		return indextree.Entry{Order: e.GetOrder(), Key: []byte(e.GetKey())}
	}
	if from != nil && entry(from).Compare(entry(r.from)) > 0 {
		r.from = from
	}
	if to != nil && (r.to == nil || entry(to).Compare(entry(r.to)) < 0) {
		r.to = to
	}
	return r
}

func (r indexRange[K, M, B]) positionOf(instance M) *rkcyv1.IndexEntry {
	at := &rkcyv1.IndexEntry{Key: r.source.KeyOf(instance)}
	if r.source.Sorter != nil {
		at.Order = r.source.Sorter.Order(instance)
	}
	return at
}

// successor returns the first position after at. No key contains a zero byte.
func successor(at *rkcyv1.IndexEntry) *rkcyv1.IndexEntry {
	return &rkcyv1.IndexEntry{Order: at.GetOrder(), Key: at.GetKey() + "\x01"}
}

// pastCursor returns the same range, with its cursor turned into a bound.
func (r indexRange[K, M, B]) pastCursor() indexRange[K, M, B] {
	at := r.cursor
	r.cursor = nil
	switch {
	case at == nil:
		return r
	case r.reverse:
		return r.within(nil, at)
	}
	return r.within(successor(at), nil)
}

// scan asks for at most n entries, and returns the function that gets them.
func (r indexRange[K, M, B]) scan(n int) func() (*rkcyv1.IndexKeys, error) {
	if err := r.err; err != nil {
		return func() (*rkcyv1.IndexKeys, error) { return nil, err }
	}
	r = r.pastCursor()
	return txn.Call(r.tx, indextree.Scan(r.source.Index, r.value, &rkcyv1.IndexScan{
		From: r.from, To: r.to, Descending: r.reverse, Skip: uint64(r.skip), Limit: uint32(min(n, r.limit)),
	})).Get
}

func (r indexRange[K, M, B]) Count() txn.Future[int] {
	get, limit := r.scan(0), r.limit
	return txn.NewFuture(func() (int, error) {
		found, err := get()
		return min(int(found.GetCount()), limit), err
	})
}

func (r indexRange[K, M, B]) Keys() txn.Future[[]K] {
	get, index, parse := r.scan(r.limit), r.source.Index, r.source.Parse
	return txn.NewFuture(func() ([]K, error) {
		found, err := get()
		if keys, plain := any(found.GetKeys()).([]K); plain || err != nil {
			return keys, err
		}
		keys := make([]K, len(found.GetKeys()))
		for i, key := range found.GetKeys() {
			keys[i], err = parse(key)
			if err != nil {
				return nil, txn.Errorf(errcode.DataLoss, "index %s lists the invalid key %q: %w", index, key, err)
			}
		}
		return keys, nil
	})
}

func (r indexRange[K, M, B]) All() iter.Seq2[M, error] {
	return func(yield func(M, error) bool) {
		if err := r.iterate(func(m M) bool { return yield(m, nil) }); err != nil {
			var none M
			yield(none, err)
		}
	}
}

// List is simpler than All, because no code of the function runs between its calls.
func (r indexRange[K, M, B]) List() ([]M, error) {
	r.tx.Writes(r.source.Concern, math.MaxInt) // for its effect: it fails a saga
	found, err := r.scan(r.limit)()
	keys := found.GetKeys()
	if err != nil || len(keys) == 0 {
		return nil, err
	}
	reads := make([]txn.Future[M], len(keys))
	for i, key := range keys {
		reads[i] = txn.Call(r.tx, r.source.Read(key))
	}
	all := make([]M, len(keys))
	for i, key := range keys {
		all[i], err = r.source.get(reads[i], key)
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// get returns the result of reading an instance that the index lists.
func (s *Source[K, M]) get(read txn.Future[M], key string) (M, error) {
	instance, err := read.Get()
	if err != nil && txn.CodeOf(err) == errcode.NotFound {
		err = txn.Errorf(errcode.DataLoss, "index %s lists %s %q, which does not exist", s.Index, s.Concern, key)
	}
	return instance, err
}

func (r indexRange[K, M, B]) First() (M, error) { return r.At(0) }

func (r indexRange[K, M, B]) FindFirst() (M, bool, error) { return txn.Found(r.First()) }

func (r indexRange[K, M, B]) At(rank int) (none M, _ error) {
	all, err := r.Skip(rank).Limit(min(r.limit-rank, 1)).List()
	if err != nil {
		return none, err
	}
	if len(all) == 0 {
		return none, txn.Errorf(errcode.NotFound, "index %s has no entry of rank %d in this range of %q", r.source.Index, rank, r.value)
	}
	return all[0], nil
}

func (r indexRange[K, M, B]) Rank(key K) (int, error) {
	instance, err := txn.Call(r.tx, r.source.Read(fmt.Sprint(key))).Get()
	if err != nil {
		return 0, err
	}
	// Scan backward from the instance, which must be the first entry found.
	at, back := r.positionOf(instance), r.pastCursor()
	back.reverse = !r.reverse
	back.skip, back.limit = 0, 1
	if r.reverse {
		back = back.within(at, nil)
	} else {
		back = back.within(nil, successor(at))
	}
	found, err := back.scan(1)()
	if err != nil {
		return 0, err
	}
	rank := int(found.GetCount()) - 1 - r.skip
	if !slices.Contains(found.GetKeys(), at.GetKey()) || rank < 0 || rank >= r.limit {
		return 0, txn.Errorf(errcode.NotFound, "%s %q is not in this range of index %s", r.source.Concern, at.GetKey(), r.source.Index)
	}
	return rank, nil
}

// iterate scans and reads a batch of instances at a time, beginning with one.
func (r indexRange[K, M, B]) iterate(yield func(M) bool) error {
	_, calls := r.tx.Writes(r.source.Concern, math.MaxInt)
	seen := map[string]bool{}
	for batch := 1; ; {
		found, err := r.scan(batch)()
		if err != nil {
			return err
		}
		keys, reads := found.GetKeys(), make([]txn.Future[M], len(found.GetKeys()))
		for i, key := range keys {
			if !seen[key] {
				reads[i] = txn.Call(r.tx, r.source.Read(key))
			}
		}
		// A write to an instance that the loop has not met may affect the rest of the batch, which is then dropped.
		taken, stale := 0, false
		for ; taken < len(keys) && !stale; taken++ {
			if seen[keys[taken]] {
				continue
			}
			instance, err := r.source.get(reads[taken], keys[taken])
			if err != nil || !yield(instance) {
				return err
			}
			var written []string
			written, calls = r.tx.Writes(r.source.Concern, calls)
			seen[keys[taken]], r.limit = true, r.limit-1
			stale = slices.ContainsFunc(written, func(key string) bool { return !seen[key] })
		}
		if r.limit == 0 || !stale && uint64(len(keys)) == found.GetCount() {
			return nil
		}
		r.cursor, r.skip = &rkcyv1.IndexEntry{Order: found.GetOrders()[taken-1], Key: keys[taken-1]}, 0
		if batch = min(2*batch, indextree.MaxBatch); stale {
			batch = 1
		}
	}
}

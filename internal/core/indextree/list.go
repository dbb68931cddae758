package indextree

import (
	"cmp"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// MaxBatch is the largest limit of a scan that another one can continue. Only such a scan returns its sort keys. It must
// not shrink, because older programs scan in batches of this size.
const MaxBatch = 128

// List is one list of an index.
type List struct {
	// Root is the result of RootKey.
	Root string
	// Read returns the content of a page, or nil if it does not exist. The List does not modify the content.
	Read func(key string) ([]byte, error)
	// Heap, if not nil, is the memory for the keys of pages.
	Heap *wire.Heap
}

func (l List) root() (node, error) {
	content, err := l.Read(l.Root)
	return decode(content), err
}

// child returns the page to which an item of parent refers.
func (l List) child(parent *node, it *item) (node, error) {
	key := l.pageKey(it.page)
	content, err := l.Read(key)
	n := decode(content)
	n.key = key
	// An empty page is never stored, so this one is missing. Checking the height also ends a descent through damaged
	// pages that form a cycle.
	if err == nil && (len(n.items) == 0 || n.height != parent.height-1) {
		err = l.errDamaged(it.page)
	}
	return n, err
}

func (l List) errDamaged(page uint64) error {
	return txn.Errorf(errcode.DataLoss, "the index page %q does not match the rest of its list; run \"db verify\"", pageKey(l.Root, page))
}

// Len returns the number of entries.
func (l List) Len() (count uint64, _ error) {
	n, err := l.root()
	for it := range n.all() {
		count += it.count
	}
	return count, err
}

// Rank returns the number of entries that precede e, which need not be in the list.
func (l List) Rank(e Entry) (rank uint64, _ error) {
	n, err := l.root()
	for err == nil {
		it, _, skipped := n.seek(e)
		rank += skipped
		if n.height == 0 {
			// seek has not counted the item that it found, which precedes e unless it is e.
			if it.Compare(e) < 0 {
				rank += it.count
			}
			break
		}
		n, err = l.child(&n, &it)
	}
	return rank, err
}

// Slice returns the entries from rank from up to, but not including, rank to, which must not exceed Len. It continues
// after an error, so that Read learns all the pages that are needed next.
func (l List) Slice(from, to uint64) ([]Entry, error) {
	n, err := l.root()
	if err != nil || from >= to {
		return nil, err
	}
	found := make([]Entry, 0, to-from)
	// The counts in the inner pages have promised this many entries.
	if err = l.collect(n, 0, from, to, &found); err == nil && uint64(len(found)) != to-from {
		err = l.errDamaged(0)
	}
	return found, err
}

// collect is Slice for a page whose first entry has the given rank.
func (l List) collect(n node, rank, from, to uint64, found *[]Entry) (failure error) {
	for it := range n.all() {
		switch {
		case rank >= to:
			return failure
		case rank+it.count <= from:
		case n.height == 0:
			*found = append(*found, it.Entry)
		default:
			child, err := l.child(&n, it)
			if err == nil {
				err = l.collect(child, rank, from, to, found)
			}
			failure = cmp.Or(failure, err)
		}
		rank += it.count
	}
	return failure
}

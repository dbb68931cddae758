// Package indextree implements a list of a secondary index as a counted B+ tree. See docs/design/indexes.md.
//
// The package stores nothing: an operation reads pages through a function, and returns the pages to write. The model,
// the backfill and the tools can therefore share it. It is deterministic.
package indextree

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"iter"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
)

// MaxOrderBytes is the maximum length of a sort key. It bounds the size of a page.
const MaxOrderBytes = 1024

const (
	// maxRootKeyBytes leaves room for the suffix of a page's key.
	maxRootKeyBytes = txnlimit.MaxKeyBytes - 32
	hashedPrefix    = "%list:"
)

// RootKey returns the key of the root page of the list for a value. That is the value itself, unless it is too long or
// could be the key of another page.
func RootKey(value string) string {
	if len(value) <= maxRootKeyBytes && !strings.Contains(value, logrecord.PageInfix) && !strings.HasPrefix(value, hashedPrefix) {
		return value
	}
	sum := sha256.Sum256([]byte(value))
	return hashedPrefix + hex.EncodeToString(sum[:])
}

// Entry is a position in a list. Entries are sorted by Order, and then by Key.
type Entry struct {
	// Order is the sort key, and Key is the key of the indexed instance.
	Order, Key []byte
}

// Compare returns -1, 0 or 1 if e precedes, equals or follows o.
func (e Entry) Compare(o Entry) int {
	if c := bytes.Compare(e.Order, o.Order); c != 0 {
		return c
	}
	return bytes.Compare(e.Key, o.Key)
}

// separator returns the shortest position that follows left, but does not follow right.
func separator(left, right Entry) Entry {
	// distinct returns the shortest prefix of b that follows a.
	distinct := func(a, b []byte) []byte {
		n := 0
		for n < len(a) && n < len(b) && a[n] == b[n] {
			n++
		}
		return b[:min(n+1, len(b))]
	}
	if bytes.Equal(left.Order, right.Order) {
		return Entry{right.Order, distinct(left.Key, right.Key)}
	}
	// The sort keys differ, so no key is needed. The empty one precedes all others, and so cannot follow right.
	return Entry{Order: distinct(left.Order, right.Order)}
}

// Page is a page to write. Content is nil if the page is to be deleted.
type Page struct {
	Key     string
	Content []byte
}

// Entries returns the entries in the content of a page. Only a leaf has any.
func Entries(content []byte) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		n := decode(content)
		for it := range n.all() {
			if n.height > 0 || !yield(it.Entry) {
				return
			}
		}
	}
}

// node is a decoded page. Its items stay encoded, because an operation needs only one or two of them.
type node struct {
	// height is 0 for a leaf.
	height uint64
	// lastPage is set only in the root. No page of the list has a higher number.
	lastPage uint64
	// items is never modified in place.
	items []byte
	// content is the encoding of the fields above, or nil.
	content []byte
	// key is set only in a result of List.child, and in what replaces that.
	key string
}

// item is an entry of a leaf, or a child of an inner page. The Entry of a child is the lower bound of its entries.
type item struct {
	Entry
	// page is the number of the child. count is the number of entries below the item, and is 1 in a leaf.
	page, count uint64
	// start and end delimit the item in node.items.
	start, end int
}

// decode returns an empty leaf if content is nil.
func decode(content []byte) node {
	height, n := binary.Uvarint(content)
	last, m := binary.Uvarint(content[max(n, 0):])
	// A malformed header also yields an empty page, which List.child reports as damaged.
	if n <= 0 || m <= 0 {
		return node{}
	}
	return node{height: height, lastPage: last, items: content[n+m:], content: content}
}

// replace returns the page that has other bytes in place of items[start:end].
func (n node) replace(start, end int, with []byte) node {
	content := make([]byte, 0, 8+len(n.items)+len(with)-(end-start))
	content = binary.AppendUvarint(binary.AppendUvarint(content, n.height), n.lastPage)
	header := len(content)
	n.content = append(append(append(content, n.items[:start]...), with...), n.items[end:]...)
	n.items = n.content[header:]
	return n
}

// encode returns nil if n is empty.
func (n node) encode() []byte {
	switch {
	case len(n.items) == 0:
		return nil
	case n.content == nil:
		return n.replace(0, 0, nil).content
	}
	return n.content
}

func appendEntry(items []byte, e Entry) []byte {
	return protowire.AppendBytes(protowire.AppendBytes(items, e.Order), e.Key)
}

func appendChild(items []byte, child item) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(appendEntry(items, child.Entry), child.page), child.count)
}

// read sets it to the item that starts at an offset. It reports false at the end of the page, or at malformed bytes.
//
// An operation reads so many items that the usual one, with short lengths and numbers, must take no further call.
func (n *node) read(start int, it *item) bool {
	b := n.items
	if start == len(b) {
		return false
	}
	orderEnd, keyEnd := shortEntry(b, start)
	page, count, end := uint64(0), uint64(1), keyEnd
	if n.height > 0 {
		page, end = shortNumber(b, end)
		count, end = shortNumber(b, end)
	}
	if end > len(b) {
		return n.readAny(start, it)
	}
	it.page, it.count, it.start, it.end = page, count, start, end
	it.Order, it.Key = b[start+1:orderEnd], b[orderEnd+1:keyEnd]
	return true
}

// count returns the number of items that read finds, but at most limit. It decodes only the unusual ones.
func (n *node) count(limit int) (count int) {
	b := n.items
	for start := 0; start < len(b) && count < limit; count++ {
		_, end := shortEntry(b, start)
		if n.height > 0 {
			_, end = shortNumber(b, end)
			_, end = shortNumber(b, end)
		}
		if end > len(b) {
			var it item
			if !n.readAny(start, &it) {
				break
			}
			end = it.end
		}
		start = end
	}
	return count
}

// shortEntry delimits the entry at an offset within b, if both its lengths take one byte. Otherwise keyEnd is beyond b.
func shortEntry(b []byte, at int) (orderEnd, keyEnd int) {
	orderEnd = at + 1 + int(b[at])
	if orderEnd >= len(b) || b[at]|b[orderEnd] >= 0x80 {
		return 0, len(b) + 1
	}
	return orderEnd, orderEnd + 1 + int(b[orderEnd])
}

// shortNumber decodes a varint of up to three bytes at an offset. For anything else, end is beyond b.
func shortNumber(b []byte, at int) (n uint64, end int) {
	for shift := 0; shift < 21 && at < len(b); shift, at = shift+7, at+1 {
		n |= uint64(b[at]&0x7f) << shift
		if b[at] < 0x80 {
			return n, at + 1
		}
	}
	return 0, len(b) + 1
}

// readAny is read without shortcuts.
func (n *node) readAny(start int, it *item) bool {
	var a, b, c, d int
	rest := n.items[start:]
	it.Order, a = protowire.ConsumeBytes(rest)
	// A negative length means malformed bytes. max keeps the slices valid until the one check below.
	it.Key, b = protowire.ConsumeBytes(rest[max(a, 0):])
	if a < 0 || b < 0 {
		return false
	}
	it.page, it.count = 0, 1
	if n.height > 0 {
		it.page, c = binary.Uvarint(rest[a+b:])
		it.count, d = binary.Uvarint(rest[a+b+max(c, 0):])
	}
	it.start, it.end = start, start+a+b+c+d
	return n.height == 0 || c > 0 && d > 0
}

// all yields the same variable for each item.
func (n *node) all() iter.Seq[*item] {
	return func(yield func(*item) bool) {
		var it item
		for n.read(it.end, &it) {
			if !yield(&it) {
				return
			}
		}
	}
}

// seek returns the last item that does not follow e, which is zero if there is none. It also returns the start of the
// item before that, and the number of entries below all earlier items.
func (n *node) seek(e Entry) (found item, previous int, skipped uint64) {
	var next item
	start, count := 0, uint64(0)
	for n.read(next.end, &next) && next.Compare(e) <= 0 {
		previous, start, skipped, count = start, next.start, skipped+count, next.count
	}
	// next has moved past the item. Decoding that one again is cheaper than copying each item in the loop.
	if count > 0 {
		n.read(start, &found)
	}
	return found, previous, skipped
}

// pageKey returns the key of a page. The root has the number 0.
func pageKey(root string, page uint64) string { return List{Root: root}.pageKey(page) }

func (l List) pageKey(page uint64) string {
	if page == 0 {
		return l.Root
	}
	key := append(append(make([]byte, 0, 128), l.Root...), logrecord.PageInfix...)
	return l.Heap.Text(strconv.AppendUint(key, page, 10))
}

// RootOf returns the key of the root of the list to which a page belongs.
func RootOf(key string) string {
	root, _, _ := strings.Cut(key, logrecord.PageInfix)
	return root
}

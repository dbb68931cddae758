package indextree

import (
	"math"
	"slices"
)

// A page is split when it exceeds one of these limits, and is merged with a neighbor when a removal leaves less than a
// quarter of both. A change logs one page of each level, so pages are about as small as their overhead allows.
//
// The limits are not part of the format. A larger page, as from Fill or from release 0.1.0, is halved by each change.
const (
	maxItems              = 16
	leafBytes, innerBytes = 2048, 1024
)

func (n *node) capacity() int {
	if n.height > 0 {
		return innerBytes
	}
	return leafBytes
}

// isSparse reports whether n is to be merged with a neighbor.
func (n *node) isSparse() bool {
	// One long bound can fill more than a quarter of an inner page, so the size alone does not show that it has stopped
	// branching.
	return len(n.items) < n.capacity()/4 && n.count(maxItems/4) < maxItems/4 || n.hasOneChild()
}

// hasOneChild reports whether n is an inner page that does not branch.
func (n *node) hasOneChild() bool {
	var first item
	return n.height > 0 && n.read(0, &first) && first.end == len(n.items)
}

// middle returns the two items between which n is to be split, and the number of entries before the second. That number
// is 0 unless n is too large, and each half would have an entry or two children.
func (e *edit) middle(n *node) (left, right item, count uint64) {
	length := n.count(math.MaxInt)
	if length <= maxItems && len(n.items) <= n.capacity() {
		return left, right, 0
	}
	half := length / 2
	// A few long sort keys can exceed the capacity. Such a page stays too large: an inner page with one child would
	// leave that child without a neighbor to merge with.
	if half == 0 || half == 1 && n.height > 0 {
		return left, right, 0
	}
	// A list that grows at its end, as by time, would leave every leaf half empty.
	if e.appends && n.height == 0 && length == maxItems+1 && len(n.items) <= leafBytes {
		half = maxItems
	}
	for range half {
		n.read(left.end, &left)
		count += left.count
	}
	n.read(left.end, &right)
	return left, right, count
}

// Insert returns the pages to write in order to add an entry. There are none if the list has the entry.
func (l List) Insert(e Entry) ([]Page, error) {
	return (&edit{List: l, entry: e, insert: true, appends: true}).run()
}

// Remove returns the pages to write in order to remove an entry. There are none if the list lacks the entry. An empty
// list has no pages.
func (l List) Remove(e Entry) ([]Page, error) { return (&edit{List: l, entry: e}).run() }

// edit is the insertion or removal of an entry.
type edit struct {
	List
	entry  Entry
	insert bool
	// appends is set if the entry is inserted after all others, as far as apply has descended.
	appends bool
	// unchanged is set if there is nothing to do.
	unchanged bool
	lastPage  uint64
	// pages has each key at most once.
	pages []Page
}

func (e *edit) run() ([]Page, error) {
	root, err := e.root()
	if err != nil {
		return nil, err
	}
	e.lastPage, e.pages = root.lastPage, make([]Page, 0, root.height+1)
	if root, err = e.apply(root); err != nil || e.unchanged {
		return nil, err
	}
	// The root keeps its key, so the tree grows and shrinks by moving the root's items.
	if _, _, count := e.middle(&root); count > 0 {
		// Treat the root's items as a single child, which store then splits. The two halves are the new root's
		// children.
		var whole item
		for it := range root.all() {
			whole.count += it.count
		}
		whole.page, err = e.newPage()
		if err != nil {
			return nil, err
		}
		root.key = e.pageKey(whole.page)
		items, err := e.store(nil, root, whole, 0)
		if err != nil {
			return nil, err
		}
		root = node{height: root.height + 1, items: items}
	} else if root.hasOneChild() {
		// The root's last two children have just been merged, and store wrote the result last. It becomes the root, and
		// its own page is deleted.
		merged := &e.pages[len(e.pages)-1]
		root, merged.Content = decode(merged.Content), nil
	}
	// A page was added, or the root was replaced by a node without lastPage. The cached encoding has the old number.
	if root.lastPage != e.lastPage {
		root.lastPage, root.content = e.lastPage, nil
	}
	return append(e.pages, Page{e.Root, root.encode()}), nil
}

// apply returns n with the change, which may leave it too large or too small. It stores the changed pages below n.
func (e *edit) apply(n node) (node, error) {
	it, previous, _ := n.seek(e.entry)
	e.appends = e.appends && it.end == len(n.items)
	if n.height == 0 {
		// it is the zero item if the entry precedes all others. A new entry then goes to offset 0, and otherwise after
		// it.
		switch found := it.count > 0 && it.Compare(e.entry) == 0; {
		// Not an error: while an index is being built, it may lack an entry or have it already.
		case found == e.insert:
			e.unchanged = true
		case e.insert:
			n = n.replace(it.end, it.end, appendEntry(make([]byte, 0, 128), e.entry))
		default:
			n = n.replace(it.start, it.end, nil)
		}
		return n, nil
	}
	child, err := e.child(&n, &it)
	if err == nil {
		child, err = e.apply(child)
	}
	if err != nil || e.unchanged {
		return n, err
	}
	if e.insert {
		it.count++
	} else {
		it.count--
	}
	var spare uint64
	if !e.insert && child.isSparse() {
		if spare, err = e.merge(&n, &child, &it, previous); err != nil {
			return n, err
		}
	}
	// If the merged page is too large, store splits it again, which shares the items evenly between the two pages.
	items, err := e.store(make([]byte, 0, 128), child, it, spare)
	return n.replace(it.start, it.end, items), err
}

// merge extends child, and its item in parent, by a neighbor. previous is the start of the preceding item. merge returns
// the page that is no longer used.
func (e *edit) merge(parent, child *node, it *item, previous int) (spare uint64, _ error) {
	var other item
	// Take the right neighbor, or the left one for the last child.
	if !parent.read(it.end, &other) {
		parent.read(previous, &other)
	}
	// Every inner page has at least two children, unless it is damaged.
	if other.start == it.start {
		return 0, e.errDamaged(it.page)
	}
	neighbor, err := e.child(parent, &other)
	left, right, items := *it, other, [][]byte{child.items, neighbor.items}
	if other.start < it.start {
		left, right = right, left
		slices.Reverse(items)
	}
	// The merged item keeps the left one's page and lower bound. It spans both items, so that apply replaces both.
	left.count, left.end = left.count+right.count, right.end
	*it, *child = left, node{height: child.height, items: slices.Concat(items...), key: e.pageKey(left.page)}
	return right.page, err
}

// store writes n to the page of it, whose key n must have, and appends the items that replace it in the parent. If n is
// too large, its second half goes to spare or, if that is 0, to a new page. Otherwise spare is deleted.
func (e *edit) store(items []byte, n node, it item, spare uint64) (_ []byte, err error) {
	write := func(key string, n node) { e.pages = append(e.pages, Page{key, n.encode()}) }
	left, right, count := e.middle(&n)
	if count == 0 {
		if spare != 0 {
			write(e.pageKey(spare), node{})
		}
		write(n.key, n)
		return appendChild(items, it), nil
	}
	second := item{Entry: right.Entry, page: spare, count: it.count - count}
	if n.height == 0 {
		// A shorter bound lets the parent hold more children. The bound of an inner page's item cannot be shortened
		// here, because that takes the last entry below its left neighbor.
		second.Entry = separator(left.Entry, right.Entry)
	}
	if spare == 0 {
		second.page, err = e.newPage()
	}
	it.count = count
	write(n.key, node{height: n.height, items: n.items[:right.start]})
	write(e.pageKey(second.page), node{height: n.height, items: n.items[right.start:]})
	return appendChild(appendChild(items, it), second), err
}

// newPage returns the number of a page that does not exist.
func (e *edit) newPage() (uint64, error) {
	e.lastPage++
	// If the page exists, the root is older than the rest of the list, and writing the page would destroy entries.
	content, err := e.Read(e.pageKey(e.lastPage))
	if content != nil {
		err = e.errDamaged(e.lastPage)
	}
	return e.lastPage, err
}

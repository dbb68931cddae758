package indextree

import "errors"

// fanOut is the largest number of items in a page that Fill builds. It is part of the log's format, because all
// databases must build the same pages.
const fanOut = 32

// ErrMismatch is the error of Fill if the existing pages contradict the entries.
var ErrMismatch = errors.New("the pages of the list do not match its entries")

// Fill passes the missing pages of a list to write, and verifies the existing ones. next returns the list's count
// entries in order, and count must be positive.
//
// A database may already have pages from the log, which has changed a list that another database has filled. No change
// has then reached the subtree of a missing page, and a subtree depends only on its entries and on its parent's item.
// Fill therefore rebuilds it exactly.
func (l List) Fill(count uint64, next func() (Entry, error), write func(Page) error) error {
	f := &filler{List: l, next: next, write: write, left: count}
	root, err := l.root()
	if err == nil {
		f.current, err = next()
	}
	if err != nil {
		return err
	}
	f.lastPage = root.lastPage
	// Every change rewrites the root. If there is one, it decides the shape of the tree; otherwise count does.
	if len(root.items) > 0 {
		if err = f.verify(root); err == nil && f.left > 0 {
			err = ErrMismatch
		}
		return err
	}
	// Find the lowest tree that holds count entries. lastPage reserves the numbers of a full tree of that height, even
	// those that build does not use, so that a later split cannot take the number of a page that is still missing in
	// another database.
	for span := uint64(fanOut); span < count; span *= fanOut {
		root.height, f.lastPage = root.height+1, f.lastPage+span
	}
	return f.build(item{count: count}, root.height)
}

type filler struct {
	List
	next     func() (Entry, error)
	write    func(Page) error
	lastPage uint64
	// left counts the entries that have not been taken. current is the first of them, and previous precedes it.
	left              uint64
	previous, current Entry
}

func (f *filler) take() (_ Entry, err error) {
	// The pages claim more entries than the list has.
	if f.left == 0 {
		return Entry{}, ErrMismatch
	}
	f.left, f.previous = f.left-1, f.current
	// Read one entry ahead, because build needs the entries on both sides of a boundary. The entry after the last one
	// would belong to the caller's next list.
	if f.left > 0 {
		f.current, err = f.next()
	}
	return f.previous, err
}

// verify takes the entries of an existing page.
func (f *filler) verify(n node) error {
	for it := range n.all() {
		if err := f.verifyItem(n.height, *it); err != nil {
			return err
		}
	}
	return nil
}

func (f *filler) verifyItem(height uint64, it item) error {
	if height == 0 {
		e, err := f.take()
		if err == nil && e.Compare(it.Entry) != 0 {
			err = ErrMismatch
		}
		return err
	}
	content, err := f.Read(pageKey(f.Root, it.page))
	switch child := decode(content); {
	case err != nil:
		return err
	case content == nil:
		return f.build(it, height-1)
	case child.height != height-1:
		return ErrMismatch
	default:
		return f.verify(child)
	}
}

// build takes the entries of an item, and writes its subtree. The children of a page share its entries evenly, and are
// numbered as in a heap.
func (f *filler) build(it item, height uint64) error {
	n, span := node{height: height}, uint64(1)
	// Fill has reserved the number of every page that it builds. A later split would be given this one.
	if it.page > f.lastPage {
		return ErrMismatch
	}
	if it.page == 0 {
		n.lastPage = f.lastPage
	}
	// span is the largest number of entries below one item of this page.
	for range height {
		span *= fanOut
	}
	items := (it.count + span - 1) / span
	for i := range items {
		if height == 0 {
			e, err := f.take()
			if err != nil {
				return err
			}
			n.items = appendEntry(n.items, e)
			continue
		}
		// The children of page p have the numbers from p*fanOut+1 on, so a subtree can be numbered without its
		// siblings. The first child inherits the lower bound of its parent, or seek would find no child for an entry
		// that precedes all others.
		child := item{Entry: it.Entry, page: it.page*fanOut + i + 1, count: it.count*(i+1)/items - it.count*i/items}
		if i > 0 {
			child.Entry = separator(f.previous, f.current)
		}
		n.items = appendChild(n.items, child)
		if err := f.build(child, height-1); err != nil {
			return err
		}
	}
	return f.write(Page{pageKey(f.Root, it.page), n.encode()})
}

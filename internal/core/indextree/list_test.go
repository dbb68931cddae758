package indextree

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// stored is a list in memory, together with the entries that it must have.
type stored struct {
	t     *testing.T
	pages map[string][]byte
	want  []Entry
	// changed holds the keys of the pages that edits have written.
	changed map[string]bool
}

func newStored(t *testing.T) *stored {
	return &stored{t: t, pages: map[string][]byte{}, changed: map[string]bool{}}
}

func (s *stored) list() List {
	return List{Root: "r", Read: func(key string) ([]byte, error) { return s.pages[key], nil }}
}

func (s *stored) edit(e Entry, insert bool) {
	s.t.Helper()
	i, found := slices.BinarySearchFunc(s.want, e, Entry.Compare)
	edit := List.Remove
	switch {
	case insert && !found:
		s.want = slices.Insert(s.want, i, e)
	case !insert && found:
		s.want = slices.Delete(s.want, i, i+1)
	}
	if insert {
		edit = List.Insert
	}
	pages, err := edit(s.list(), e)
	if err != nil || (len(pages) == 0) != (found == insert) {
		s.t.Fatalf("the edit has written %d pages: %v", len(pages), err)
	}
	for _, p := range pages {
		s.pages[p.Key], s.changed[p.Key] = p.Content, true
		if p.Content == nil {
			delete(s.pages, p.Key)
		}
	}
}

func (s *stored) fill() error {
	next := s.want
	return s.list().Fill(uint64(len(next)), func() (e Entry, _ error) {
		e, next = next[0], next[1:]
		return e, nil
	}, func(p Page) error {
		s.pages[p.Key] = p.Content
		return nil
	})
}

// check compares the whole list, a random range and a rank, and verifies that no page is left over.
func (s *stored) check(rng *rand.Rand, probe Entry) {
	s.t.Helper()
	reached, l := map[string]bool{}, s.list()
	l.Read = func(key string) ([]byte, error) {
		if s.pages[key] != nil {
			reached[key] = true
		}
		return s.pages[key], nil
	}
	n := uint64(len(s.want))
	from := rng.Uint64N(n + 1)
	for _, r := range [][2]uint64{{0, n}, {from, from + rng.Uint64N(n-from+1)}} {
		got, err := l.Slice(r[0], r[1])
		if err != nil || !slices.EqualFunc(got, s.want[r[0]:r[1]], func(a, b Entry) bool { return a.Compare(b) == 0 }) {
			s.t.Fatalf("the range %v of %d entries is wrong: %v", r, n, err)
		}
	}
	want, _ := slices.BinarySearchFunc(s.want, probe, Entry.Compare)
	rank, err := l.Rank(probe)
	if length, _ := l.Len(); err != nil || rank != uint64(want) || length != n || len(reached) != len(s.pages) {
		s.t.Fatalf("rank %d (%v), want %d; length %d, want %d; %d of %d pages are in use",
			rank, err, want, length, n, len(reached), len(s.pages))
	}
}

// A list grows and then shrinks to nothing. Some sort keys are prefixes of others, and long ones make the tree deep.
func TestRandomEditsMatchSortedSlice(t *testing.T) {
	for seed, padding := range []int{0, 0, 100, 100, 1000, 1000} {
		rng, s := rand.New(rand.NewPCG(uint64(seed), 0)), newStored(t)
		random := func() Entry {
			order := fmt.Sprint(strings.Repeat("x", padding*min(rng.IntN(8), 1)), rng.IntN(300))
			return Entry{[]byte(order), fmt.Append(nil, rng.IntN(30))}
		}
		if seed%2 == 1 { // start with a backfill
			for range 1100 {
				s.edit(random(), true)
			}
			clear(s.pages)
			clear(s.changed)
			if err := s.fill(); err != nil {
				t.Fatal(err)
			}
		}
		for i := 0; i < 1500 || len(s.want) > 0; i++ {
			switch n := rng.IntN(10); {
			case i < 1500 && n < 7:
				s.edit(random(), true)
			case n == 7 || len(s.want) == 0:
				s.edit(random(), false)
			case n == 8:
				s.edit(s.want[0], false)
			default:
				s.edit(s.want[rng.IntN(len(s.want))], false)
			}
			if i%20 == 0 || len(s.want) < 20 {
				s.check(rng, random())
			}
			if i == 5 || i == 50 { // another database has only the pages that have changed
				before := maps.Clone(s.pages)
				maps.DeleteFunc(s.pages, func(key string, _ []byte) bool { return !s.changed[key] })
				if err := s.fill(); err != nil || !maps.EqualFunc(s.pages, before, bytes.Equal) {
					t.Fatalf("seed %d: a backfill has built other pages: %v", seed, err)
				}
			}
		}
	}
}

// A queue leaves no trail of small pages, even if some entries stay behind.
func TestQueueStaysCompact(t *testing.T) {
	s := newStored(t)
	at := func(i int) Entry { return Entry{fmt.Appendf(nil, "%08d", i), bytes.Repeat([]byte{'k'}, 36)} }
	for i := range 20_000 {
		s.edit(at(i), true)
		if i >= 100 && i%100 != 0 {
			s.edit(at(i-100), false)
		}
	}
	if len(s.pages) > len(s.want)/(maxItems/4) {
		t.Errorf("%d entries take %d pages", len(s.want), len(s.pages))
	}
}

func TestDamageIsReported(t *testing.T) {
	s := newStored(t)
	for i := range 1000 {
		s.edit(Entry{Key: fmt.Append(nil, i)}, true)
	}
	s.want[500].Key = []byte("549a")
	if err := s.fill(); !errors.Is(err, ErrMismatch) {
		t.Errorf("a backfill from other entries: %v", err)
	}
	delete(s.pages, pageKey("r", 1))
	if _, err := s.list().Slice(0, 1000); err == nil {
		t.Error("a scan has ignored a missing page")
	}
}

func TestRootKeyIsNoOtherPage(t *testing.T) {
	seen := map[string]bool{pageKey("a", 1): true}
	for _, value := range []string{"a", pageKey("a", 1), RootKey(pageKey("a", 1)), strings.Repeat("x", 512), strings.Repeat("x", 480)} {
		root := RootKey(value)
		if seen[root] || RootOf(pageKey(root, 7)) != root || len(pageKey(root, 1<<63)) > 512 {
			t.Errorf("the root of %q is %q", value, root)
		}
		seen[root] = true
	}
}

// Release 0.1.0 has written pages of up to 2 KB, with any number of items.
func TestLargePagesShrinkAsTheyChange(t *testing.T) {
	const leaves, perLeaf = 20, 180
	s, rng := newStored(t), rand.New(rand.NewPCG(1, 2))
	at := func(i int) Entry { return Entry{Key: fmt.Appendf(nil, "%07d", i)} }
	root := node{height: 1, lastPage: leaves}
	for page := range uint64(leaves) {
		leaf, child := node{}, item{page: page + 1, count: perLeaf}
		if page > 0 {
			child.Entry = at(2 * len(s.want))
		}
		for range perLeaf {
			e := at(2 * len(s.want))
			leaf.items, s.want = appendEntry(leaf.items, e), append(s.want, e)
		}
		s.pages[pageKey("r", child.page)], root.items = leaf.encode(), appendChild(root.items, child)
	}
	s.pages["r"] = root.encode()
	for i := range leaves * perLeaf {
		e := at(rng.IntN(2 * leaves * perLeaf))
		s.edit(e, i%2 == 0)
		if i < 20 || i%1000 == 0 {
			s.check(rng, e)
		}
	}
	if perPage := len(s.want) / len(s.pages); perPage > maxItems {
		t.Errorf("a page has %d entries on average", perPage)
	}
}

func TestAppendsFillTheirLeaves(t *testing.T) {
	s := newStored(t)
	for i := range 100 * maxItems {
		s.edit(Entry{Key: fmt.Appendf(nil, "%07d", i)}, true)
	}
	if len(s.pages) > 115 {
		t.Errorf("100 full leaves have become %d pages", len(s.pages))
	}
}

package livelist

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
)

// index finds the windows that a change affects, and maintains their entries. The tracker's mutex guards it.
type index struct {
	// byTerm holds the windows by the operand and the value of each of their terms.
	byTerm map[string]*operand
	// byKey holds the instances that are in a window.
	byKey map[string]*listed
	// candidates is scratch space for dispatch.
	candidates []*window
}

type windowSet = map[*window]struct{}

// term is an equality by which the index finds a window. Terms whose operands have the same name read the same value.
type term struct {
	operand string
	read    func(protoreflect.Message) any
	value   any
}

type operand struct {
	read    func(protoreflect.Message) any
	byValue map[any]*bucket
}

// listed is an instance that is in at least one window. They share its row, unless their loads disagree.
type listed struct {
	row     *row
	windows map[*window]pgtype.SortKey
}

func newIndex() index { return index{byTerm: map[string]*operand{}, byKey: map[string]*listed{}} }

// terms returns equalities of which every member satisfies at least one.
func (w *window) terms() (terms []term) {
	ruleTerm := func(c access.Column, value string) term {
		return term{"rule " + c.Name, func(m protoreflect.Message) any { return c.Of(m) }, value}
	}
	switch {
	case w.audience.EndUser && w.rule.OwnersOnly(w.audience) && !w.rule.ListsOwnMemberships(w.audience):
		for _, fd := range w.rule.Owner {
			terms = append(terms, ruleTerm(access.Column{Name: string(fd.Name()), Field: fd}, w.audience.Name))
		}
		return terms
	case len(w.Filter.Equalities) > 0:
		e := w.Filter.Equalities[0]
		for _, value := range e.Want {
			terms = append(terms, term{e.Name, e.Value, value})
		}
		return terms
	case w.audience.EndUser && w.rule.HasListScope(w.audience):
		return []term{ruleTerm(w.rule.ListScope(w.audience))}
	}
	// Every row satisfies this term, so only a range can spare the window a change.
	return []term{{read: func(protoreflect.Message) any { return nil }}}
}

// set replaces the entries of a window, which must be sorted and as of the tracker's cut, and adds it to the index.
func (x *index) set(w *window, entries []entry, bound pgtype.SortKey) {
	if !w.indexed {
		x.add(w)
	}
	for i, e := range entries {
		known := x.byKey[e.key]
		switch {
		case known == nil:
		case known.row.version == e.version && proto.Equal(known.row.message, e.message):
			entries[i].row = known.row // an unchanged row must keep its identity, or it would be sent again
		default: // someone has changed it with SQL
			known.row = e.row
		}
	}
	x.clear(w)
	for _, e := range entries {
		x.link(w, e)
	}
	w.entries, w.bound = entries, bound
}

func (x *index) add(w *window) {
	w.indexed = true
	terms := w.terms()
	for _, t := range terms {
		if x.byTerm[t.operand] == nil {
			x.byTerm[t.operand] = &operand{t.read, map[any]*bucket{}}
		}
		byValue := x.byTerm[t.operand].byValue
		if byValue[t.value] == nil {
			byValue[t.value] = &bucket{}
		}
		byValue[t.value].add(w, len(terms) <= maxRangedTerms)
	}
}

// remove removes a window, which need not have been added.
func (x *index) remove(w *window) {
	x.clear(w)
	w.indexed = false
	for _, t := range w.terms() {
		o := x.byTerm[t.operand]
		if o == nil || o.byValue[t.value] == nil {
			continue
		}
		if empty := o.byValue[t.value].remove(w); empty {
			delete(o.byValue, t.value)
		}
		if len(o.byValue) == 0 {
			delete(x.byTerm, t.operand)
		}
	}
}

// dispatch applies a change to the windows that contain its instance, or must now contain it, and adds them to changed.
// After the work for each window it calls charge, which may remove that window; see tracker.charge.
func (x *index) dispatch(r *row, changed windowSet, charge func(w *window, began time.Time) time.Time) {
	began := time.Now()
	if old := x.byKey[r.key]; old != nil {
		for w, key := range old.windows {
			i := w.search(key)
			w.entries, changed[w] = slices.Delete(w.entries, i, i+1), struct{}{}
			began = charge(w, began)
		}
		delete(x.byKey, r.key)
	}
	if r.message == nil {
		return
	}
	for _, o := range x.byTerm {
		x.candidates = o.byValue[o.read(&r.fields)].appendCandidates(x.candidates[:0], &r.fields)
		began = time.Now() // these windows must not pay for the operands of others
		for _, w := range x.candidates {
			if w.indexed { // one that has several terms may have been removed meanwhile
				x.insert(w, r, changed)
				began = charge(w, began)
			}
		}
		clear(x.candidates)
	}
}

// insert adds a row to a window if it belongs there, and then adds the window to changed.
func (x *index) insert(w *window, r *row, changed windowSet) {
	if x.contains(w, r.key) || !w.includes(r) { // a row can satisfy several terms of a window
		return
	}
	if e := w.entryOf(r); w.within(e.sort, w.bound) {
		w.entries, changed[w] = slices.Insert(w.entries, w.search(e.sort), e), struct{}{}
		x.link(w, e)
		x.truncate(w, w.capacity)
	}
}

// truncate drops all but the first n entries of a window. n must be positive.
func (x *index) truncate(w *window, n int) {
	if len(w.entries) <= n {
		return
	}
	for _, e := range w.entries[n:] {
		x.unlink(w, e.key)
	}
	// The bound moves back too. Otherwise a later row could enter the window behind members that it no longer has.
	w.entries, w.bound = slices.Delete(w.entries, n, len(w.entries)), w.entries[n-1].sort
}

func (x *index) clear(w *window) {
	for _, e := range w.entries {
		x.unlink(w, e.key)
	}
	w.entries = nil
}

func (x *index) contains(w *window, key string) bool {
	return x.byKey[key] != nil && x.byKey[key].windows[w] != nil
}

func (x *index) link(w *window, e entry) {
	if x.byKey[e.key] == nil {
		x.byKey[e.key] = &listed{e.row, map[*window]pgtype.SortKey{}}
	}
	x.byKey[e.key].windows[w] = e.sort
}

func (x *index) unlink(w *window, key string) {
	windows := x.byKey[key].windows
	delete(windows, w)
	if len(windows) == 0 {
		delete(x.byKey, key)
	}
}

package live

import (
	"cmp"
	"slices"
	"weak"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
)

// index finds the lists that a change affects. The tracker's mutex guards it.
type index struct {
	// byTerm holds the lists by the operand and the value of each of their terms.
	byTerm map[pgtype.Operand]map[string]listSet
	// byKey holds the lists that contain a key.
	byKey map[string]*listed
}

type listSet = map[*list]struct{}

// listed is an instance that is a member of at least one list.
type listed struct {
	lists listSet
	// loaded is the current row, while a list that has loaded it has yet to send it. Lists that start meanwhile share
	// it, so that clients that do not read cannot each hold a copy.
	loaded weak.Pointer[row]
}

func newIndex() index {
	return index{byTerm: map[pgtype.Operand]map[string]listSet{}, byKey: map[string]*listed{}}
}

// add starts a list with the given rows, unless it has ended.
func (x *index) add(l *list, rows []*row) {
	if l.err != nil {
		return
	}
	for _, term := range l.terms {
		if x.byTerm[term.Operand] == nil {
			x.byTerm[term.Operand] = map[string]listSet{}
		}
		byValue := x.byTerm[term.Operand]
		if byValue[term.Value] == nil {
			byValue[term.Value] = listSet{}
		}
		byValue[term.Value][l] = struct{}{}
	}
	slices.SortFunc(rows, func(a, b *row) int { return cmp.Compare(a.key, b.key) })
	for _, r := range rows {
		instance := x.link(l, r.key)
		if shared := instance.loaded.Value(); shared != nil {
			r = shared
		} else {
			instance.loaded = weak.Make(r)
		}
		l.put(r.key, r)
	}
	if l.tooLarge() {
		x.end(l, errTooLarge())
	}
	signal(l.wake)
}

// end removes a list, which need not have been added, and makes it fail with err. Later calls have no effect.
func (x *index) end(l *list, err error) {
	if l.err != nil {
		return
	}
	for key := range l.members {
		x.unlink(l, key)
	}
	for _, term := range l.terms {
		byValue := x.byTerm[term.Operand]
		if delete(byValue[term.Value], l); len(byValue[term.Value]) == 0 {
			delete(byValue, term.Value)
		}
		if len(byValue) == 0 {
			delete(x.byTerm, term.Operand)
		}
	}
	l.err, l.members, l.pending = err, nil, nil
	signal(l.wake)
}

// others returns the highest number of other lists that contain an instance of which l has a pending row.
func (x *index) others(l *list) (n int) {
	for key, u := range l.pending {
		if u.row != nil {
			n = max(n, len(x.byKey[key].lists)-1)
		}
	}
	return n
}

// dispatch applies a change to the lists that contain its instance, or must now contain it.
func (x *index) dispatch(r *row) {
	if instance := x.byKey[r.key]; instance != nil {
		instance.loaded = weak.Pointer[row]{}
		for l := range instance.lists {
			if l.includes(r) {
				x.put(l, r)
			} else {
				x.unlink(l, r.key)
				l.put(r.key, nil)
			}
		}
	}
	if r.message == nil {
		return
	}
	for operand, byValue := range x.byTerm {
		value := ""
		if operand.Field != nil {
			value = operand.Text(r.message.ProtoReflect())
		}
		for l := range byValue[value] {
			if _, member := l.members[r.key]; !member && l.includes(r) {
				x.link(l, r.key)
				x.put(l, r)
			}
		}
	}
}

// put queues a row for a list, and ends the list if that makes it too large.
func (x *index) put(l *list, r *row) {
	if l.put(r.key, r); l.tooLarge() {
		x.end(l, errTooLarge())
	}
}

func (x *index) link(l *list, key string) *listed {
	instance := x.byKey[key]
	if instance == nil {
		instance = &listed{lists: listSet{}}
		x.byKey[key] = instance
	}
	instance.lists[l] = struct{}{}
	return instance
}

func (x *index) unlink(l *list, key string) {
	lists := x.byKey[key].lists
	if delete(lists, l); len(lists) == 0 {
		delete(x.byKey, key)
	}
}

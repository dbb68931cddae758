package datamodel

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
)

// A write adds steps only if it moves its instance: if it creates or deletes it, or changes a unique value, a reference or
// its position in an index. Most writes do none of that.

// notePlaces notes in a decoded working copy what moves needs.
func (s *Concern) notePlaces(w *modelapi.Copy) {
	// An earlier visit may have moved the instance. Its constraints then have to be replaced even if they are to be none.
	w.Moved = w.Moved || w.Change != nil && len(w.Notes) == 0
	s.noteCommitted(w)
	w.Places = s.positions(w.Places, w.Decoded)
}

// moves reports whether a write that results in after may need steps. after is nil if it deletes the instance.
func (s *Concern) moves(w *modelapi.Copy, after proto.Message) bool {
	return w.Moved || after == nil || w.Current.GetVersion() == 0 || s.leavesPlaces(w, after)
}

// leavesPlaces reports whether after differs from what notePlaces has noted.
func (s *Concern) leavesPlaces(w *modelapi.Copy, after proto.Message) bool {
	for i := 0; i < len(s.watched); i++ {
		if value := s.watched[i].of(after); !codec.SameText(value, w.Notes[s.watched[i].note]) {
			return true
		}
	}
	for i := 0; i < len(s.indexes); i++ { // a range loop would keep more values across the calls
		if value := s.indexes[i].Value(after); !codec.SameText(value, w.Places[i].Value) {
			return true
		}
		if order := s.indexes[i].Order; order != nil && w.Places[i].Value != "" && !bytes.Equal(order(after), w.Places[i].Order) {
			return true
		}
	}
	return false
}

// watchedValue is a unique value or a reference. note is its index in the result of constrained.
type watchedValue struct {
	of   func(proto.Message) string
	note int
}

// watchPlaces sets the fields of s that moves needs.
func (s *Concern) watchPlaces() {
	def := &s.Definition
	s.hasPlaces = s.isConstrained() || len(def.Indexes) > 0
	for i, u := range def.Unique {
		s.watched = append(s.watched, watchedValue{u.Value, i})
	}
	for i, r := range def.References {
		if r.Index == "" { // otherwise that index lists the instance under the reference, and so reveals any change
			s.watched = append(s.watched, watchedValue{r.Key, len(def.Unique) + i})
		}
	}
	for i := range def.Indexes {
		s.indexes = append(s.indexes, &def.Indexes[i])
	}
}

// move adds the steps for a write that moves its instance.
func (s *Concern) move(call *modelapi.Call, after proto.Message, out *modelapi.Effect) (err error) {
	w := call.Instance
	before := w.Places
	w.Places, w.Moved = w.Places[:0], true
	out.Deferred, err = s.constrain(call, w.Notes, after)
	if err != nil {
		return err
	}
	out.Defers = s.isConstrained()
	out.Steps, err = s.updateIndexes(call, before, after)
	return err
}

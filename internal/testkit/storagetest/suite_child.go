package storagetest

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// withChildren returns an instance with the given words, parts and note. An empty note is left
// unset.
func (k Kind) withChildren(id string, words, parts []string, note string) proto.Message {
	m := k.Thing(id, map[string]any{"order": int32(len(words))}) //nolint:gosec // the value is too small to overflow
	r := m.ProtoReflect()
	for _, w := range words {
		r.Mutable(k.field("words")).List().Append(protoreflect.ValueOfString(w))
	}
	for _, name := range parts {
		all := r.Mutable(k.field("parts")).Map()
		part := all.NewValue()
		part.Message().Set(part.Message().Descriptor().Fields().ByName("name"), protoreflect.ValueOfString(name+note))
		all.Set(protoreflect.ValueOfString(name).MapKey(), part)
	}
	if note != "" {
		r.Set(k.field("maybe_text"), protoreflect.ValueOfString(note))
	}
	return m
}

// children checks that instances load with the right child rows after random sequences of changes.
func (s *suite) children() {
	random := rand.New(rand.NewPCG(1, 2)) //nolint:gosec // a fixed seed makes the run reproducible
	texts := []string{"a", "b", "ä", "Z", "z", "", "it's", `"`, `\`, "{}", "NULL", "e\u0301"}
	some := func(unique bool) []string {
		var out []string
		for _, i := range random.Perm(len(texts))[:random.IntN(6)] {
			out = append(out, texts[i])
		}
		if !unique && len(out) > 0 {
			out = append(out, out[0])
		}
		return out
	}
	state := map[string]*rkcyv1.Change{}
	for range 40 {
		var changes []*rkcyv1.Change
		for range 1 + random.IntN(8) {
			key := fmt.Sprintf("k%d", random.IntN(5))
			c := Delete(key)
			if random.IntN(4) > 0 {
				version := state[key].GetAfter().GetVersion() + 1
				c = Put(s.k.withChildren(key, some(false), some(true), texts[random.IntN(len(texts))]), version)
			}
			state[key] = c
			changes = append(changes, c)
		}
		s.apply(WithChildren, changes...)
		for key, c := range state {
			if c.GetAfter().GetVersion() == 0 {
				c = nil
			}
			s.want(WithChildren, key, c)
		}
	}
	// Delete and recreate an instance in one batch, with fewer child rows.
	again := Put(s.k.withChildren("k0", []string{"only"}, nil, ""), 1)
	s.apply(WithChildren, Put(s.k.withChildren("k0", texts, texts, "note"), 9), Delete("k0"), again)
	s.want(WithChildren, "k0", again)
	// A stale update leaves no child rows.
	late := Put(s.k.withChildren("k0", texts, texts, "late"), 10)
	s.wantStale(storageapi.Update{From: 1, To: storageapi.Position{CutNumber: 2}, Batches: []storageapi.Batch{batch(WithChildren, late)}})
	s.want(WithChildren, "k0", again)
}

// manyChildren writes child rows that require several statements.
func (s *suite) manyChildren() {
	if testing.Short() {
		s.Skip("writes 60,000 child rows")
	}
	var changes []*rkcyv1.Change
	for i := range 30 {
		words := make([]string, 2000)
		for j := range words {
			words[j] = fmt.Sprintf("%d-%d-%0300d", i, j, j)
		}
		changes = append(changes, Put(s.k.withChildren(fmt.Sprint(i), words, nil, ""), 1))
	}
	s.apply(WithChildren, changes...)
	for _, c := range changes {
		s.want(WithChildren, c.GetKey(), c)
	}
	var gone []*rkcyv1.Change
	for _, c := range changes {
		gone = append(gone, Delete(c.GetKey()))
	}
	s.apply(WithChildren, gone...)
	s.want(WithChildren, "7", nil)
}

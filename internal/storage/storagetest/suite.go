package storagetest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Target is a storage target that the suite can read back.
type Target interface {
	storage.Target
	Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error)
}

// The Concerns of the suite. First and Second have the same message type, and First is the parent
// of a relation.
const (
	First  = "first"
	Second = "second"
	// Names is the index of a unique field.
	Names = "first_name"
	// WithChildren has child tables.
	WithChildren = "own"
)

// Mappings returns the mappings of the suite's Concerns.
func Mappings(k Kind) []storage.Mapping {
	first := k.Mapping(First, "first")
	first.Related = true
	return []storage.Mapping{first, k.Mapping(Second, "user"), storage.UniqueMapping(Names, nil), k.ChildMapping(WithChildren, "own")}
}

// Run runs the conformance suite. open must return a new, empty target for the given mappings.
func Run(t *testing.T, open func(t *testing.T, mappings []storage.Mapping) Target) {
	for _, c := range []struct {
		name string
		run  func(s *suite)
	}{
		{"EveryKind", (*suite).everyKind},
		{"LastVersionWins", (*suite).lastVersionWins},
		{"DeleteAndRecreate", (*suite).deleteAndRecreate},
		{"AppliedOffsets", (*suite).appliedOffsets},
		{"Replay", (*suite).replay},
		{"AllOrNothing", (*suite).allOrNothing},
		{"InvalidChanges", (*suite).invalidChanges},
		{"RejectedRows", (*suite).rejected},
		{"TwoWriters", (*suite).twoWriters},
		{"ManyRows", (*suite).manyRows},
		{"Children", (*suite).children},
		{"ManyChildren", (*suite).manyChildren},
		{"Related", (*suite).related},
		{"UniqueValues", (*suite).uniqueValues},
	} {
		t.Run(c.name, func(t *testing.T) {
			k := NewKind()
			c.run(&suite{T: t, k: k, target: open(t, Mappings(k))})
		})
	}
}

type suite struct {
	*testing.T
	k      Kind
	target Target
}

func part(concern string, n int32) storage.Partition {
	return storage.Partition{Concern: concern, Generation: 1, Partition: n}
}

func (s *suite) apply(concern string, from, next int64, changes ...*rkcyv1.Change) {
	s.Helper()
	err := s.target.Apply(s.Context(), []storage.Batch{{Partition: part(concern, 0), From: from, Next: next, Changes: changes}})
	if err != nil {
		s.Fatal(err)
	}
}

// want checks that the target holds the instance that a change writes, or no instance if the change
// is nil.
func (s *suite) want(concern, key string, want *rkcyv1.Change) {
	s.Helper()
	got, err := s.target.Load(s.Context(), concern, []string{key, "no such key"})
	if err != nil {
		s.Fatal(err)
	}
	if want == nil {
		if len(got) != 0 {
			s.Errorf("%s %q exists, want none: %v", concern, key, got)
		}
		return
	}
	if len(got) != 1 || got[key].GetVersion() != want.GetAfter().GetVersion() {
		s.Errorf("%s %q: got %v, want version %d", concern, key, got, want.GetAfter().GetVersion())
		return
	}
	a, b := s.k.New(), s.k.New()
	if err := errors.Join(proto.Unmarshal(got[key].GetValue(), a), proto.Unmarshal(want.GetAfter().GetValue(), b)); err != nil {
		s.Fatal(err)
	}
	if !proto.Equal(a, b) {
		s.Errorf("%s %q:\n got %v\nwant %v", concern, key, a, b)
	}
}

func (s *suite) appliedOffset(p storage.Partition) int64 {
	s.Helper()
	got, err := s.target.AppliedOffsets(s.Context(), []storage.Partition{p})
	if err != nil {
		s.Fatal(err)
	}
	return got[p].Next
}

// awkwardStrings are easily corrupted by incorrect quoting or encoding.
var awkwardStrings = []string{
	"", "NULL", "null", `{}`, `{"a":"b"}`, `"`, `\`, `\\"`, `,`, `{a,b}`, `'; DROP TABLE first; --`, "$1", "\n\r\t\x01\x7f",
	"äöü€😀", "e\u0301", "\ufeff", "\u2028", "%s%d", strings.Repeat("long ", 200_000),
}

func (s *suite) everyKind() {
	desc := s.k.desc.Fields()
	piece := func(name string, n int64) protoreflect.Message {
		m := dynamicpb.NewMessage(desc.ByName("part").Message())
		m.Set(m.Descriptor().Fields().ByName("name"), protoreflect.ValueOfString(name))
		m.Set(m.Descriptor().Fields().ByName("n"), protoreflect.ValueOfInt64(n))
		return m
	}
	full := func(id, text string) proto.Message {
		m := s.k.Thing(id, map[string]any{
			"user": text, "flag": true, "order": int32(math.MinInt32), "big": int64(math.MinInt64), "unsigned": uint32(math.MaxUint32),
			"huge": uint64(math.MaxUint64), "real": float32(1) / 3, "double": math.Pi, "raw": []byte{0, 1, 255, '\\', '"'},
			"color": protoreflect.EnumNumber(7), "part": piece(text, math.MaxInt64),
			"maybe_text": text, "maybe_flag": false, "maybe_int": int32(0), "maybe_big": int64(math.MaxInt64), "maybe_real": float32(0),
			"maybe_double": math.Inf(-1), "maybe_raw": []byte{},
		}).ProtoReflect()
		words := m.Mutable(desc.ByName("words")).List()
		words.Append(protoreflect.ValueOfString(text))
		words.Append(protoreflect.ValueOfString("second"))
		m.Mutable(desc.ByName("parts")).Map().Set(protoreflect.ValueOfString(text).MapKey(), protoreflect.ValueOfMessage(piece(text, -1)))
		m.Set(desc.ByName("right"), protoreflect.ValueOfMessage(piece("right", 1)))
		return m.Interface()
	}
	var changes []*rkcyv1.Change
	for i, text := range awkwardStrings {
		changes = append(changes, Put(full(fmt.Sprintf("full-%d", i), text), uint64(i+1))) //nolint:gosec // the value is too small to overflow
		if text != "" && len(text) < 500 {
			changes = append(changes, Put(s.k.Thing(text, nil), 1))
		}
	}
	changes = append(changes,
		Put(s.k.Thing("empty", nil), 1),
		Put(s.k.Thing("not-a-number", map[string]any{"real": float32(math.Inf(1)), "double": math.NaN()}), 1),
		Put(s.k.Thing("left", map[string]any{"left": "", "raw": make([]byte, 1<<20)}), math.MaxInt64),
		// jsonb cannot store NUL directly.
		Put(s.k.Thing("nul", map[string]any{"part": piece("a\x00b", 1)}), 1))
	s.apply(First, 0, int64(len(changes)), changes...)
	for _, c := range changes {
		s.want(First, c.GetKey(), c)
	}
	// Overwrite the rows, in a transaction that spans two Concerns.
	for _, c := range changes {
		c.After.Version = max(c.GetAfter().GetVersion(), 100)
	}
	err := s.target.Apply(s.Context(), []storage.Batch{
		{Partition: part(Second, 3), Next: 5, Changes: changes},
		{Partition: part(First, 0), From: int64(len(changes)), Next: 1000, Changes: changes},
	})
	if err != nil {
		s.Fatal(err)
	}
	for _, c := range changes {
		s.want(First, c.GetKey(), c)
		s.want(Second, c.GetKey(), c)
	}
}

func (s *suite) lastVersionWins() {
	a3, b2 := s.k.number("a", 3), s.k.number("b", 2)
	s.apply(First, 0, 7,
		s.k.number("a", 1), s.k.number("b", 1), s.k.number("a", 2), s.k.number("c", 1), b2, a3, Delete("c"))
	s.want(First, "a", a3)
	s.want(First, "b", b2)
	s.want(First, "c", nil)
}

func (s *suite) deleteAndRecreate() {
	again := s.k.number("a", 1)
	s.apply(First, 0, 1, s.k.number("a", 5))
	s.apply(First, 1, 2, Delete("a"), Delete("never there"), Delete("nul\x00"))
	s.want(First, "a", nil)
	s.apply(First, 2, 3, again)
	s.want(First, "a", again)
	s.apply(First, 3, 4, Delete("a"), s.k.number("a", 1), Delete("a"), s.k.number("a", 2))
	s.want(First, "a", s.k.number("a", 2))
}

func (s *suite) appliedOffsets() {
	ask := []storage.Partition{part(First, 0), part(First, 1), part(Second, 0), {Concern: First, Generation: 2, Partition: 0}}
	s.apply(First, 0, 10, s.k.number("a", 1))
	// Batches without changes, but with sequence numbers.
	for _, b := range []storage.Batch{{Partition: ask[0], From: 10, Next: 25, Number: 7}, {Partition: ask[1], Next: 9, Number: 3}} {
		if err := s.target.Apply(s.Context(), []storage.Batch{b}); err != nil {
			s.Fatal(err)
		}
	}
	got, err := s.target.AppliedOffsets(s.Context(), ask)
	none := storage.AppliedOffset{}
	if err != nil || len(got) != len(ask) || got[ask[0]] != (storage.AppliedOffset{Next: 25, Number: 7}) || got[ask[1]] != (storage.AppliedOffset{Next: 9, Number: 3}) ||
		got[ask[2]] != none || got[ask[3]] != none {
		s.Errorf("unexpected result from AppliedOffsets: %v, error %v", got, err)
	}
	if got, err := s.target.AppliedOffsets(s.Context(), nil); err != nil || len(got) != 0 {
		s.Errorf("unexpected result from AppliedOffsets: %v, error %v", got, err)
	}
	if err := s.target.Apply(s.Context(), nil); err != nil {
		s.Error(err)
	}
	// Changes that share an offset can be written in separate batches.
	for n := range uint64(2) {
		if err := s.target.Apply(s.Context(), []storage.Batch{{Partition: ask[3], FromNumber: n, Number: n + 1}}); err != nil {
			s.Fatal(err)
		}
	}
	for _, b := range []storage.Batch{
		// The batch expects an applied offset although the partition was never written, or expects
		// none although it was.
		{Partition: part(Second, 0), From: 3, Next: 4}, {Partition: part(First, 0), From: 0, Next: 4},
		// The offset matches, but the sequence number does not.
		{Partition: ask[3], Number: 1}, {Partition: ask[3], FromNumber: 1, Next: 1, Number: 3},
	} {
		b.Changes = []*rkcyv1.Change{s.k.number("x", 1)}
		if err := s.target.Apply(s.Context(), []storage.Batch{b}); !errors.Is(err, storage.ErrStale) || errors.Is(err, storage.ErrPermanent) {
			s.Errorf("Apply(%+v) returned %v, want an ErrStale that is not permanent", b, err)
		}
	}
	s.want(First, "x", nil)
}

func (s *suite) replay() {
	batch := []storage.Batch{{Partition: part(First, 0), Next: 2, Changes: []*rkcyv1.Change{s.k.number("a", 1), s.k.number("b", 1)}}}
	if err := s.target.Apply(s.Context(), batch); err != nil {
		s.Fatal(err)
	}
	s.apply(First, 2, 4, s.k.number("a", 2), Delete("b"))
	if err := s.target.Apply(s.Context(), batch); !errors.Is(err, storage.ErrStale) {
		s.Errorf("a batch that was applied before returned %v, want ErrStale", err)
	}
	s.want(First, "a", s.k.number("a", 2))
	s.want(First, "b", nil)
	if got := s.appliedOffset(part(First, 0)); got != 4 {
		s.Errorf("the applied offset is %d, want 4", got)
	}
}

func (s *suite) allOrNothing() {
	s.apply(Second, 0, 5, s.k.number("old", 1))
	err := s.target.Apply(s.Context(), []storage.Batch{
		{Partition: part(First, 0), Next: 1, Changes: []*rkcyv1.Change{s.k.number("a", 1)}},
		{Partition: part(Second, 0), From: 4, Next: 6, Changes: []*rkcyv1.Change{s.k.number("b", 1), Delete("old")}},
	})
	if !errors.Is(err, storage.ErrStale) {
		s.Errorf("Apply returned %v, want ErrStale", err)
	}
	s.want(First, "a", nil)
	s.want(Second, "b", nil)
	s.want(Second, "old", s.k.number("old", 1))
	if a, b := s.appliedOffset(part(First, 0)), s.appliedOffset(part(Second, 0)); a != 0 || b != 5 {
		s.Errorf("a failed Apply changed the applied offsets to %d and %d", a, b)
	}
	// The target is still usable.
	s.apply(First, 0, 1, s.k.number("a", 1))
	s.want(First, "a", s.k.number("a", 1))
}

func (s *suite) invalidChanges() {
	for name, bad := range map[string]*rkcyv1.Change{
		"not a message": {Key: "k", After: &rkcyv1.Instance{Value: []byte{0xff, 0xff, 0xff}, Version: 1}},
		"NUL in a text": Put(s.k.Thing("k", map[string]any{"user": "a\x00b"}), 1),
	} {
		err := s.target.Apply(s.Context(), []storage.Batch{
			{Partition: part(First, 0), Next: 1, Changes: []*rkcyv1.Change{s.k.number("a", 1)}},
			{Partition: part(Second, 7), Next: 12, Changes: []*rkcyv1.Change{s.k.number("b", 1), bad, s.k.number("c", 1)}},
		})
		e, ok := errors.AsType[*storage.ChangeError](err)
		if !ok || !errors.Is(err, storage.ErrPermanent) || e.Key != "k" || e.Partition != part(Second, 7) || e.Index != 1 || e.Next != 12 {
			s.Errorf("%s: got %v", name, err)
		}
		s.want(First, "a", nil)
	}
	err := s.target.Apply(s.Context(), []storage.Batch{{Partition: part("unknown", 0), Next: 1, Changes: []*rkcyv1.Change{s.k.number("a", 1)}}})
	if !errors.Is(err, storage.ErrPermanent) {
		s.Errorf("an unknown Concern: got %v", err)
	}
	if a, b := s.appliedOffset(part(First, 0)), s.appliedOffset(part(Second, 7)); a != 0 || b != 0 {
		s.Errorf("a failed Apply changed the applied offsets to %d and %d", a, b)
	}
}

// rejected checks that a rejected change supersedes the row until it is written.
func (s *suite) rejected() {
	keys := func(list []storage.RejectedRow, err error) (out []string) {
		s.Helper()
		if err != nil {
			s.Fatal(err)
		}
		for _, p := range list {
			out = append(out, p.Concern+" "+p.Key+": "+p.Reason)
		}
		slices.Sort(out)
		return out
	}
	s.apply(First, 0, 2, s.k.number("a", 1), s.k.number("b", 1))
	s.apply(WithChildren, 0, 1, s.k.number("c", 1))
	aside := map[string]string{"a": "too odd", "b": "too even", "c": "so-so"}
	bad := &rkcyv1.Change{Key: "c", After: &rkcyv1.Instance{Value: []byte{0xff, 0xff, 0xff}, Version: 2}}
	for _, b := range []storage.Batch{
		{Partition: part(First, 0), From: 2, Next: 6, Changes: []*rkcyv1.Change{s.k.number("a", 2), s.k.number("d", 1), s.k.number("a", 3), Delete("b")}, Rejected: aside},
		{Partition: part(WithChildren, 0), From: 1, Next: 2, Changes: []*rkcyv1.Change{bad}, Rejected: aside},
		{Partition: part(WithChildren, 0), From: 2, Next: 3, Changes: []*rkcyv1.Change{s.k.number("c", 3)}, Rejected: map[string]string{"c": "later"}},
	} {
		if err := s.target.Apply(s.Context(), []storage.Batch{b}); err != nil {
			s.Fatal(err)
		}
	}
	s.want(First, "a", s.k.number("a", 3))
	s.want(First, "b", nil)
	s.want(First, "d", s.k.number("d", 1))
	s.want(WithChildren, "c", s.k.number("c", 3))
	if got := keys(s.target.RejectedRows(s.Context())); !slices.Equal(got, []string{"first a: too odd", "first b: too even", "own c: so-so"}) {
		s.Errorf("rejected rows: %q", got)
	}
	s.apply(WithChildren, 3, 4, s.k.number("c", 4)) // a successful write clears the rejected change
	s.want(WithChildren, "c", s.k.number("c", 4))
	if got := keys(s.target.RejectedRows(s.Context())); len(got) != 2 {
		s.Errorf("rejected rows: %q", got)
	}
	if got := keys(s.target.RetryRejected(s.Context())); len(got) != 0 {
		s.Errorf("rejected rows after the retry: %q", got)
	}
	s.want(First, "a", s.k.number("a", 3))
	s.want(First, "b", nil)
	s.apply(First, 6, 7, s.k.number("a", 4)) // the row is authoritative again
	s.want(First, "a", s.k.number("a", 4))
}

// twoWriters checks that exactly one of several writers that expect the same applied offset
// succeeds.
func (s *suite) twoWriters() {
	const rounds, writers = 20, 3
	for round := range rounds {
		won := make([]bool, writers)
		var g errgroup.Group
		for w := range writers {
			g.Go(func() error {
				var changes []*rkcyv1.Change
				for k := range 20 { // each writer uses a different order
					changes = append(changes, Put(s.k.Thing(fmt.Sprint((k*7+w*3)%20), map[string]any{"user": fmt.Sprint(round, w)}), 1))
				}
				err := s.target.Apply(s.Context(), []storage.Batch{
					{Partition: part(First, int32(w%2)), From: int64(round), Next: int64(round + 1), Changes: changes},         //nolint:gosec // the value is too small to overflow
					{Partition: part(First, int32((w+1)%2)), From: int64(round), Next: int64(round + 1), Changes: changes[:1]}, //nolint:gosec // the value is too small to overflow
				})
				won[w] = err == nil
				if errors.Is(err, storage.ErrStale) {
					return nil
				}
				return err
			})
		}
		if err := g.Wait(); err != nil {
			s.Fatal(err)
		}
		winner := -1
		for w, ok := range won {
			if ok && winner >= 0 {
				s.Fatalf("round %d: writers %d and %d both won", round, winner, w)
			}
			if ok {
				winner = w
			}
		}
		if winner < 0 {
			s.Fatalf("round %d: no writer won", round)
		}
		for k := range 20 {
			key := fmt.Sprint(k)
			s.want(First, key, Put(s.k.Thing(key, map[string]any{"user": fmt.Sprint(round, winner)}), 1))
		}
	}
}

// manyRows writes rows whose number and size require several statements.
func (s *suite) manyRows() {
	var changes []*rkcyv1.Change
	for i := range 3000 {
		changes = append(changes, s.k.number(fmt.Sprintf("n%d", i), i+1))
	}
	for i := range 40 {
		changes = append(changes, Put(s.k.Thing(fmt.Sprintf("large%d", i), map[string]any{"raw": []byte(strings.Repeat("x", 1<<20))}), 1))
	}
	s.apply(First, 0, int64(len(changes)), changes...)
	for _, i := range []int{0, 1, 1499, 2999, 3000, 3020, 3039} {
		s.want(First, changes[i].GetKey(), changes[i])
	}
	keys := make([]string, len(changes))
	for i, c := range changes {
		keys[i] = c.GetKey()
	}
	if got, err := s.target.Load(s.Context(), First, keys[:3000]); err != nil || len(got) != 3000 {
		s.Errorf("Load returned an error or the wrong number of rows: %d rows, error %v", len(got), err)
	}
	var gone []*rkcyv1.Change
	for _, k := range keys {
		gone = append(gone, Delete(k))
	}
	s.apply(First, int64(len(changes)), int64(2*len(changes)), gone...)
	if got, err := s.target.Load(s.Context(), First, keys); err != nil || len(got) != 0 {
		s.Errorf("Load returned an error or the wrong number of rows: %d rows, error %v", len(got), err)
	}
}

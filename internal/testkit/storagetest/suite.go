package storagetest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Target is a storage target that the suite can read back.
type Target interface {
	storageapi.Target
	Load(ctx context.Context, concern string, keys []string) (map[string]*rkcyv1.Instance, error)
	LoadWithDeleted(ctx context.Context, concern string, keys []string,
		deleted logrecord.DeletedVersions) (map[string]*rkcyv1.Instance, error)
	LoadDeleted(ctx context.Context, concern string) (logrecord.DeletedVersions, error)
	LoadCalls(ctx context.Context, q txnstate.CallQuery) ([]txnstate.StoredCall, error)
	CallTotals(ctx context.Context) (map[string]txnstate.CallTotals, error)
	Bind(log storageapi.Log)
	Require(cutNumber uint64)
}

// The Concerns of the suite. First and Second have the same message type.
const (
	First  = "first"
	Second = "second"
	// Names is the index of a unique field.
	Names = "first_name"
	// Spare has that type too.
	Spare = "spare"
)

// Mappings returns the mappings of the suite's Concerns.
func Mappings(k Kind) []rkcyimpl.Mapping {
	return []rkcyimpl.Mapping{
		k.Mapping(First, "first"), k.Mapping(Second, "user"), storageapi.UniqueMapping(Names, nil),
		k.Mapping(Spare, "spare"),
	}
}

// Run runs the conformance suite. open must return a new, empty target for the given mappings.
func Run(t *testing.T, open func(t *testing.T, mappings []rkcyimpl.Mapping) Target) {
	for _, c := range []struct {
		name string
		run  func(s *suite)
	}{
		{"EveryKind", (*suite).everyKind},
		{"LastVersionWins", (*suite).lastVersionWins},
		{"DeleteAndRecreate", (*suite).deleteAndRecreate},
		{"DeletedVersions", (*suite).deletedVersions},
		{"Position", (*suite).position},
		{"CompareAndSet", (*suite).compareAndSet},
		{"Binding", (*suite).binding},
		{"EmptyLog", (*suite).emptyLog},
		{"DivergedWithoutLog", (*suite).divergedWithoutLog},
		{"ConditionalLoads", (*suite).conditionalLoads},
		{"UnknownConcern", (*suite).unknownConcern},
		{"RejectedRows", (*suite).rejected},
		{"TwoWriters", (*suite).twoWriters},
		{"ManyRows", (*suite).manyRows},
		{"ScheduledCalls", (*suite).scheduledCalls},
		{"CallTotals", (*suite).callTotals},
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

func part(concern string, n int32) storageapi.Partition {
	return storageapi.Partition{Concern: concern, Generation: 1, Partition: n}
}

func batch(concern string, changes ...*rkcyv1.Change) storageapi.Batch {
	return storageapi.Batch{Partition: part(concern, 0), Changes: changes}
}

func (s *suite) write(batches ...storageapi.Batch) {
	s.Helper()
	if err := WriteAll(s.Context(), s.target, batches...); err != nil {
		s.Fatal(err)
	}
}

func (s *suite) apply(concern string, changes ...*rkcyv1.Change) {
	s.Helper()
	s.write(batch(concern, changes...))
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

// A target remembers the highest version at which a key was deleted, even if it has never had the row.
func (s *suite) deletedVersions() {
	deletion := func(key string, version uint64) *rkcyv1.Change {
		c := Delete(key)
		c.After.DeletedVersion, c.Origin = version, rkcyv1.Origin_ORIGIN_CREATED
		return c
	}
	s.apply(First, deletion("a", 7), deletion("b", 2))
	s.apply(First, deletion("a", 5), deletion("b", 3)) // as for another key of the same group
	s.apply(Second, deletion("c", 9))
	want := logrecord.DeletedVersions{logrecord.GroupOf("a"): 7, logrecord.GroupOf("b"): 3}
	if got, err := s.target.LoadDeleted(s.Context(), First); err != nil || !maps.Equal(got, want) {
		s.Errorf("LoadDeleted = %v, %v; want %v", got, err, want)
	}
	got := logrecord.DeletedVersions{}
	if _, err := s.target.LoadWithDeleted(s.Context(), First, []string{"a", "b", "c"}, got); err != nil || !maps.Equal(got, want) {
		s.Errorf("LoadWithDeleted has read %v, %v; want %v", got, err, want)
	}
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
		changes = append(changes, Put(full(fmt.Sprintf("full-%d", i), text), uint64(i+1)))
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
	s.apply(First, changes...)
	for _, c := range changes {
		s.want(First, c.GetKey(), c)
	}
	// Overwrite the rows, in a transaction that spans two Concerns.
	for _, c := range changes {
		c.After.Version = max(c.GetAfter().GetVersion(), 100)
	}
	s.write(storageapi.Batch{Partition: part(Second, 3), Changes: changes}, batch(First, changes...))
	for _, c := range changes {
		s.want(First, c.GetKey(), c)
		s.want(Second, c.GetKey(), c)
	}
}

func (s *suite) lastVersionWins() {
	a3, b2 := s.k.number("a", 3), s.k.number("b", 2)
	s.apply(First,
		s.k.number("a", 1), s.k.number("b", 1), s.k.number("a", 2), s.k.number("c", 1), b2, a3, Delete("c"))
	s.want(First, "a", a3)
	s.want(First, "b", b2)
	s.want(First, "c", nil)
	// A change of a later generation follows those of an earlier one, whatever its version.
	again := s.k.number("a", 1)
	s.write(batch(First, s.k.number("a", 4)), storageapi.Batch{
		Partition: storageapi.Partition{Concern: First, Generation: 2}, Changes: []*rkcyv1.Change{again},
	})
	s.want(First, "a", again)
}

func (s *suite) deleteAndRecreate() {
	again := s.k.number("a", 1)
	s.apply(First, s.k.number("a", 5))
	s.apply(First, Delete("a"), Delete("never there"), Delete("nul\x00"))
	s.want(First, "a", nil)
	s.apply(First, again)
	s.want(First, "a", again)
	s.apply(First, Delete("a"), s.k.number("a", 1), Delete("a"), s.k.number("a", 2))
	s.want(First, "a", s.k.number("a", 2))
}

// unknownConcern checks that an update with a Concern that has no mapping fails as a whole.
func (s *suite) unknownConcern() {
	if err := Write(s.Context(), s.target, batch(First, s.k.number("a", 1)),
		batch("unknown", s.k.number("a", 1))); !errors.Is(err, storageapi.ErrPermanent) {
		s.Errorf("Apply returned %v, want ErrPermanent", err)
	}
	s.want(First, "a", nil)
	s.wantPosition(storageapi.Position{})
}

// rejected checks that the target sets an invalid change aside and applies the rest of the update.
// Until a later change is written, loading the instance must return the rejected change, not the old row.
func (s *suite) rejected() {
	want := func(list func(context.Context) ([]storageapi.RejectedRow, error), want ...string) {
		s.Helper()
		rows, err := list(s.Context())
		if err != nil {
			s.Fatal(err)
		}
		var got []string
		for _, r := range rows {
			if got = append(got, r.Concern+" "+r.Key); r.Reason == "" || r.Since.IsZero() {
				s.Errorf("%+v lacks a reason or a time", r)
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			s.Errorf("the rejected rows are %q, want %q", got, want)
		}
	}
	nul := func(version uint64) *rkcyv1.Change {
		return Put(s.k.Thing("a", map[string]any{"user": "a\x00b"}), version)
	}
	garbage := &rkcyv1.Change{Key: "c", After: &rkcyv1.Instance{Value: []byte{0xff, 0xff, 0xff}, Version: 2}}
	s.update(step(0, 1, batch(First, s.k.number("a", 1), s.k.number("b", 1)), batch(Spare, s.k.number("c", 1))))
	u := step(1, 2, batch(First, s.k.number("d", 1), nul(2), Delete("b")), batch(Spare, garbage, s.k.number("e", 1)))
	u.To.Applied = offsets{part(First, 0): {Next: 5, Number: 5}}
	s.update(u)
	s.wantPosition(u.To)
	s.want(First, "a", nul(2))
	s.want(First, "b", nil)
	s.want(First, "d", s.k.number("d", 1))
	s.want(Spare, "e", s.k.number("e", 1))
	want(s.target.RejectedRows, "first a", "spare c")
	want(s.target.RetryRejected, "first a", "spare c")
	s.update(step(2, 3, batch(First, nul(3))))
	s.want(First, "a", nul(3))
	s.update(step(3, 4, batch(Spare, s.k.number("c", 3)))) // a successful write clears the rejected change
	s.want(Spare, "c", s.k.number("c", 3))
	want(s.target.RejectedRows, "first a")
	s.apply(First, Delete("a"))
	s.want(First, "a", nil)
	want(s.target.RetryRejected)
}

// twoWriters checks that exactly one of several writers that expect the same cut number succeeds.
func (s *suite) twoWriters() {
	const rounds, writers = 20, 3
	for round := range uint64(rounds) {
		won := make([]bool, writers)
		var g errgroup.Group
		for w := range writers {
			g.Go(func() error {
				var changes []*rkcyv1.Change
				for k := range 20 { // each writer uses a different order
					changes = append(changes, Put(s.k.Thing(fmt.Sprint((k*7+w*3)%20), map[string]any{"user": fmt.Sprint(round, w)}), 1))
				}
				err := s.target.Apply(s.Context(), step(round, round+1, batch(First, changes...)))
				won[w] = err == nil
				if errors.Is(err, storageapi.ErrStale) {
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

// manyRows writes rows whose number requires several statements. Without the race detector, so does
// their size; see largeRowBytes.
func (s *suite) manyRows() {
	var changes []*rkcyv1.Change
	for i := range 3000 {
		changes = append(changes, s.k.number(fmt.Sprintf("n%d", i), i+1))
	}
	for i := range 40 {
		changes = append(changes,
			Put(s.k.Thing(fmt.Sprintf("large%d", i), map[string]any{"raw": []byte(strings.Repeat("x", largeRowBytes))}), 1))
	}
	// A target may abort the transaction of a writer that seems frozen. On an overloaded machine, encoding these rows
	// can take that long, so retry as a storage worker would. A quicker failure has another cause.
	const frozenAfter = 5 * time.Second
	for attempt := 1; ; attempt++ {
		began := time.Now()
		err := Write(s.Context(), s.target, batch(First, changes...))
		if err == nil {
			break
		}
		if time.Since(began) < frozenAfter || attempt == 5 {
			s.Fatal(err)
		}
		s.Logf("attempt %d: %v", attempt, err)
	}
	if err := checkNoRejectedRows(s.Context(), s.target); err != nil {
		s.Fatal(err)
	}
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
	s.apply(First, gone...)
	if got, err := s.target.Load(s.Context(), First, keys); err != nil || len(got) != 0 {
		s.Errorf("Load returned an error or the wrong number of rows: %d rows, error %v", len(got), err)
	}
}

package pg

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/storage/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// wantSameSelection checks that a filter selects the same instances in memory as in SQL, and returns their number.
func wantSameSelection(t *testing.T, target *Target, concern, filter string) int {
	t.Helper()
	s, err := target.Selection(concern, filter)
	if err != nil {
		t.Fatalf("%s: %v", filter, err)
	}
	var got []string
	if _, err := target.ListAll(t.Context(), ListRequest{Concern: concern, PageSize: 7}, func(key string, instance *rkcyv1.Instance) error {
		m := s.New()
		err := proto.Unmarshal(instance.GetValue(), m)
		if s.Matches(m.ProtoReflect()) {
			got = append(got, key)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if want := keys(t, target, ListRequest{Concern: concern, Filter: filter}); !slices.Equal(got, want) {
		t.Errorf("%s selects %q in memory, and %q in SQL", filter, got, want)
	}
	return len(got)
}

func TestSelectionAgreesWithSQLOnColumnTypes(t *testing.T) {
	columns := modelColumns()
	var mapped, defined []string
	for _, c := range columns {
		mapped, defined = append(mapped, c.name+" "+c.typ), append(defined, c.name+" "+strings.TrimSuffix(strings.TrimSuffix(c.typ, " null"), " key"))
	}
	target := withTables(t, devpostgres.Test(t).NewDatabase(t),
		"CREATE EXTENSION citext; CREATE SCHEMA app; CREATE TYPE app.mood AS ENUM ('low', 'mid', 'high'); CREATE TABLE task ("+strings.Join(defined, ", ")+", tags text[], PRIMARY KEY (region, id))",
		existing(t, "task", append(mapped, "tags text[] null")...))
	randomRows(t, rand.New(rand.NewPCG(1, 1)), target, columns) //nolint:gosec // a fixed seed makes the run reproducible
	spellings := map[string][]string{"region": {"+02"}, "code": {"a ", " "}, "name": {"a ", " "}, "owner": {"00000000-0000-0000-0000-00000000000A"}}
	for _, c := range columns {
		if !slices.Contains([]string{"region", "id", "title", "name", "code", "owner", "mood", "pieces", "urgent"}, c.name) {
			if _, err := target.Selection("task", fmt.Sprintf("%s = %q", c.name, c.stored[0])); txn.CodeOf(err) != errcode.InvalidArgument {
				t.Errorf("a column of type %s gave %v", c.typ, err)
			}
			continue
		}
		selected := 0
		for _, literal := range slices.Concat(c.stored, c.literals, spellings[c.name]) {
			selected += wantSameSelection(t, target, "task", c.name+" = "+strings.ReplaceAll(fmt.Sprintf("%q", literal), "*", `\*`))
		}
		if selected == 0 {
			t.Errorf("no filter on %s selects a row", c.name)
		}
	}
}

func TestSelectionAllowsOnlyEqualities(t *testing.T) {
	k := storagetest.NewKind()
	target := listable(t,
		storagetest.Put(k.Thing("a", map[string]any{"user": "u", "big": int64(-5), "flag": true, "huge": uint64(9), "color": protoreflect.EnumNumber(7), "maybe_int": int32(0)}), 1),
		storagetest.Put(k.Thing("b", map[string]any{"user": "u", "maybe_int": int32(3), "maybe_text": "t"}), 1),
		storagetest.Put(k.Thing("c", nil), 1))
	for filter, want := range map[string]int{
		"": 3, "id = a": 1, "user = u": 2, `user = ""`: 1, "user = u AND flag = false": 1, "big = -05": 1, "huge = 09": 1,
		"color = COLOR_RED": 1, "color = 0": 2, "maybe_int = 0": 2, `maybe_text = ""`: 2,
	} {
		if got := wantSameSelection(t, target, "thing", filter); got != want {
			t.Errorf("%s selects %d instances, want %d", filter, got, want)
		}
	}
	for _, filter := range []string{
		"user != u", "user = u OR flag = true", "NOT user = u", "(user = u)", "user = u AND NOT flag = true", "user = u*", "words:a", "part.n = 7",
		"double = 1", "nothing = 1", "big = x", `big = ""`, "user =", "user = u AND", "user = u AND user = u",
	} {
		if _, err := target.Selection("thing", filter); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%s: got %v", filter, err)
		}
	}
}

func TestListAllReadsOneStateWithItsRejectedChanges(t *testing.T) {
	k := storagetest.NewKind()
	target := constrained(t, k, `ALTER TABLE first ADD CHECK ("user" <> 'bad')`)
	partition := storage.Partition{Concern: storagetest.First, Generation: 1}
	apply := func(from uint64, changes ...*rkcyv1.Change) {
		u := update(from, storagetest.First, changes...)
		u.To.Applied = map[storage.Partition]storage.AppliedOffset{partition: {Next: 7, Number: from + 10}}
		if err := target.Apply(t.Context(), u); err != nil {
			t.Fatal(err)
		}
	}
	apply(0, named(k, "a", "u"), named(k, "b", "u"), named(k, "c", "u"), named(k, "d", "v"))
	apply(1, storagetest.Put(k.Thing("b", map[string]any{"user": "bad"}), 2))
	var got []string
	at, err := target.ListAll(t.Context(), ListRequest{Concern: storagetest.First, Filter: "user = u", PageSize: 1}, func(key string, instance *rkcyv1.Instance) error {
		if got = append(got, fmt.Sprint(key, instance.GetVersion())); len(got) == 1 {
			apply(2, storagetest.Delete("c"))
		}
		return nil
	})
	if err != nil || !slices.Equal(got, []string{"a1", "c1", "b2"}) || at.CutNumber != 2 || at.Applied[partition] != (storage.AppliedOffset{Next: 7, Number: 11}) {
		t.Errorf("got %q at %+v, %v", got, at, err)
	}
}

package pg

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/storage/storagetest"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A snapshot combines stored rows, unapplied changes and rejected changes, across all of an
// instance's tables. It leaves nothing behind.
func TestReadSnapshot(t *testing.T) {
	k := storagetest.NewKind()
	thing := func(id, user string, words ...string) *rkcyv1.Change {
		list := k.New().ProtoReflect().NewField(k.New().ProtoReflect().Descriptor().Fields().ByName("words")).List()
		for _, w := range words {
			list.Append(protoreflect.ValueOfString(w))
		}
		return storagetest.Put(k.Thing(id, map[string]any{"user": user, "words": list}), 1)
	}
	target := ready(t, []storage.Mapping{k.ChildMapping("own", "own")})
	rows := batch("own", 0, thing("a", "a1", "x", "y"), thing("b", "b1", "x"), thing("c", "c1", "z"), thing("d", "d1"))
	rows[0].Number = 4
	if err := target.Apply(t.Context(), rows); err != nil {
		t.Fatal(err)
	}
	rejected := batch("own", 4, thing("d", "d2", "p"))
	rejected[0].FromNumber, rejected[0].Number = 4, 5
	rejected[0].Rejected = map[string]string{"d": "a test"}
	if err := target.Apply(t.Context(), rejected); err != nil {
		t.Fatal(err)
	}
	ask := []storage.Partition{rows[0].Partition}
	tail := func(_ context.Context, offsets map[storage.Partition]storage.AppliedOffset) (map[string][]*rkcyv1.Change, error) {
		if offsets[ask[0]].Next != 5 {
			t.Errorf("the applied offset is %v", offsets)
		}
		return map[string][]*rkcyv1.Change{"own": {thing("a", "a2", "q"), thing("a", "a3", "w", "v"), storagetest.Delete("c"), thing("e", "e1", "u")}}, nil
	}
	const query = `SELECT string_agg(o.id || o."user" || coalesce((SELECT string_agg(word, '' ORDER BY w."order") FROM own_word w WHERE w.thing_id = o.id), ''), ' ' ORDER BY o.id) FROM own o`
	read := func(tail Tail) (got string) {
		t.Helper()
		if err := target.Read(t.Context(), ask, tail, func(tx pgx.Tx) error {
			if err := tx.QueryRow(t.Context(), query).Scan(&got); err != nil {
				return err
			}
			if _, err := tx.Exec(t.Context(), `DELETE FROM rkcy_rejected`); err == nil {
				t.Error("the transaction can write")
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		return got
	}
	const plain = "aa1xy bb1x cc1z dd1"
	if got := read(nil); got != plain {
		t.Errorf("the rows are %s", got)
	}
	for range 2 {
		if got, want := read(tail), "aa3wv bb1x dd2p ee1u"; got != want {
			t.Errorf("the snapshot is %s, want %s", got, want)
		}
	}
	if got := read(nil); got != plain {
		t.Errorf("after the snapshots the rows are %s", got)
	}
}

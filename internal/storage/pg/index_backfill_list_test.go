package pg

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// A backfill refuses a list that contradicts the rows.
func TestBackfillOfListsMatchesRows(t *testing.T) {
	k := storagetest.NewKind()
	mappings := uniqueUsers(k)
	mappings[1] = storageapi.ListMapping(storagetest.Names, &rkcyimpl.IndexSource{
		Of: mappings[0], Value: mappings[1].Index.Value, Order: func(proto.Message) []byte { return []byte{0, 1} },
	})
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: mappings}
	target := readyAt(t, cfg)
	for key, user := range map[string]string{"a": "zoe", "ab": "bob", "b": "zoe"} {
		if err := storagetest.WriteAll(t.Context(), target,
			batch(storagetest.First, storagetest.Put(k.Thing(key, map[string]any{"user": user}), 1))); err != nil {
			t.Fatal(err)
		}
	}
	execute(t, cfg.DSN, `INSERT INTO first_name VALUES ('zoe', '\x00000200010161', 1, now())`)
	if err := target.CompleteValues(t.Context(), positionOf(t, target), false); err == nil ||
		!strings.Contains(err.Error(), `the list "zoe"`) {
		t.Errorf("a backfill over an incomplete list: %v", err)
	}
	checkIncomplete(t, target)
	execute(t, cfg.DSN, "DELETE FROM first_name")
	if err := target.CompleteValues(t.Context(), positionOf(t, target), false); err != nil {
		t.Fatal(err)
	}
	c := Comparison{Index: storagetest.Names}
	if err := c.Run(t.Context(), target); err != nil || c.Rows != 3 || c.Differences != 0 {
		t.Errorf("the comparison is %+v (%v)", c, err)
	}
	if page, err := target.List(t.Context(), pglist.Request{Concern: storagetest.Names}); err != nil {
		t.Errorf("a list of the index Concern: %v, %v", page, err)
	}
}

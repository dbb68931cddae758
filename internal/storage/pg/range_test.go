package pg

import (
	"fmt"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pglist"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/realm"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestListRangeOfCompositeKeys(t *testing.T) {
	target := ready(t, []rkcyimpl.Mapping{realm.GuildMapping()})
	insert := func(from, to int) {
		execute(t, target.cfg.DSN, fmt.Sprintf(`%s; INSERT INTO guild (id, realm, rules, rkcy_version, rkcy_time)
SELECT lpad(i::text, 32, '0')::uuid, r, false, 1, now() FROM generate_series(%d, %d) i, unnest('{a/1,b,c}'::text[]) r`,
			passGuard, from, to))
	}
	insert(1, 400)
	want := keys(t, target, pglist.Request{Concern: realm.GuildConcern, PageSize: pglist.MaxPageSize})
	extent, err := target.Extent(t.Context(), realm.GuildConcern, pgtype.Condition{Operator: pgtype.And})
	if err != nil || extent != (pgtype.Extent{Count: 1200, Last: want[1199]}) {
		t.Fatalf("the extent is %v: %v", extent, err)
	}
	insert(401, 402)
	in := pglist.Request{Concern: realm.GuildConcern, PageSize: pglist.MaxPageSize, After: want[3], Last: want[1198], Complete: true}
	if got := keys(t, target, in); !slices.Equal(got, want[4:1199]) {
		t.Errorf("got %d keys from %s, want %d from %s", len(got), got[0], 1195, want[4])
	}

	all := pgtype.Condition{Operator: pgtype.And}
	if got, _, err := target.Matches(t.Context(), in.Concern, all, in.After, in.Last); !slices.Equal(got, want[4:1199]) {
		t.Errorf("Matches has other keys than List: %v", err)
	}

	execute(t, target.cfg.DSN,
		"INSERT INTO rkcy_rejected (concern, key, generation, partition, change, reason) VALUES ('guild', 'k', 1, 0, '', '')")
	if _, err := target.List(t.Context(), in); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("with a rejected row: %v", err)
	}
	if _, _, err := target.Matches(t.Context(), in.Concern, all, in.After, in.Last); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("Matches with a rejected row: %v", err)
	}
}

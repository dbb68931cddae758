package access_test

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A digest stands in for a Concern whose instances contain others. Each case runs against several stored values that
// look the same to the caller, and all must get the same answer.
func TestUpdateDoesNotDependOnHiddenValues(t *testing.T) {
	rule, err := access.NewRule(rkcyimpl.Concern{
		New:        func() proto.Message { return &guarded.Digest{} },
		Visibility: &rkcyv1.Visibility{Custom: true, Writable: []string{"totals", "club", "diaries"}},
		Level:      func(txn.Caller, proto.Message) access.Level { return access.Full },
	})
	if err != nil {
		t.Fatal(err)
	}
	heroes := func(gold int64) []*guarded.Hero { return []*guarded.Hero{{Owner: "alice", Name: "Thora", Gold: gold}} }
	stored := []*guarded.Digest{
		{Heroes: heroes(0)},
		{Heroes: heroes(5), Choice: &guarded.Digest_Vault{Vault: &guarded.Vault{Id: "v"}}},
		{Heroes: heroes(7), Diaries: map[string]*guarded.Diary{"d": {Author: "alice", Realm: "north"}}},
	}
	const denied = "denied"
	for name, c := range map[string]struct {
		in    *guarded.Digest
		paths []string
		want  string
	}{
		"all that was read": {&guarded.Digest{Heroes: heroes(0)}, []string{"heroes", "diaries", "vault", "club", "totals"}, "[totals]"},
		"a guess":           {&guarded.Digest{Heroes: heroes(5)}, []string{"heroes", "totals"}, denied},
		"a cleared field":   {&guarded.Digest{}, []string{"heroes"}, denied},
		"a nested path":     {&guarded.Digest{Next: &guarded.Digest{}}, []string{"next.totals", "totals"}, "[totals]"},
		"an invalid path":   {&guarded.Digest{}, []string{"next.nonsense"}, denied},
		"another member of a oneof": {
			&guarded.Digest{Choice: &guarded.Digest_Club{Club: &guarded.Club{Id: "c"}}}, []string{"club"}, denied,
		},
	} {
		for i, instance := range stored {
			paths, err := rule.PrepareUpdate(nil, user("bob", "north"), instance, proto.Clone(c.in), c.paths)
			got := fmt.Sprint(paths)
			if txn.CodeOf(err) == errcode.PermissionDenied {
				got = denied
			}
			if got != c.want {
				t.Errorf("%s, stored value %d: got %v, %v; want %s", name, i, paths, err, c.want)
			}
		}
	}
}

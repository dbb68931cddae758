package pgtype_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/awkward"
)

// The rules for private fields compare names, so a JSON name must not give a field a second one.
func TestPathOfResolvesJSONNames(t *testing.T) {
	md := awkward.File_awkward_awkward_proto.Messages().ByName("Place")
	for given, want := range map[string]string{
		"words": "tags", "address.condition": "address.state", "address.state": "address.state", "tags": "tags",
	} {
		got, err := pgtype.PathOf(md, given)
		same, _ := pgtype.PathOf(md, want)
		if err != nil || got.Name != want || got.SQL != same.SQL {
			t.Errorf("%s is %s (%s), %v; want %s (%s)", given, got.Name, got.SQL, err, want, same.SQL)
		}
	}
}

package pgtype_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/awkward"
)

func TestAmbiguousFilterIsRefused(t *testing.T) {
	place := awkward.File_awkward_awkward_proto.Messages().ByName("Place")
	const mixed, wildcard, accepted = "mixes AND and OR", "an asterisk can only end a prefix", "<nil>"
	for filter, want := range map[string]string{
		`id = a AND id = b OR id = c`:                mixed,
		`id = a OR id = b AND id = c`:                mixed,
		`id = a AND NOT (id = b OR id = c AND id:*)`: mixed,
		`(id = a AND id = b) OR id = c OR id = d`:    accepted,
		`id = a AND (id = b OR id = c) AND id = d`:   accepted,
		`id = "a AND b" OR id = c`:                   accepted,

		`id = "*Yoga*"`:    wildcard,
		`id = "*Yoga"`:     wildcard,
		`id != "Yo*ga"`:    wildcard,
		`id = *Yoga*`:      wildcard,
		`id = "Yoga**"`:    wildcard,
		`id IN ("*Yoga")`:  wildcard,
		`id = "\\*a"`:      wildcard,
		`id = "Yoga*"`:     accepted,
		`id = "\*Yo\*ga*"`: accepted,
	} {
		_, err := pgtype.ParseFilter(place, filter)
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", filter, err, want)
		}
		if _, err := pgtype.ParseStoredFilter(place, filter); err != nil {
			t.Errorf("%s, as the filter of an existing index: %v", filter, err)
		}
	}
}

package reads

import (
	"slices"
	"testing"
)

func TestSplitIDsAcceptsCommaSeparatedLists(t *testing.T) {
	if got := splitIDs([]string{"a", "b, c", "d,e"}); !slices.Equal(got, []string{"a", "b", "c", "d", "e"}) {
		t.Errorf("%q", got)
	}
}

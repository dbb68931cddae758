package admin

import (
	"slices"
	"testing"
)

// The portal marks these paths as changed. A mask that is gone shows by itself.
func TestDiffNamesMasksWhoseValuesHaveChanged(t *testing.T) {
	model := memberModel(t)
	shown := func(object string) any {
		instance, _, err := model.Decode([]byte(object))
		if err != nil {
			t.Fatal(err)
		}
		tree, err := asShown(instance)
		if err != nil {
			t.Fatal(err)
		}
		return map[string]any{"value": tree}
	}
	before := shown(`{"id": "a/b", "hash": "h", "card": {"number": "1"}, "cards": [{"number": "2"}, {"number": "3"}]}`)
	after := shown(`{"id": "a/b", "hash": "i", "card": {}, "cards": [{"number": "2"}, {"number": "4"}]}`)
	lines, masks := diffTrees(before, after, func(path, _, _ string) string { return path })
	if !slices.Equal(lines, []string{"value.card.number", "value.cards", "value.hash"}) {
		t.Errorf("the differences are at %v", lines)
	}
	if !slices.Equal(masks, []string{"cards.1.number", "hash"}) {
		t.Errorf("the changed masks are at %v", masks)
	}
}

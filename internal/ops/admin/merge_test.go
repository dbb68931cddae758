package admin

import (
	"encoding/json"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
)

func TestPatchKeepsNullsWhereTheyAreData(t *testing.T) {
	const stored = `{"labels":{"a":"1","b":"2"},"notes":{"a":1,"b":{"c":2}}}`
	for _, c := range []struct{ patch, replace, want string }{
		{`{"notes":{"a":null,"b":{"d":null}}}`, "", `{"labels":{"a":"1","b":"2"},"notes":{"a":null,"b":{"c":2,"d":null}}}`},
		{`{"notes":{"d":null}}`, "notes", `{"labels":{"a":"1","b":"2"},"notes":{"d":null}}`},
		{`{"notes":null,"labels":{"a":null}}`, "", `{"labels":{"b":"2"}}`},
		{`{"notes":null,"labels":{"c":"3"}}`, "labels", `{"labels":{"c":"3"}}`},
		{`{"notes":null,"labels":null,"parent":{"value":{"a":null}}}`, "", `{"parent":{"value":{"a":null}}}`},
	} {
		decode := func(text string) (tree map[string]any) {
			if err := json.Unmarshal([]byte(text), &tree); err != nil {
				t.Fatal(err)
			}
			return tree
		}
		patch := decode(c.patch)
		if c.replace != "" {
			if err := markReplaced(patch, []string{c.replace}); err != nil {
				t.Fatal(err)
			}
		}
		got, err := merge(shape{message: (&nested.Tree{}).ProtoReflect().Descriptor()}, decode(stored), decode(stored), patch)
		if err != nil || canonical(got) != c.want {
			t.Errorf("%s, replacing %q: got %s (%v), want %s", c.patch, c.replace, canonical(got), err, c.want)
		}
	}
	if err := markReplaced(map[string]any{"notes": nil}, []string{"leaf.named"}); err == nil {
		t.Error("a field without a value can be replaced")
	}
}

func TestEmptyObjectWithinAMessageIsReplaced(t *testing.T) {
	within := func(notes map[string]any) map[string]any {
		return map[string]any{"parent": map[string]any{"notes": notes}}
	}
	patch := within(map[string]any{"a": 1})
	if err := markReplaced(patch, []string{"parent.notes"}); err != nil {
		t.Fatal(err)
	}
	stored, shown := within(map[string]any{}), within(map[string]any{})
	got, err := merge(shape{message: (&nested.Tree{}).ProtoReflect().Descriptor()}, stored, shown, patch)
	if want := `{"parent":{"notes":{"a":1}}}`; err != nil || canonical(got) != want {
		t.Errorf("got %s (%v), want %s", canonical(got), err, want)
	}
}

package gateway

import (
	"reflect"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/nested"
)

// A Struct stores numbers as doubles, so numbers that would be rounded are rejected.
func TestNumbersAreNeverRounded(t *testing.T) {
	for body, want := range map[string]string{
		`{"value":{"score":9007199254740993}}`: "" +
			`field "value.score": 9007199254740993 would be rounded to 9007199254740992`,
		`{"value":{"score":9007199254740992,"n":[0.1,1e300]}}`: "",
	} {
		m := &nested.Tree{}
		err := unmarshalJSON([]byte(body), m)
		if want != "" {
			if err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%s: %v", body, err)
			}
			continue
		}
		if kept := m.GetValue().GetStructValue().AsMap(); err != nil || kept["score"] != float64(1<<53) ||
			!reflect.DeepEqual(kept["n"], []any{0.1, 1e300}) {
			t.Errorf("%s: %v, %v", body, kept, err)
		}
	}
}

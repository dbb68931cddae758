package bulkload

import (
	"strings"
	"testing"
)

func TestHalfOfSurrogatePairIsRefused(t *testing.T) {
	person := labConcern(t, "Person")
	for text, refused := range map[string]bool{
		`\ud83d`: true, `\ufffd \ud83d`: true, "\ufffd" + `\ude00`: true,
		`\ud83d\ude00`: false, `\ufffd`: false, `\\ud83d`: false,
	} {
		var problem string
		_, err := Read(person, []byte(`{"id": "`+text+`"}`), Format{}, func(_ int, err error) { problem = err.Error() })
		if (err != nil) != refused || strings.Contains(problem, "half of a surrogate pair") != refused {
			t.Errorf("%s: got %q and %v", text, problem, err)
		}
	}
}

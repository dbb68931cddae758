package transactions

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// An unknown query parameter is rejected, because a misspelled filter would otherwise match
// everything. Both snake_case and camelCase names are accepted.
func testUnknownQueryParameters(t *testing.T, w *rpgtest.SagaPlatform, p *rpgtest.Node) {
	for path, want := range map[string]struct {
		code int
		text string
	}{
		"/v1/platform/transactions?state=delayed": {400,
			`unknown query parameter \"state\" (did you mean \"states\"?)`},
		"/v1/platform/transactions?states=delayed&older_than_ms=1":          {200, ""},
		"/v1/platform/transactions?states=delayed&olderThanMs=1":            {200, ""},
		"/v1/characters/c1?colour=red":                                      {400, "/v1/characters/c1 accepts: none"},
		"/v1/characters/c1":                                                 {200, ""},
		"/v1/platform/records:watch?onec=true":                              {400, `(did you mean \"once\"?)`},
		"/v1/platform/records:watch?once=true&since_ms=1&kinds=dead-letter": {200, ""},
		"/v1/instances/character/c1:subscribe?contents=VERSION":             {400, `(did you mean \"content\"?)`},
		"/v1/nothing?x=1": {404, "nothing is served"},
	} {
		res, err := http.Get(p.HTTP + path)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if err != nil || res.StatusCode != want.code || !strings.Contains(string(text), want.text) {
			t.Errorf("%s: %d, %v: %s", path, res.StatusCode, err, text)
		}
	}
	res, err := http.Post(p.HTTP+"/v1/characters/c1:fund?gold=5",
		"application/json", strings.NewReader(`{"currency":{"gold":"5"}}`))
	if err != nil {
		t.Fatal(err)
	}
	text, _ := io.ReadAll(res.Body)
	_ = res.Body.Close()
	if res.StatusCode != http.StatusBadRequest || !strings.Contains(string(text), `unknown query parameter \"gold\"`) {
		t.Errorf("a field beside the body: %d %s", res.StatusCode, text)
	}
	w.WantGold(p, 100, 100)
}

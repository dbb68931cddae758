package portal_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/rocketcycle/rocketcycle/internal/ops/portal"
)

// Serve the pages alongside an API.
func ExampleConfig_Wrap() {
	api := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write([]byte(`{"application":"shop"}`))
	})
	server := httptest.NewServer(portal.Config{Local: true}.Wrap(api))
	defer server.Close()
	for _, path := range []string{"/", "/assets/js/main.js", "/v1/portal"} {
		res, err := http.Get(server.URL + path)
		if err != nil {
			fmt.Println(err)
			return
		}
		_ = res.Body.Close()
		fmt.Println(path, res.Header.Get("Content-Type"))
	}
	// Output:
	// / text/html; charset=utf-8
	// /assets/js/main.js text/javascript; charset=utf-8
	// /v1/portal application/json
}

package frontend_test

import (
	"embed"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/rocketcycle/rocketcycle/pkg/edge/frontend"
)

//go:embed all:testdata/dist
var dist embed.FS

func ExampleNew() {
	handler := frontend.New(frontend.Config{Files: dist, Dir: "testdata/dist", Hashed: "assets"})

	// A link that only the application's router knows.
	request := httptest.NewRequest(http.MethodGet, "/shows/hamlet", nil)
	request.Header.Set("Accept", "text/html")
	response := httptest.NewRecorder()
	handler.ServeHTTP(response, request)
	fmt.Print(response.Body)
	// Output: <p>app</p>
}

package gateway_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

func TestFrontendGetsOnlyUnclaimedPaths(t *testing.T) {
	page := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, err := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, "page ", err)
	})
	s := start(t, edge.Config{Frontend: page, MaxRequestBytes: 1000}, &fake{})
	for path, want := range map[string]int{
		"/v1/players/p": 200, "/healthz": 200, "/openapi.json": 200,
		"/v1/playrs/p": 404, "/v1": 404, "/v1/../about": 404, "/dev/token": 404,
	} {
		a := s.do(http.MethodGet, path, "", "Accept", "text/html")
		if a.Code != want || a.Header.Get("Content-Type") != "application/json" {
			t.Errorf("%s: %v", path, a)
		}
	}
	for _, path := range []string{"/rpg.v1.RpgService/ReadPlayr", "/rpg.v1.RpgServce/ReadPlayer"} {
		// Its error has the format of Connect, which s.do would reject.
		response, err := http.Post("http://"+s.HTTPAddr()+path+"?connect=v1", "application/json", strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}
		_ = response.Body.Close()
		if response.StatusCode != http.StatusNotImplemented {
			t.Errorf("%s: %s", path, response.Status)
		}
	}
	if a := s.do(http.MethodPost, "/form", strings.Repeat("x", 1001)); !strings.Contains(a.Body, "too large") {
		t.Errorf("a long body: %v", a)
	}

	authenticator, _, _ := guarded(t)
	s = start(t, edge.Config{Frontend: page, Authenticator: authenticator}, &fake{})
	for _, path := range []string{"/", "/players/p", "/v10", "/dev", "/ann.lee/posts"} {
		if a := s.do(http.MethodGet, path, ""); a.Body != "page <nil>" || a.Header.Get("Content-Security-Policy") != "" {
			t.Errorf("%s: %v", path, a)
		}
	}
	if a := s.do(http.MethodGet, "/v1/players/p", ""); a.Code != http.StatusUnauthorized {
		t.Errorf("the API: %v", a)
	}
}

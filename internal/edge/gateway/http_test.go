package gateway_test

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/codes"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

func TestJSON(t *testing.T) {
	s := start(t, edge.Config{}, &fake{})
	for _, body := range []string{`{"username":"brock01","limits_id":"l1"}`, `{"username":"brock01","limitsId":"l1"}`} {
		a := s.do(http.MethodPost, "/v1/players", body)
		var got map[string]any
		if err := json.Unmarshal([]byte(a.Body), &got); err != nil {
			t.Fatal(err)
		}
		// The response uses proto field names and includes unset fields.
		if a.Code != 200 || got["username"] != "brock01" || got["limits_id"] != "l1" || got["active"] != false || len(got) != 5 {
			t.Errorf("%d %s", a.Code, a.Body)
		}
	}
	if a := s.do(http.MethodPost, "/v1/players", ""); a.Code != 200 || !strings.Contains(a.Body, "no player was given") {
		t.Errorf("empty body: %d %s", a.Code, a.Body)
	}
	if a := s.do(http.MethodPost, "/v1/characters/c1:fund", `{"currency":{"gold":"5","faction_0":7}}`); a.Code != 200 ||
		!strings.Contains(strings.ReplaceAll(a.Body, " ", ""), `"gold":"5","faction_0":"7"`) {
		t.Errorf("fund: %d %s", a.Code, a.Body)
	}
	// The body is parsed as JSON even with the default content type of curl -d.
	if a := s.do(http.MethodPost, "/v1/players", `{"username":"x"}`, "Content-Type", "application/x-www-form-urlencoded"); a.Code != 200 {
		t.Errorf("form: %d %s", a.Code, a.Body)
	}
}

// Responses must not be cached without revalidation, or have their content type sniffed.
func TestResponsesAreNotCached(t *testing.T) {
	o := newOwner(t)
	s := startServices(t, edge.Config{}, o.service(t))
	o.set("p", 3)
	for _, c := range [][4]string{
		{"GET", "/v1/players/p", "", "private, no-cache"},
		{"PATCH", "/v1/players/p", `{"username":"x"}`, "private, no-cache"}, {"GET", "/v1/players/p/x", "", "no-store"},
		{"POST", "/v1/players", `{"x":1}`, "no-store"}, {"GET", "/openapi.json", "", "no-store"}, {"GET", "/readyz", "", "no-store"},
	} {
		a := s.do(c[0], c[1], c[2])
		if a.Header.Get("Cache-Control") != c[3] || a.Header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%v: %d %v", c, a.Code, a.Header)
		}
	}
}

// HEAD works on every GET route, with the same headers and no body.
func TestHead(t *testing.T) {
	o := newOwner(t)
	s := startServices(t, edge.Config{}, o.service(t))
	o.set("p", 3)
	for _, path := range []string{"/v1/players/p", "/v1/player/read/p", "/openapi.json", "/healthz"} {
		get, head := s.do(http.MethodGet, path, ""), s.do(http.MethodHead, path, "")
		if get.Code != 200 || head.Code != 200 || head.Body != "" || head.Header.Get("Content-Length") != strconv.Itoa(len(get.Body)) ||
			head.Header.Get("Etag") != get.Header.Get("Etag") || head.Header.Get("Content-Type") != "application/json" {
			t.Errorf("%s: GET %d %v\nHEAD %d %v", path, get.Code, get.Header, head.Code, head.Header)
		}
	}
	tag := s.do(http.MethodGet, "/v1/players/p", "").Header.Get("Etag")
	if a := s.do(http.MethodHead, "/v1/players/p", "", "If-None-Match", tag); a.Code != http.StatusNotModified {
		t.Errorf("HEAD with a matching ETag: %d", a.Code)
	}
	res, err := s.web.Head("http://" + s.HTTPAddr() + "/v1/playrs/p")
	if err != nil {
		t.Fatal(err)
	}
	if _ = res.Body.Close(); res.StatusCode != http.StatusNotFound {
		t.Errorf("HEAD of an unknown path: %d", res.StatusCode)
	}
}

// The body may repeat a field of the path if the values agree.
func TestPathAndBodyAgree(t *testing.T) {
	f := &fake{update: func(_ context.Context, in *rpgv1.UpdatePlayerRequest) (*rpgv1.Player, error) {
		return in.GetPlayer(), nil
	}}
	s := start(t, edge.Config{}, f)
	for _, c := range [][3]string{
		{"POST", "/v1/characters/c%2F1:fund", `{"id":"c/1"}`}, {"POST", "/v1/characters/c%2F1:fund", `{"id":"","items":[{"id":"i"}]}`},
		{"PATCH", "/v1/players/c%2F1", `{"id":"c/1","active":true}`}, {"GET", "/v1/players/c%2F1", `{}`},
	} {
		if a := s.do(c[0], c[1], c[2]); a.Code != 200 || !strings.Contains(a.Body, `"id":"c/1"`) {
			t.Errorf("%v: %d %s", c, a.Code, a.Body)
		}
	}
}

func TestPatchFillsTheMask(t *testing.T) {
	var paths []string
	f := &fake{update: func(_ context.Context, in *rpgv1.UpdatePlayerRequest) (*rpgv1.Player, error) {
		paths = in.GetUpdateMask().GetPaths()
		return in.GetPlayer(), nil
	}}
	s := start(t, edge.Config{}, f)
	a := s.do(http.MethodPatch, "/v1/players/p1", `{"active":false,"limitsId":"l"}`)
	slices.Sort(paths)
	if a.Code != 200 || !slices.Equal(paths, []string{"active", "limits_id"}) || !strings.Contains(a.Body, `"p1"`) {
		t.Errorf("%d %s, mask %v", a.Code, a.Body, paths)
	}
}

func TestIdsWithAnyCharacter(t *testing.T) {
	s := start(t, edge.Config{}, &fake{})
	for path, id := range map[string]string{
		"a%20b": "a b", "a%252Fb": "a%2Fb", "%C3%A9": "é", "a:b": "a:b", "a%3Afund": "a:fund", "a+b": "a+b", "%00": "\x00",
		"a%2Fb": "a/b", "a%2fb%3Ffund": "a/b?fund", "%2F..%2F": "/../",
	} {
		a := s.do(http.MethodGet, "/v1/players/"+path, "")
		var got struct{ ID string }
		if err := json.Unmarshal([]byte(a.Body), &got); err != nil || a.Code != 200 || got.ID != id {
			t.Errorf("%s: %d %s (%v)", path, a.Code, a.Body, err)
		}
	}
	if a := s.do(http.MethodGet, "/v1/players/a/b", ""); a.Code != 404 {
		t.Errorf("a plain slash: %d %s", a.Code, a.Body)
	}
	// Query validation also applies to paths with escaped IDs.
	if a := s.do(http.MethodGet, "/v1/players/a%2Fb?x=1", ""); a.Code != 400 || !strings.Contains(a.Body, "unknown query parameter") {
		t.Errorf("a slash, and an unknown parameter: %d %s", a.Code, a.Body)
	}
	if a := s.do(http.MethodPut, "/v1/players/a%2Fb", ""); a.Code != 405 || a.Header.Get("Allow") == "" {
		t.Errorf("a slash, and a method that is not served: %d %s, %v", a.Code, a.Body, a.Header)
	}
}

// Every client error produces a Status with a code and a specific message.
func TestBadRequests(t *testing.T) {
	s := start(t, edge.Config{}, &fake{})
	for name, c := range map[string]struct {
		method, path, body string
		header             [2]string
		code               int
		grpc               codes.Code
		text               string
	}{
		"unknown field": {"POST", "/v1/players", `{"usrname":"x"}`, [2]string{}, 400, 3,
			`unknown field "usrname" (did you mean "username"?); the fields of rpg.v1.Player are id, username, active, limits_id`},
		"deep unknown field": {"POST", "/v1/characters", `{"currency":{"glod":1}}`, [2]string{}, 400, 3,
			`unknown field "currency.glod" (did you mean "gold"?); the fields of rpg.v1.Currency are gold, faction_0`},
		"unknown in list": {"POST", "/v1/characters", `{"items":[{"id":"1"},{"name":"x"}]}`, [2]string{}, 400, 3,
			`unknown field "items.name"; the fields of rpg.v1.Item are id, description`},
		"wrong type":    {"POST", "/v1/players", `{"active":"yes"}`, [2]string{}, 400, 3, "active"},
		"overflow":      {"POST", "/v1/characters", `{"currency":{"gold":"9223372036854775808"}}`, [2]string{}, 400, 3, "gold"},
		"twice":         {"POST", "/v1/players", `{"username":"a","username":"b"}`, [2]string{}, 400, 3, "duplicate field"},
		"syntax":        {"POST", "/v1/players", `{"username":`, [2]string{}, 400, 3, "not valid JSON"},
		"trailing":      {"POST", "/v1/players", `{"username":"a"} {"username":"b"}`, [2]string{}, 400, 3, "not valid JSON"},
		"a list":        {"POST", "/v1/players", `[]`, [2]string{}, 400, 3, "unexpected token ["},
		"null":          {"POST", "/v1/characters/c:fund", `null`, [2]string{}, 400, 3, "null"},
		"UTF-8 in body": {"POST", "/v1/players", "{\"username\":\"a\xff\"}", [2]string{}, 400, 3, "not valid UTF-8 (at byte 14)"},
		"lone surrogate": {"POST", "/v1/players", `{"username":"\ud800"}`, [2]string{}, 400, 3,
			`\ud800 is an unpaired surrogate, not a valid character (at byte 14)`},
		"empty key": {"GET", "/v1/players/", "", [2]string{}, 404, 5, `nothing is served at "/v1/players/"`},
		"path and body": {"POST", "/v1/characters/c1:fund", `{"id":"c2"}`, [2]string{}, 400, 3,
			`id is "c1" in the path and "c2" in the body`},
		"path and body, escaped": {"POST", "/v1/characters/c1:fund", `{"\u0069d":"c2"}`, [2]string{}, 400, 3,
			`id is "c1" in the path and "c2" in the body`},
		"path and a field of it": {"PATCH", "/v1/players/p1", `{"id":"p2","active":true}`, [2]string{}, 400, 3,
			`player.id is "p1" in the path and "p2" in the body`},
		"path, and a body for it": {"POST", "/v1/player/delete/p1", `{"id":"p2"}`, [2]string{}, 400, 3,
			`POST /v1/player/delete/p1 takes no body`},
		"UTF-8 in path":     {"GET", "/v1/players/%ff", "", [2]string{}, 400, 3, "path is not valid UTF-8"},
		"UTF-8 in query":    {"POST", "/v1/players?x=%ff", "{}", [2]string{}, 400, 3, `"x" is not valid UTF-8`},
		"bad query":         {"POST", "/v1/players?x=%zz", "{}", [2]string{}, 400, 3, "query is malformed"},
		"escaped slash":     {"GET", "/v1/playrs/a%2Fb", "", [2]string{}, 404, 5, `"/v1/playrs/a%2Fb"`},
		"no such path":      {"GET", "/v1/playrs/1", "", [2]string{}, 404, 5, "nothing is served at"},
		"root":              {"GET", "/", "", [2]string{}, 404, 5, "/openapi.json"},
		"wrong method":      {"PUT", "/v1/players/1", "{}", [2]string{}, 405, 12, "allowed methods: DELETE, GET, HEAD, PATCH"},
		"POST health":       {"POST", "/healthz", "", [2]string{}, 405, 12, "allowed methods: GET, HEAD"},
		"not implemented":   {"POST", "/v1/characters:trade", "{}", [2]string{}, 501, 12, "Trade"},
		"compressed":        {"POST", "/v1/players", "x", [2]string{"Content-Encoding", "gzip"}, 400, 3, "gzip"},
		"bad timeout":       {"POST", "/v1/players", "{}", [2]string{"Grpc-Timeout", "5"}, 400, 3, "grpc-timeout"},
		"negative timeout":  {"POST", "/v1/players", "{}", [2]string{"Grpc-Timeout", "-5S"}, 400, 3, "grpc-timeout"},
		"zero timeout":      {"POST", "/v1/players", "{}", [2]string{"Grpc-Timeout", "0S"}, 400, 3, "grpc-timeout"},
		"a day and an hour": {"POST", "/v1/players", "{}", [2]string{"Grpc-Timeout", "25H"}, 400, 3, "longer than the maximum of 24h0m0s"},
		"method override":   {"POST", "/v1/players/1", "", [2]string{"X-HTTP-Method-Override", "DELETE"}, 405, 12, "POST is not served"},
	} {
		t.Run(name, func(t *testing.T) {
			a := s.do(c.method, c.path, c.body, c.header[0], c.header[1])
			if a.Code != c.code || a.Status.Code != int(c.grpc) || !strings.Contains(a.Status.Message, c.text) {
				t.Errorf("%d %s\nwant %d %d %s", a.Code, a.Body, c.code, c.grpc, c.text)
			}
			if strings.Contains(a.Body, "\u00a0") || strings.Contains(a.Body, "proto:") {
				t.Errorf("raw protobuf error text: %s", a.Body)
			}
			if a.Code == 405 && a.Header.Get("Allow") == "" {
				t.Error("no Allow header")
			}
		})
	}
}

func TestOpenAPI(t *testing.T) {
	s := start(t, edge.Config{}, &fake{})
	a := s.do(http.MethodGet, "/openapi.json", "")
	var doc struct {
		OpenAPI    string
		Paths      map[string]any
		Components struct {
			Schemas map[string]struct{ Properties map[string]any }
		}
	}
	if err := json.Unmarshal([]byte(a.Body), &doc); err != nil || a.Code != 200 {
		t.Fatal(a.Code, err)
	}
	if doc.Paths["/v1/players/{id}"] == nil || doc.Components.Schemas["rpg.v1.Character"].Properties["player_id"] == nil ||
		doc.Components.Schemas["rpg.v1.Character"].Properties["playerId"] != nil {
		t.Errorf("document: %s", a.Body)
	}

	one := &fake{}
	other := dispatch.Service{
		Register: one.service(t).Register, OpenAPI: []byte(`{"paths":{"/other":{}},"components":{"schemas":{"X":{}}}}`),
	}
	conflict := other
	conflict.OpenAPI = []byte(`{"paths":{"/v1/players":{"get":{}}}}`)
	broken := other
	broken.OpenAPI = []byte(`{`)
	other.Register = nil
	for _, bad := range []dispatch.Service{conflict, broken, other} {
		if _, err := newServer(edge.Config{}, one.service(t), bad); err == nil {
			t.Errorf("accepted: %+v", bad)
		}
	}
}

func TestPanicsAndNilResponsesAreInternalErrors(t *testing.T) {
	var l logs
	f := &fake{
		read:   func(context.Context, *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) { panic("secret cause") },
		create: func(context.Context, *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) { return nil, nil },
	}
	s := start(t, edge.Config{Logger: l.logger()}, f)
	for range 2 { // the server survives
		if a := s.do(http.MethodGet, "/v1/players/1", ""); a.Code != 500 || a.Status.Code != 13 || strings.Contains(a.Body, "secret") {
			t.Errorf("panic: %d %s", a.Code, a.Body)
		}
		if _, err := s.client().ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{}); codeOf(err) != codes.Internal {
			t.Errorf("panic: %v", err)
		}
	}
	if !strings.Contains(l.String(), "secret cause") || !strings.Contains(l.String(), "http_test.go") {
		t.Error("the panic and its stack are not in the log")
	}
	if a := s.do(http.MethodPost, "/v1/players", "{}"); a.Code != 500 {
		t.Errorf("no answer and no error: %d %s", a.Code, a.Body)
	}
}

// A header that is invalid in gRPC metadata is rejected rather than silently dropped.
func TestNonASCIIHeaderIsRejected(t *testing.T) {
	var ran atomic.Int32
	f := &fake{create: func(context.Context, *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
		ran.Add(1)
		return &rpgv1.Player{}, nil
	}}
	s := start(t, edge.Config{}, f)
	for _, name := range []string{"Idempotency-Key", "If-Match", "If-None-Match", "Prefer", "X-Request-Id"} {
		for _, value := range []string{"jürgen", "a\tb", "\xff"} {
			if a := s.do(http.MethodPost, "/v1/players", "{}", name, value); a.Code != 400 || !strings.Contains(a.Status.Message, name) {
				t.Errorf("%s: %q: %d %s", name, value, a.Code, a.Body)
			}
		}
	}
	if n := ran.Load(); n > 0 {
		t.Errorf("%d requests ran", n)
	}
}

package gateway_test

import (
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// A preflight request succeeds only for allowed origins. If no origins are configured, no CORS
// headers are sent.
func TestCORSAllowsOnlyListedOrigins(t *testing.T) {
	for _, c := range []struct {
		allowed []string
		origin  string
		yes     string
	}{
		{nil, "https://game.example", ""},
		{[]string{"https://game.example"}, "https://game.example", "https://game.example"},
		{[]string{"https://game.example"}, "https://evil.example", ""},
		{[]string{"https://game.example"}, "http://game.example", ""},
		{[]string{"*"}, "https://evil.example", "*"},
	} {
		s := start(t, edge.Config{AllowedOrigins: c.allowed}, &fake{})
		ask := func(method string, headers ...string) (int, http.Header) {
			r, err := http.NewRequestWithContext(t.Context(), method, "http://"+s.HTTPAddr()+"/v1/players/x", nil)
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set("Origin", c.origin)
			for i := 0; i < len(headers); i += 2 {
				r.Header.Set(headers[i], headers[i+1])
			}
			resp, err := s.web.Do(r)
			if err != nil {
				t.Fatal(err)
			}
			_ = resp.Body.Close()
			return resp.StatusCode, resp.Header
		}
		code, before := ask(http.MethodOptions, "Access-Control-Request-Method", http.MethodDelete,
			"Access-Control-Request-Headers", "idempotency-key")
		if got := before.Get("Access-Control-Allow-Origin"); got != c.yes {
			t.Errorf("%v, asked by %s: allowed %q, want %q", c.allowed, c.origin, got, c.yes)
		}
		if c.yes != "" && (code != http.StatusNoContent || before.Get("Access-Control-Allow-Headers") != "idempotency-key") {
			t.Errorf("%v: %d %v", c.allowed, code, before)
		}
		code, then := ask(http.MethodGet)
		if got := then.Get("Access-Control-Allow-Origin"); got != c.yes || code != http.StatusOK {
			t.Errorf("%v, called by %s: %d, allowed %q", c.allowed, c.origin, code, got)
		}
		if exposed := then.Get("Access-Control-Expose-Headers"); (c.yes != "") != strings.Contains(exposed, "Rkcy-Txn-Id") {
			t.Errorf("%v: pages may read %q", c.allowed, exposed)
		}
		// Send a request that needs no preflight, as an HTML form does.
		code, _ = ask(http.MethodPost, "Content-Type", "text/plain")
		if refused := code == http.StatusForbidden; refused != (c.yes == "") {
			t.Errorf("%v, sent by %s: %d", c.allowed, c.origin, code)
		}
		if then.Get("Access-Control-Allow-Credentials") != "" {
			t.Error("cookies are shared")
		}
	}
}

func TestCORSCoversClock(t *testing.T) {
	s := start(t, edge.Config{AllowedOrigins: []string{"https://game.example"}}, &fake{})
	r, err := http.NewRequestWithContext(t.Context(), http.MethodOptions, "http://"+s.HTTPAddr()+"/rkcy.edge.v1.ClockService/GetTime", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Origin", "https://game.example")
	r.Header.Set("Access-Control-Request-Method", http.MethodPost)
	resp, err := s.web.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	_ = resp.Body.Close()
	if got := resp.Header.Get("Access-Control-Allow-Origin"); got != "https://game.example" {
		t.Errorf("the preflight has the status %d and allows %q", resp.StatusCode, got)
	}
}

// After DNS rebinding, the browser treats the attacker's page as same-origin. An unauthenticated
// edge detects this from the Host header.
func TestDNSRebindingIsRejected(t *testing.T) {
	for name, c := range map[string]struct {
		cfg  edge.Config
		host string
		yes  bool
	}{
		"a page":                {edge.Config{}, "evil.example", false},
		"this machine":          {edge.Config{}, "localhost", true},
		"its address":           {edge.Config{}, "127.0.0.1", true},
		"another of its names":  {edge.Config{}, "game.localhost", true},
		"a name that it has":    {edge.Config{Hosts: []string{"game.example"}}, "game.example", true},
		"an allowed origin":     {edge.Config{AllowedOrigins: []string{"https://game.example"}}, "game.example", true},
		"another than allowed":  {edge.Config{AllowedOrigins: []string{"https://game.example"}}, "evil.example", false},
		"any origin is allowed": {edge.Config{AllowedOrigins: []string{"*"}}, "any.example", true},
		"callers are known":     {edge.Config{Authenticator: always{Role: auth.Admin}}, "any.example", true},
		"others reach it":       {edge.Config{HTTPAddr: "0.0.0.0:0"}, "any.example", true},
	} {
		t.Run(name, func(t *testing.T) {
			s := start(t, c.cfg, &fake{})
			_, port, err := net.SplitHostPort(s.HTTPAddr())
			if err != nil {
				t.Fatal(err)
			}
			for _, q := range []struct {
				method, path string
				headers      []string
				code         int
			}{
				{http.MethodGet, "/v1/players/p", nil, http.StatusOK}, // browsers send no Origin with such a GET
				{http.MethodPost, "/v1/players", []string{"Origin", "http://" + c.host + ":" + port}, http.StatusOK},
				{http.MethodGet, edge.SocketPath, []string{
					"Origin", "http://" + c.host + ":" + port, "Connection", "Upgrade", "Upgrade", "websocket",
					"Sec-WebSocket-Version", "13",
					"Sec-WebSocket-Key", "AAAAAAAAAAAAAAAAAAAAAA==", "Sec-WebSocket-Protocol", frame.SubprotocolJSON,
				}, http.StatusSwitchingProtocols},
			} {
				r, err := http.NewRequestWithContext(t.Context(), q.method, "http://127.0.0.1:"+port+q.path, nil)
				if err != nil {
					t.Fatal(err)
				}
				r.Host = net.JoinHostPort(c.host, port)
				for i := 0; i < len(q.headers); i += 2 {
					r.Header.Set(q.headers[i], q.headers[i+1])
				}
				res, err := s.web.Do(r)
				if err != nil {
					t.Fatal(err)
				}
				_ = res.Body.Close()
				if want := map[bool]int{true: q.code, false: http.StatusMisdirectedRequest}[c.yes]; res.StatusCode != want {
					t.Errorf("%s %s: %d, want %d", q.method, q.path, res.StatusCode, want)
				}
			}
		})
	}
}

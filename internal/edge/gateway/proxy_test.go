package gateway_test

import (
	"bytes"
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// Only trusted proxies can set the client address that the method and the log see, on every
// protocol.
func TestClientAddress(t *testing.T) {
	f := &fake{read: func(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		a, ok := edge.ClientAddr(ctx)
		if !ok {
			return &rpgv1.Player{Id: "nobody"}, nil
		}
		return &rpgv1.Player{Id: a.String()}, nil
	}}
	for name, c := range map[string]struct {
		trusted         []string
		forwarded, want string
	}{
		"no proxy":            {nil, "", "127.0.0.1"},
		"another is":          {[]string{"10.0.0.0/8"}, "192.0.2.1", "127.0.0.1"},
		"a proxy":             {[]string{"127.0.0.0/8"}, "192.0.2.1", "192.0.2.1"},
		"by its address":      {[]string{"127.0.0.1"}, "2001:db8::1", "2001:db8::1"},
		"two proxies":         {[]string{"127.0.0.1", "10.0.0.0/8"}, "203.0.113.9, 192.0.2.1, 10.1.2.3", "192.0.2.1"},
		"with a port":         {[]string{"127.0.0.1"}, "192.0.2.1:4711", "192.0.2.1"},
		"what a client wrote": {[]string{"127.0.0.1"}, "10.0.0.1, 192.0.2.1", "192.0.2.1"},
		"no address":          {[]string{"127.0.0.1"}, "192.0.2.1, unknown", "127.0.0.1"},
		"nothing":             {[]string{"127.0.0.1"}, "", "127.0.0.1"},
	} {
		t.Run(name, func(t *testing.T) {
			l := &logs{}
			s := start(t, edge.Config{TrustedProxies: c.trusted, AccessLog: "all", Logger: l.logger()}, f)
			ctx := t.Context()
			var header []string
			if c.forwarded != "" {
				header = []string{"X-Forwarded-For", c.forwarded}
				ctx = metadata.AppendToOutgoingContext(ctx, "x-forwarded-for", c.forwarded)
			}
			if p, err := s.client().ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "p"}); err != nil || p.GetId() != c.want {
				t.Errorf("gRPC: %v, %v", p, err)
			}
			if a := s.do(http.MethodGet, "/v1/players/p", "", header...); !strings.Contains(a.Body, `"id":"`+c.want+`"`) {
				t.Errorf("HTTP: %d %s", a.Code, a.Body)
			}
			e := ask{method: readPlayer, player: "p"}.envelope(frame.Proto)
			if a, err := exchange(ctx, s.conn(), e); err != nil || !bytes.Contains(a.GetBody(), []byte(c.want)) {
				t.Errorf("gRPC stream: %v, %v", a, err)
			}
			opened := http.Header{}
			if c.forwarded != "" {
				opened.Set("X-Forwarded-For", c.forwarded)
			}
			//nolint:bodyclose // websocket.Dial closes the response body
			ws, _, err := websocket.Dial(t.Context(), "ws://"+s.HTTPAddr()+edge.SocketPath, &websocket.DialOptions{
				Subprotocols: []string{frame.SubprotocolJSON}, HTTPHeader: opened,
			})
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = ws.CloseNow() }()
			if err := ws.Write(t.Context(), websocket.MessageText, []byte(
				`{"requests":[{"request_id":"1","method":"rpg.v1.RpgService/ReadPlayer","body":{"id":"p"}}]}`)); err != nil {
				t.Fatal(err)
			}
			if _, text, err := ws.Read(t.Context()); err != nil || !strings.Contains(string(text), `"id":"`+c.want+`"`) {
				t.Errorf("WebSocket: %s, %v", text, err)
			}
			// An envelope's headers cannot set the client address.
			e.Headers["x-forwarded-for"] = "1.1.1.1"
			if a, err := exchange(ctx, s.conn(), e); err != nil || !strings.Contains(a.GetError().GetMessage(), "cannot be set") {
				t.Errorf("%v, %v", a, err)
			}
			for line := range strings.Lines(l.String()) {
				if strings.Contains(line, "ReadPlayer") && strings.Contains(line, "peer=") && !strings.Contains(line, "peer="+c.want) &&
					!strings.Contains(line, `peer="[`+c.want) && !strings.Contains(line, "peer=["+c.want) &&
					!strings.Contains(line, "INVALID") && !strings.Contains(line, "InvalidArgument") {
					t.Errorf("the log says %s", line)
				}
			}
		})
	}
	for _, bad := range []string{"", "proxy", "10.0.0.0/99", "10.0.0.1:80"} {
		if _, err := newServer(edge.Config{TrustedProxies: []string{bad}}); err == nil ||
			!strings.Contains(err.Error(), "TrustedProxies") {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

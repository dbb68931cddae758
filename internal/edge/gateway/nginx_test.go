package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/childproc"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

func startNginx(t *testing.T, proxy childproc.Nginx) {
	t.Helper()
	args := proxy.Args(t)
	nginx := exec.CommandContext(t.Context(), args[0], args[1:]...)
	nginx.Stderr = t.Output()
	if err := nginx.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = nginx.Wait() }) // the end of the test's context has killed it
}

// By default, nginx takes a server out of use for 10 s when it resets a stream, as gRPC does at a call's deadline.
func TestClientCannotMakeShippedProxyAvoidEdges(t *testing.T) {
	s := start(t, edge.Config{TrustedProxies: []string{"127.0.0.1"}}, &fake{})
	proxy := childproc.Nginx{
		Dir: t.TempDir(), HTTPPort: childproc.ReservePort(t), GRPCPort: childproc.ReservePort(t),
		EdgeHTTP: s.HTTPAddr(), EdgeGRPC: s.GRPCAddr(), Twice: true,
	}
	startNginx(t, proxy)
	addr := fmt.Sprint("127.0.0.1:", proxy.GRPCPort)
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	read := func() error {
		_, err := rpgv1.NewRpgServiceClient(conn).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "p"})
		return err
	}
	testkit.Eventually(t, "nginx responds", read)

	// Unlike gRPC's own client, this one keeps waiting after the deadline. It never sends its request.
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	for range 30 { // the reset races with the status of the method
		body, upload := io.Pipe()
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+addr+rpgv1.RpgService_ReadPlayer_FullMethodName, body)
		r.Header = http.Header{"Content-Type": {"application/grpc"}, "Grpc-Timeout": {"20m"}}
		if response, err := transport.RoundTrip(r); err == nil {
			upload.Close()
			response.Body.Close()
		}
	}
	if err := read(); err != nil {
		t.Errorf("another client's call: %v", err)
	}
}

// An edge reserves a place for a request before it reads the body.
func TestShippedProxyKeepsUnfinishedBodiesFromEdge(t *testing.T) {
	s := start(t, edge.Config{MaxInFlight: 4, DefaultTimeout: time.Hour, TrustedProxies: []string{"127.0.0.1"}}, &fake{})
	proxy := childproc.Nginx{
		Dir: t.TempDir(), HTTPPort: childproc.ReservePort(t), GRPCPort: childproc.ReservePort(t),
		EdgeHTTP: s.HTTPAddr(), EdgeGRPC: s.GRPCAddr(),
	}
	startNginx(t, proxy)
	addr := fmt.Sprint("127.0.0.1:", proxy.HTTPPort)
	read := func() error {
		response, err := http.Get("http://" + addr + "/v1/players/p")
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return errors.New(response.Status)
		}
		return nil
	}
	testkit.Eventually(t, "nginx responds", read)
	for i := range 20 {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		rest := []string{"Content-Length: 100\r\n\r\n{", "Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n"}[i%2]
		fmt.Fprint(conn, "POST /v1/players HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n", rest)
		if err := read(); err != nil {
			t.Fatalf("next to %d unfinished requests: %v", i+1, err)
		}
	}
}

// Behind the configuration in deploy/nginx, an edge sees each client's own address on every protocol, whatever it forges.
func TestShippedProxyPassesOnClientAddress(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs a second loopback address")
	}
	const client, forged = "127.0.0.2", "192.0.2.1"
	s := start(t, edge.Config{TrustedProxies: []string{"127.0.0.1"}}, &fake{
		read: func(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
			addr, _ := edge.ClientAddr(ctx)
			return &rpgv1.Player{Id: addr.String()}, nil
		},
	})
	ca := newAuthority(t)
	files := ca.server("proxy")
	proxy := childproc.Nginx{
		Dir: t.TempDir(), HTTPPort: childproc.ReservePort(t), GRPCPort: childproc.ReservePort(t),
		EdgeHTTP: s.HTTPAddr(), EdgeGRPC: s.GRPCAddr(), CertFile: files.CertFile, KeyFile: files.KeyFile,
	}
	startNginx(t, proxy)

	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(client)}}
	web := func(http2 bool) *http.Client {
		transport := &http.Transport{DialContext: dialer.DialContext, TLSClientConfig: ca.client(""), ForceAttemptHTTP2: http2}
		return &http.Client{Transport: transport}
	}
	base, header := fmt.Sprint("https://127.0.0.1:", proxy.HTTPPort), http.Header{"X-Forwarded-For": {forged}}
	want := func(protocol, response string, err error) {
		t.Helper()
		if err != nil || !strings.Contains(response, client) {
			t.Errorf("%s: got %s, %v; want the address %s", protocol, response, err, client)
		}
	}
	for _, http2 := range []bool{false, true} {
		var body []byte
		testkit.Eventually(t, "nginx responds", func() error {
			r, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, base+"/v1/players/p", nil)
			r.Header = header
			response, err := web(http2).Do(r)
			if err != nil {
				return err
			}
			defer response.Body.Close()
			body, err = io.ReadAll(response.Body)
			return err
		})
		want("HTTP", string(body), nil)
	}

	//nolint:bodyclose // websocket.Dial closes the response body
	ws, _, err := websocket.Dial(t.Context(), base+edge.SocketPath, &websocket.DialOptions{
		Subprotocols: []string{frame.SubprotocolJSON}, HTTPHeader: header, HTTPClient: web(false),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer ws.CloseNow()
	ws.Write(t.Context(), websocket.MessageText, []byte(`{"requests":[{"request_id":"1","method":"`+readPlayer+`","body":{"id":"p"}}]}`))
	_, text, err := ws.Read(t.Context())
	want("WebSocket", string(text), err)

	conn, err := grpc.NewClient(fmt.Sprint("127.0.0.1:", proxy.GRPCPort), grpc.WithTransportCredentials(credentials.NewTLS(ca.client(""))),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", addr) }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx := metadata.AppendToOutgoingContext(t.Context(), "x-forwarded-for", forged)
	game := rpgv1.NewRpgServiceClient(conn)
	player, err := game.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "p"})
	want("gRPC", player.GetId(), err)
	answer, err := exchange(ctx, conn, ask{method: readPlayer, player: "p"}.envelope(frame.Proto))
	want("call stream", string(answer.GetBody()), err)

	// The edge's own refusal must reach a client that is still sending.
	response, err := web(true).Post(base+"/v1/players", "application/json", strings.NewReader(strings.Repeat(" ", 2<<20)))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if body, _ := io.ReadAll(response.Body); !strings.Contains(string(body), errreason.TooLarge) {
		t.Errorf("an oversized request got %d %s", response.StatusCode, body)
	}
}

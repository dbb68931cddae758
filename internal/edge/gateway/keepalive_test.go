package gateway_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// HTTP/2 works by prior knowledge without TLS and by ALPN with it, and behaves like HTTP/1.1.
func TestHTTPVersions(t *testing.T) {
	a := newAuthority(t)
	encrypted := a.server("server")
	for name, c := range map[string]struct {
		tls     edge.TLSConfig
		scheme  string
		speaks  func(*http.Protocols)
		version int
	}{
		"HTTP/1.1":                   {edge.TLSConfig{}, "http", func(p *http.Protocols) { p.SetHTTP1(true) }, 1},
		"HTTP/2 without TLS":         {edge.TLSConfig{}, "http", func(p *http.Protocols) { p.SetUnencryptedHTTP2(true) }, 2},
		"TLS, both":                  {encrypted, "https", func(p *http.Protocols) { p.SetHTTP1(true); p.SetHTTP2(true) }, 2},
		"TLS, client without HTTP/2": {encrypted, "https", func(p *http.Protocols) { p.SetHTTP1(true) }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBlocker()
			s := start(t, edge.Config{TLS: c.tls, MaxRequestBytes: 4096}, &fake{read: b.read})
			close(b.release)
			transport := &http.Transport{
				Protocols: new(http.Protocols), TLSClientConfig: &tls.Config{RootCAs: a.Pool(), MinVersion: tls.VersionTLS12},
			}
			c.speaks(transport.Protocols)
			defer transport.CloseIdleConnections()
			client := &http.Client{Transport: transport, Timeout: 20 * time.Second}
			send := func(method, path, body string, headers ...string) int {
				t.Helper()
				r, err := http.NewRequestWithContext(t.Context(), method, c.scheme+"://"+s.HTTPAddr()+path, strings.NewReader(body))
				if err != nil {
					t.Fatal(err)
				}
				for i := 0; i+1 < len(headers); i += 2 {
					r.Header.Set(headers[i], headers[i+1])
				}
				res, err := client.Do(r)
				if err != nil {
					t.Fatal(err)
				}
				if _, err := io.Copy(io.Discard, res.Body); errors.Join(err, res.Body.Close()) != nil {
					t.Fatal(err)
				}
				if res.ProtoMajor != c.version {
					t.Errorf("%s: HTTP/%d", path, res.ProtoMajor)
				}
				return res.StatusCode
			}
			for path, want := range map[string]int{"/v1/players/p": 200, "/healthz": 200, "/v1/nothing": 404} {
				if code := send(http.MethodGet, path, ""); code != want {
					t.Errorf("%s: %d", path, code)
				}
			}
			if code := send(http.MethodPost, "/v1/players", strings.Repeat(" ", 5000)); code != http.StatusRequestEntityTooLarge {
				t.Errorf("too large: %d", code)
			}
			if code := send(http.MethodPost, "/v1/players", `{"username":"x"}`, "Grpc-Timeout", "5S"); code != http.StatusOK {
				t.Errorf("after that: %d", code)
			}
			if c.version == 2 {
				if code := send(http.MethodGet, edge.SocketPath, ""); code != http.StatusUpgradeRequired {
					t.Errorf("WebSocket over HTTP/2: %d", code)
				}
			}
		})
	}
}

// Connections close at their time limits without interrupting running requests.
func TestKeepalive(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{
		Keepalive: edge.KeepaliveConfig{
			MaxAge: 50 * time.Millisecond, MaxAgeGrace: time.Minute, HTTPIdle: 50 * time.Millisecond,
		},
	}, &fake{read: b.read})
	conn, err := grpc.NewClient(s.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	done := make(chan error, 1)
	go func() {
		_, err := rpgv1.NewRpgServiceClient(conn).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "p"})
		done <- err
	}()
	<-b.entered
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	// The server may already have asked the client to reconnect.
	for now := conn.GetState(); now == connectivity.Ready; now = conn.GetState() {
		if !conn.WaitForStateChange(ctx, now) {
			t.Error("the connection was not closed")
			break
		}
	}
	close(b.release)
	if err := <-done; err != nil {
		t.Errorf("request in flight on the aged connection: %v", err)
	}

	raw, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", s.HTTPAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	if _, err := raw.Write([]byte("GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	_ = raw.SetReadDeadline(time.Now().Add(20 * time.Second))
	if text, err := io.ReadAll(raw); err != nil || !strings.Contains(string(text), "ALIVE") {
		t.Errorf("an idle connection is not closed: %v %s", err, text)
	}
	if _, err := newServer(edge.Config{Keepalive: edge.KeepaliveConfig{MinPing: -1, MaxAge: -1}}); err == nil ||
		!strings.Contains(err.Error(), "MinPing") || !strings.Contains(err.Error(), "MaxAge") {
		t.Errorf("negative: %v", err)
	}
}

package gateway_test

import (
	"context"
	"crypto/tls"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// authority is a test CA.
type authority struct {
	*devtls.Authority
	t testing.TB
}

func newAuthority(t testing.TB) *authority {
	t.Helper()
	a, err := devtls.New(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return &authority{a, t}
}

// server issues a certificate for localhost.
func (a *authority) server(name string) edge.TLSConfig {
	a.t.Helper()
	files, err := a.Server(name)
	if err != nil {
		a.t.Fatal(err)
	}
	return edge.TLSConfig{CertFile: files.Cert, KeyFile: files.Key}
}

// client returns a TLS configuration that trusts the CA, with a client certificate if name is set.
func (a *authority) client(name string) *tls.Config {
	a.t.Helper()
	cfg := &tls.Config{RootCAs: a.Pool(), MinVersion: tls.VersionTLS12}
	if name != "" {
		files, err := a.Client(name)
		if err != nil {
			a.t.Fatal(err)
		}
		pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
		if err != nil {
			a.t.Fatal(err)
		}
		cfg.Certificates = []tls.Certificate{pair}
	}
	return cfg
}

// get sends an HTTP GET, and returns the response and the name in the server's certificate.
func get(t testing.TB, cfg *tls.Config, addr, path string, protocols *http.Protocols) (*http.Response, string, error) {
	t.Helper()
	transport := &http.Transport{TLSClientConfig: cfg.Clone(), Protocols: protocols}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+addr+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := (&http.Client{Transport: transport, Timeout: 30 * time.Second}).Do(req)
	if err != nil {
		return nil, "", err
	}
	defer func() { _ = res.Body.Close() }()
	return res, res.TLS.PeerCertificates[0].Subject.CommonName, nil
}

func (r *running) secure(t testing.TB, cfg *tls.Config) rpgv1.RpgServiceClient {
	t.Helper()
	conn, err := grpc.NewClient(r.GRPCAddr(), grpc.WithTransportCredentials(credentials.NewTLS(cfg)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return rpgv1.NewRpgServiceClient(conn)
}

func TestTLS(t *testing.T) {
	ca := newAuthority(t)
	s := startServices(t, edge.Config{TLS: ca.server("one")}, (&fake{}).service(t))
	known := ca.client("")
	if _, err := s.secure(t, known).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "p"}); err != nil {
		t.Errorf("gRPC: %v", err)
	}
	both, old := &http.Protocols{}, &http.Protocols{}
	both.SetHTTP1(true)
	both.SetHTTP2(true)
	old.SetHTTP1(true)
	for want, protocols := range map[string]*http.Protocols{"HTTP/2.0": both, "HTTP/1.1": old} {
		res, _, err := get(t, known, s.HTTPAddr(), "/v1/players/p", protocols) //nolint:bodyclose // get has already closed the body
		if err != nil || res.StatusCode != http.StatusOK || res.Proto != want {
			t.Errorf("%s: %v %v", want, res, err)
		}
	}
	transport := &http.Transport{TLSClientConfig: known.Clone(), Protocols: old}
	defer transport.CloseIdleConnections()
	//nolint:bodyclose // websocket.Dial closes the response body
	ws, _, err := websocket.Dial(t.Context(), "wss://"+s.HTTPAddr()+edge.SocketPath,
		&websocket.DialOptions{HTTPClient: &http.Client{Transport: transport}, Subprotocols: []string{frame.SubprotocolJSON}})
	if err != nil {
		t.Fatalf("WebSocket: %v", err)
	}
	own := &socket{Conn: ws, t: t, codec: frame.JSON}
	own.send(request(ask{method: rpgv1.RpgService_ReadPlayer_FullMethodName, player: "p"}.envelope(frame.JSON)))
	if got, err := toldOf(frame.JSON, own.answer()); err != nil || got.player.GetId() != "p" {
		t.Errorf("WebSocket: %v %v", got, err)
	}
	_ = ws.CloseNow()

	// Plaintext and obsolete TLS versions are rejected.
	if _, err := s.client().ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "p"}); codeOf(err) != codes.Unavailable {
		t.Errorf("gRPC in the clear: %v", err)
	}
	if a, err := s.try(http.MethodGet, "/v1/players/p", nil); err == nil && a.Code != http.StatusBadRequest {
		t.Errorf("HTTP in the clear: %d %s", a.Code, a.Body)
	}
	for _, addr := range []string{s.HTTPAddr(), s.GRPCAddr()} {
		weak := known.Clone()
		weak.MinVersion, weak.MaxVersion = tls.VersionTLS10, tls.VersionTLS11
		if conn, err := tls.Dial("tcp", addr, weak); err == nil {
			_ = conn.Close()
			t.Errorf("%s speaks TLS 1.1", addr)
		}
	}
	//nolint:bodyclose // the request is expected to fail without a response
	if _, _, err := get(t, newAuthority(t).client(""), s.HTTPAddr(), "/healthz", old); err == nil {
		t.Error("a client that does not know the authority connects")
	}
}

// A renewed certificate is used without a restart, and an invalid one is ignored.
func TestTLSRenewed(t *testing.T) {
	ca := newAuthority(t)
	files := ca.server("one")
	s := startServices(t, edge.Config{TLS: files}, (&fake{}).service(t))
	known := ca.client("")
	if err := devtls.Put(files.CertFile, "CERTIFICATE", []byte("broken")); err != nil {
		t.Fatal(err)
	}
	//nolint:bodyclose // get has already closed the body
	if _, name, err := get(t, known, s.HTTPAddr(), "/healthz", nil); err != nil || name != "one" {
		t.Errorf("with a broken file: %q %v", name, err)
	}
	next := ca.server("two")
	for _, f := range [][2]string{{next.KeyFile, files.KeyFile}, {next.CertFile, files.CertFile}} {
		if err := os.Rename(f[0], f[1]); err != nil {
			t.Fatal(err)
		}
	}
	testkit.Until(t, "HTTP has the new certificate", func() bool {
		_, name, err := get(t, known, s.HTTPAddr(), "/healthz", nil) //nolint:bodyclose // get has already closed the body
		return err == nil && name == "two"
	})
	conn, err := tls.Dial("tcp", s.GRPCAddr(), &tls.Config{
		RootCAs: known.RootCAs, MinVersion: tls.VersionTLS12, NextProtos: []string{"h2"},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	if name := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; name != "two" {
		t.Errorf("gRPC has %q", name)
	}
}

// With a client CA, connecting requires a certificate from it, which identifies the caller.
func TestClientCertificates(t *testing.T) {
	ca := newAuthority(t)
	files := ca.server("one")
	files.ClientCAFile = ca.CertFile
	keys := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(keys, []byte("robot viewer cert:robot.example\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	a, err := auth.New(auth.Config{KeyFile: keys})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)
	s := startServices(t, edge.Config{TLS: files, Authenticator: a}, (&fake{read: whoami}).service(t))
	known := ca.client("robot.example")
	const robot = "certificate:robot (viewer)"
	p, err := s.secure(t, known).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "p"})
	if err != nil || p.GetId() != robot {
		t.Errorf("gRPC: %v %v", p, err)
	}
	if _, err := s.secure(t, known).CreatePlayer(t.Context(), &rpgv1.CreatePlayerRequest{}); codeOf(err) != codes.PermissionDenied {
		t.Errorf("gRPC, write: %v", err)
	}
	//nolint:bodyclose // get has already closed the body
	if res, _, err := get(t, known, s.HTTPAddr(), "/v1/players/p", nil); err != nil || res.StatusCode != http.StatusOK {
		t.Errorf("HTTP: %v %v", res, err)
	}
	//nolint:bodyclose // get has already closed the body
	if res, _, err := get(t, ca.client("outsider.example"), s.HTTPAddr(), "/v1/players/p", nil); err != nil ||
		res.StatusCode != http.StatusUnauthorized {
		t.Errorf("certificate that is not in the key file: %v %v", res, err)
	}
	foreign := newAuthority(t).client("robot.example")
	foreign.RootCAs = known.RootCAs
	for name, cfg := range map[string]*tls.Config{"no certificate": ca.client(""), "another authority's": foreign} {
		if res, _, err := get(t, cfg, s.HTTPAddr(), "/healthz", nil); err == nil { //nolint:bodyclose // get has already closed the body
			t.Errorf("HTTP, %s: %v", name, res)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		if _, err := s.secure(t, cfg).ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "p"}); codeOf(err) != codes.Unavailable {
			t.Errorf("gRPC, %s: %v", name, err)
		}
		cancel()
	}
}

func TestInvalidTLSConfigIsRejected(t *testing.T) {
	ca := newAuthority(t)
	one, two := ca.server("one"), ca.server("two")
	empty := filepath.Join(t.TempDir(), "empty")
	if err := os.WriteFile(empty, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		cfg  edge.TLSConfig
		want string
	}{
		"no key":          {edge.TLSConfig{CertFile: one.CertFile}, "must be set together"},
		"no certificate":  {edge.TLSConfig{KeyFile: one.KeyFile}, "must be set together"},
		"only clients":    {edge.TLSConfig{ClientCAFile: ca.CertFile}, "needs CertFile"},
		"another's key":   {edge.TLSConfig{CertFile: one.CertFile, KeyFile: two.KeyFile}, "does not match"},
		"no file":         {edge.TLSConfig{CertFile: "/no/such", KeyFile: one.KeyFile}, "no such file"},
		"empty authority": {edge.TLSConfig{CertFile: one.CertFile, KeyFile: one.KeyFile, ClientCAFile: empty}, "no certificate"},
	} {
		s, err := newServer(edge.Config{TLS: c.cfg}, (&fake{}).service(t))
		if err == nil {
			s.Close()
		}
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

package pg

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/url"
	"os"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// A certificate rejection is reported even if the server resets the connection before the first
// write.
func TestTLSAlertBeforeFirstMessageIsReported(t *testing.T) {
	ours, other := must[*devtls.Authority](t)(devtls.New(t.TempDir())), must[*devtls.Authority](t)(devtls.New(t.TempDir()))
	server, client := must[devtls.Files](t)(ours.Server("postgres")), must[devtls.Files](t)(other.Client("store"))
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(must[[]byte](t)(os.ReadFile(ours.CertFile)))
	refuses := &tls.Config{
		Certificates: []tls.Certificate{must[tls.Certificate](t)(tls.LoadX509KeyPair(server.Cert, server.Key))},
		ClientAuth:   tls.RequireAndVerifyClientCert, ClientCAs: trusted, MinVersion: tls.VersionTLS13,
	}
	l := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	reset := make(chan struct{})
	go func() {
		defer close(reset)
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		if _, err := io.ReadFull(conn, make([]byte, 8)); err != nil { // SSLRequest
			return
		}
		_, _ = conn.Write([]byte("S"))
		_ = tls.Server(conn, refuses).Handshake()
		_ = conn.(*net.TCPConn).SetLinger(0) // make Close reset the connection
	}()
	address := url.URL{Scheme: "postgres", User: url.User("store"), Host: l.Addr().String(), Path: "/x", RawQuery: url.Values{
		"sslmode": {"verify-ca"}, "sslrootcert": {ours.CertFile}, "sslcert": {client.Cert}, "sslkey": {client.Key},
	}.Encode()}
	cfg, err := pgclient.ParseDSN(address.String())
	if err != nil {
		t.Fatal(err)
	}
	cfg.ConnConfig.AfterNetConnect = func(ctx context.Context, _ *pgconn.Config, conn net.Conn) (net.Conn, error) {
		err := conn.(*tls.Conn).HandshakeContext(ctx)
		<-reset
		return conn, err
	}
	_, err = pgx.ConnectConfig(t.Context(), cfg.ConnConfig)
	tells(t, pgclient.Describe(err), "rejected the client certificate")
	if err := pgclient.Unavailable(err); txn.CodeOf(err) != errcode.Unauthenticated {
		t.Errorf("%v", err)
	}
}

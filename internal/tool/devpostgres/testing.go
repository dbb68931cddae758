package devpostgres

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// EnvPostgres is the environment variable that makes tests use an existing server instead of
// starting one. Its value is the URL of an account that can create databases.
const EnvPostgres = "RKCY_TEST_POSTGRES"

// TB is the part of testing.TB that this file needs. Programs link this package, so it must not import package testing.
type TB interface {
	Helper()
	Context() context.Context
	Cleanup(func())
	Error(args ...any)
	Fatal(args ...any)
}

// shared is the server shared by all tests in the process.
var shared struct {
	once   sync.Once
	server *Server
	err    error
}

// Main runs the tests of a package and stops the server that they shared:
//
//	func TestMain(m *testing.M) { os.Exit(devpostgres.Main(m)) }
//
// Without Main, the server still stops with the process on Linux, and the next temporary server
// removes its directory.
func Main(m interface{ Run() int }) int {
	code := m.Run()
	if shared.server != nil {
		if err := shared.server.Stop(); err != nil {
			fmt.Fprintln(os.Stderr, "devpostgres:", err)
			code = max(code, 1)
		}
	}
	return code
}

// Test returns the server shared by all tests in the process. Tests must not stop it. Test fails t
// if the server cannot be started.
func Test(t TB) *Server {
	t.Helper()
	shared.once.Do(func() {
		if at := os.Getenv(EnvPostgres); at != "" {
			shared.server, shared.err = given(at)
			return
		}
		shared.server, shared.err = Start(context.Background(), Config{})
	})
	if shared.err != nil {
		t.Fatal(shared.err)
	}
	return shared.server
}

// Own returns a dedicated server, which the test may stop, kill or pause.
func Own(t TB) *Server {
	t.Helper()
	return own(t, Config{})
}

// OwnSecure returns a dedicated server that accepts only TLS connections.
func OwnSecure(t TB, s Secure) *Server {
	t.Helper()
	return own(t, Config{Secure: &s})
}

func own(t TB, cfg Config) *Server {
	t.Helper()
	s, err := Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Stop(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// given returns a Server that represents an external server.
func given(dsn string) (*Server, error) {
	u, err := url.Parse(dsn)
	if err != nil || u.Scheme == "" || u.Host == "" {
		return nil, fmt.Errorf("%s must have the form postgres://user:password@host:port/name", EnvPostgres)
	}
	if u.RawQuery == "" {
		u.RawQuery = "client_encoding=UTF8" // tests append "&name=value", so the query must not be empty
	}
	return &Server{given: u, addr: u.Host}, nil
}

// NewDatabase returns the DSN of a fresh, empty database that is dropped when
// the test ends.
func (s *Server) NewDatabase(t TB) string {
	t.Helper()
	name := "test_" + strings.ToLower(rand.Text()[:12])
	if err := createDatabase(t.Context(), s.DSN(), name); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if s.given == nil && s.running() == nil {
			return // the test stopped this temporary server, so there is nothing to drop
		}
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		if err := dropDatabase(ctx, s.DSN(), name); err != nil {
			t.Error(err)
		}
	})
	return s.DSNFor(name)
}

func dropDatabase(ctx context.Context, dsn, name string) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return fmt.Errorf("drop database %s: %w", name, err)
	}
	defer func() { _ = conn.Close(ctx) }()
	if _, err := conn.Exec(ctx, "DROP DATABASE IF EXISTS "+pgx.Identifier{name}.Sanitize()+" WITH (FORCE)"); err != nil {
		return fmt.Errorf("drop database %s: %w", name, err)
	}
	return nil
}

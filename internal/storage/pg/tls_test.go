package pg

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// secret is part of every password here, so that leaks can be detected.
const secret = "s3cret"

// guarded is a TLS-only database. The role "owner" creates the tables, "store" authenticates with a
// certificate, and "reader" reads.
type guarded struct {
	t     *testing.T
	ca    *devtls.Authority
	super string
	// file holds the password of "owner", and cert is the certificate of "store".
	file string
	cert devtls.Files
}

func newGuarded(t *testing.T) *guarded {
	t.Helper()
	ca := must[*devtls.Authority](t)(devtls.New(t.TempDir()))
	files := must[devtls.Files](t)(ca.Server("postgres"))
	s := devpostgres.OwnSecure(t, devpostgres.Secure{Cert: files.Cert, Key: files.Key, CA: ca.CertFile, Certificates: []string{"store"}})
	g := &guarded{
		t: t, ca: ca, super: s.NewDatabase(t), file: filepath.Join(ca.Dir, "owner.password"),
		cert: must[devtls.Files](t)(ca.Client("store")),
	}
	for _, sql := range append([]string{
		"CREATE ROLE owner LOGIN PASSWORD '" + secret + "-owner'",
		"CREATE ROLE reader LOGIN PASSWORD '" + secret + "-reader'", "CREATE ROLE store LOGIN",
	}, GrantsOnSchema(theRoles)...) {
		execute(t, g.super, sql)
	}
	g.put(g.file, secret+"-owner\n")
	return g
}

var theRoles = Roles{Migration: "owner", Storage: "store", Read: "reader"}

func must[T any](t *testing.T) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func (g *guarded) put(path, text string) {
	g.t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		g.t.Fatal(err)
	}
}

// at returns a role's DSN. Parameters are given as name-value pairs, and an empty value removes the
// parameter.
func (g *guarded) at(user *url.Userinfo, parameters ...string) string {
	g.t.Helper()
	u := must[*url.URL](g.t)(url.Parse(g.super))
	u.User = user
	q := u.Query()
	for pair := range slices.Chunk(parameters, 2) {
		q.Set(pair[0], pair[1])
		if pair[1] == "" {
			q.Del(pair[0])
		}
	}
	u.RawQuery = q.Encode()
	return u.String()
}

func (g *guarded) owner() string { return g.at(url.User("owner"), pgclient.PasswordFile, g.file) }
func (g *guarded) store() string {
	return g.at(url.User("store"), "sslcert", g.cert.Cert, "sslkey", g.cert.Key)
}
func (g *guarded) reader() string { return g.at(url.UserPassword("reader", secret+"-reader")) }

// Each role connects over verified TLS and has only the privileges it needs.
func TestRolesOverTLS(t *testing.T) {
	g := newGuarded(t)
	k := storagetest.NewKind()
	mappings := storagetest.Mappings(k)
	if _, err := pgmigrate.Up(t.Context(), g.owner(), migrations(mappings), nil); err != nil {
		t.Fatal(err)
	}
	if err := Grant(t.Context(), g.owner(), Grants(mappings, theRoles)); err != nil {
		t.Fatal(err)
	}
	targets := map[string]*Target{}
	for role, dsn := range map[string]string{"owner": g.owner(), "store": g.store(), "reader": g.reader()} {
		target := open(t, Config{DSN: dsn, Mappings: mappings})
		targets[role] = target
		var user, subject string
		var encrypted bool
		err := target.pool.QueryRow(t.Context(), "SELECT session_user, ssl, coalesce(client_dn, '') FROM pg_stat_ssl "+
			"WHERE pid = pg_backend_pid()").Scan(&user, &encrypted, &subject)
		if err != nil || user != role || !encrypted || (subject == "/CN=store") != (role == "store") {
			t.Errorf("%s: logged in as %s, TLS %v, certificate %q, %v", role, user, encrypted, subject, err)
		}
		if err := target.CheckSchema(t.Context()); err != nil {
			t.Errorf("%s: %v", role, err)
		}
	}
	work := batch(storagetest.First, storagetest.Put(k.Thing("a", nil), 1), storagetest.Put(k.Thing("b", nil), 1))
	if err := storagetest.WriteAll(t.Context(), targets["store"], work); err != nil {
		t.Fatal(err)
	}
	if err := storagetest.WriteAll(t.Context(), targets["store"],
		batch(storagetest.First, storagetest.Put(k.Thing("a", nil), 2))); err != nil {
		t.Fatal(err)
	}
	for _, role := range []string{"store", "reader"} {
		if got, err := targets[role].Load(t.Context(), storagetest.First, []string{"a", "b"}); err != nil ||
			got["a"].GetVersion() != 2 || got["b"].GetVersion() != 1 {
			t.Errorf("%s: %v, %v", role, got, err)
		}
	}
	if err := storagetest.WriteAll(t.Context(), targets["reader"],
		batch(storagetest.First, storagetest.Put(k.Thing("a", nil), 3))); !errors.Is(err, storageapi.ErrPermanent) {
		t.Errorf("the read-only role could write: %v", err)
	}
	for _, c := range []struct{ role, sql string }{
		{"store", "CREATE TABLE x (n int)"},
		{"store", "CREATE SCHEMA x"},
		{"store", "ALTER TABLE first ADD COLUMN x int"},
		{"store", "CREATE INDEX ON first (rkcy_version)"},
		{"store", "TRUNCATE first"},
		{"store", "DROP TABLE first"},
		{"store", "DELETE FROM rkcy_applied_offset"},
		{"reader", "UPDATE rkcy_position SET cut_number = 0"},
		{"store", "UPDATE rkcy_migrations SET version_id = 0"},
		{"reader", "CREATE TABLE x (n int)"},
		{"reader", "INSERT INTO first SELECT * FROM first"},
		{"reader", "UPDATE first SET rkcy_version = 9"},
		{"reader", "DELETE FROM first"},
		{"reader", "UPDATE rkcy_applied_offset SET next_offset = 0"},
		{"reader", "SELECT * FROM first FOR UPDATE"},
		{"owner", "CREATE ROLE x"},
	} {
		_, err := targets[c.role].pool.Exec(t.Context(), c.sql)
		if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "42501" {
			t.Errorf("%s: %s: %v", c.role, c.sql, err)
		}
	}
	if got, err := targets["reader"].Load(t.Context(), storagetest.First, []string{"a"}); err != nil || got["a"].GetVersion() != 2 {
		t.Errorf("afterwards: %v, %v", got, err)
	}
}

// Authentication and TLS errors include a remedy and never a password.
func TestTLSErrorsIncludeRemedy(t *testing.T) {
	g := newGuarded(t)
	other := must[*devtls.Authority](t)(devtls.New(t.TempDir()))
	outsider, foreign := must[devtls.Files](t)(g.ca.Client("outsider")), must[devtls.Files](t)(other.Client("store"))
	reader := url.UserPassword("reader", secret+"-reader")
	plain := must[*url.URL](t)(url.Parse(g.reader()))
	plain.Host = refusesTLS(t)
	for name, c := range map[string]struct {
		dsn  string
		want []string
	}{
		"not encrypted":   {g.at(reader, "sslmode", "disable"), []string{"not encrypted", "sslmode=verify-full", "sslrootcert"}},
		"wrong authority": {g.at(reader, "sslrootcert", other.CertFile), []string{"untrusted authority", "sslrootcert"}},
		"any authority": {g.at(reader, "sslrootcert", other.CertFile, "sslmode", "verify-ca"),
			[]string{"untrusted authority", "sslrootcert"}},
		"server without TLS": {plain.String(), []string{"does not support TLS", "ssl = on"}},
		"no certificate":     {g.at(url.User("store")), []string{"no client certificate was sent", "sslcert", "pg_hba.conf"}},
		"another's certificate": {g.at(url.User("store"), "sslcert", outsider.Cert, "sslkey", outsider.Key),
			[]string{"common name", "sslcert"}},
		"certificate of an outsider": {g.at(url.User("store"), "sslcert", foreign.Cert, "sslkey", foreign.Key),
			[]string{"rejected the client certificate", "ssl_ca_file"}},
		"wrong password": {g.at(url.UserPassword("reader", secret+"-wrong")), []string{"right password", pgclient.PasswordFile}},
		"no password":    {g.at(url.User("reader")), []string{"right password", pgclient.PasswordFile}},
	} {
		t.Run(name, func(t *testing.T) {
			log := &bytes.Buffer{}
			target := open(t, Config{DSN: c.dsn, Logger: slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))})
			_, migrating := pgmigrate.Up(t.Context(), c.dsn, nil, nil)
			for what, err := range map[string]error{
				"schema": target.CheckSchema(t.Context()), "migrate": migrating, "grant": Grant(t.Context(), c.dsn, []string{"SELECT 1"}),
			} {
				if txn.CodeOf(err) != errcode.Unauthenticated || !pgclient.IsUnavailable(err) {
					t.Errorf("%s: %v", what, err)
				}
				tells(t, err, c.want...)
			}
			tells(t, target.Ping(t.Context()), c.want...)
			if strings.Contains(log.String(), secret) {
				t.Errorf("in the log: %s", log)
			}
		})
	}

	empty := filepath.Join(t.TempDir(), "empty")
	g.put(empty, "\n")
	for want, dsn := range map[string]string{
		"no such file":    g.at(url.User("owner"), pgclient.PasswordFile, empty+"-not"),
		"is empty":        g.at(url.User("owner"), pgclient.PasswordFile, empty),
		"CA":              g.at(reader, "sslrootcert", empty),
		"sslkey":          g.at(url.User("store"), "sslcert", g.cert.Cert),
		"sslmode is inva": g.at(reader, "sslmode", "full"),
	} {
		_, err := Open(Config{DSN: dsn})
		tells(t, err, want)
		_, err = pgmigrate.Up(t.Context(), dsn, nil, nil)
		tells(t, err, want)
		if txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("migrate: %v", err)
		}
		err = Grant(t.Context(), dsn, nil)
		tells(t, err, want)
		if txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("grant: %v", err)
		}
	}
	tells(t, pgclient.Describe(fmt.Errorf("tls: %w", x509.HostnameError{Certificate: &x509.Certificate{}, Host: "db"})), "another name")
	tells(t, pgclient.Describe(fmt.Errorf("tls: %w", x509.CertificateInvalidError{Cert: &x509.Certificate{}, Reason: x509.Expired})),
		"another certificate")
}

func tells(t *testing.T, err error, want ...string) {
	t.Helper()
	text := fmt.Sprint(err)
	for _, w := range want {
		if err == nil || !strings.Contains(text, w) {
			t.Errorf("%q is not in: %s", w, text)
		}
	}
	if strings.Contains(text, secret) {
		t.Errorf("a password is in: %s", text)
	}
}

// refusesTLS returns the address of a fake PostgreSQL server without TLS.
func refusesTLS(t *testing.T) string {
	t.Helper()
	l := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			if _, err := io.ReadFull(conn, make([]byte, 8)); err == nil { // SSLRequest
				_, _ = conn.Write([]byte("N"))
			}
			_ = conn.Close()
		}
	}()
	t.Cleanup(func() {
		_ = l.Close()
		<-done
	})
	return l.Addr().String()
}

// The environment supplies the password if the DSN has none. A password file takes precedence.
func TestPasswordFromEnvironment(t *testing.T) {
	g := newGuarded(t)
	t.Setenv("PGPASSWORD", secret+"-reader")
	for _, dsn := range []string{g.at(url.User("reader")), g.owner()} {
		if err := open(t, Config{DSN: dsn}).Ping(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

// Files named in the DSN are reread, so new connections pick up a rotated password or CA.
func TestFilesAreReadAgain(t *testing.T) {
	g := newGuarded(t)
	trusted := filepath.Join(g.ca.Dir, "trusted.crt")
	good := string(must[[]byte](t)(os.ReadFile(g.ca.CertFile)))
	g.put(trusted, good)
	target := open(t, Config{DSN: g.at(url.User("owner"), pgclient.PasswordFile, g.file, "sslrootcert", trusted)})
	ping := func() error {
		target.pool.Reset()
		return target.Ping(t.Context())
	}
	if err := ping(); err != nil {
		t.Fatal(err)
	}
	execute(t, g.super, "ALTER ROLE owner PASSWORD '"+secret+"-new'")
	tells(t, ping(), "right password")
	g.put(g.file, secret+"-new")
	if err := ping(); err != nil {
		t.Error(err)
	}
	other := must[*devtls.Authority](t)(devtls.New(t.TempDir()))
	g.put(trusted, string(must[[]byte](t)(os.ReadFile(other.CertFile))))
	tells(t, ping(), "untrusted authority")
	if err := os.Remove(trusted); err != nil {
		t.Fatal(err)
	}
	tells(t, ping(), "trusted.crt")
	g.put(trusted, good)
	if err := ping(); err != nil {
		t.Error(err)
	}
}

package cli_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// Each process works with exactly the privileges of its database role. They connect over TLS, with
// a password file, a client certificate and a password in the environment.
func TestGrants(t *testing.T) {
	if testing.Short() {
		t.Skip("runs every role against its own PostgreSQL server with TLS")
	}
	s := newServers(t)
	ca, err := devtls.New(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	files, err := ca.Server("postgres")
	if err != nil {
		t.Fatal(err)
	}
	server := devpostgres.OwnSecure(t, devpostgres.Secure{
		Cert: files.Cert, Key: files.Key, CA: ca.CertFile, Certificates: []string{"game_storage"},
	})
	owner := server.NewDatabase(t)
	s.useDatabase(t, owner)
	admin, err := pgx.Connect(t.Context(), owner)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = admin.Close(context.Background()) }()
	const secret = "s3cret"
	if _, err := admin.Exec(t.Context(), fmt.Sprintf("CREATE ROLE game_migration LOGIN PASSWORD '%[1]s-1'; "+
		"CREATE ROLE game_storage LOGIN; CREATE ROLE game_read LOGIN PASSWORD '%[1]s-2'", secret)); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(ca.Dir, "migration.password")
	if err := os.WriteFile(file, []byte(secret+"-1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PGPASSWORD", secret+"-2")
	client, err := ca.Client("game_storage")
	if err != nil {
		t.Fatal(err)
	}
	address := map[string]string{}
	at := func(what string, more url.Values) {
		u, err := url.Parse(owner)
		if err != nil {
			t.Fatal(err)
		}
		u.User = url.User("game_" + what)
		q := u.Query()
		maps.Copy(q, more)
		u.RawQuery = q.Encode()
		address[what] = u.String()
	}
	at("migration", url.Values{"password_file": {file}})
	at("storage", url.Values{"sslcert": {client.Cert}, "sslkey": {client.Key}})
	at("read", nil)
	as := func(what string) { s.useDatabase(t, address[what]) }

	// The printed statements are sufficient.
	text := s.want(t, 0, []string{"ON SCHEMA public", "GRANT SELECT", "--apply"}, "db", "grants").out
	before, _, _ := strings.Cut(text, "-- run as")
	if _, err := admin.Exec(t.Context(), before); err != nil {
		t.Fatal(err)
	}
	as("storage")
	s.want(t, 3, nil, "db", "grants", "--apply") // there are no tables
	as("migration")
	s.want(t, 0, nil, "db", "migrate")
	s.want(t, 0, []string{"granted the privileges"}, "db", "grants", "--apply")
	as("read")
	s.want(t, 3, []string{"permission denied", "owns the tables"}, "db", "grants", "--apply")
	s.want(t, 0, []string{"the schema is up to date"}, "db", "migrate", "--check")
	s.want(t, 2, []string{"must name three different roles"}, "db", "grants", "--storage-role", "x", "--read-role", "x")

	s.want(t, 0, nil, "platform", "update")
	if _, err := admin.Exec(t.Context(), `SET rkcy.writer = 'on';
		INSERT INTO player (id, username, active, limits_id, rkcy_version, rkcy_time) VALUES ('old', '', true, '', 1, now())`); err != nil {
		t.Fatal(err)
	}
	as("storage")
	s.node(t, node.Roles{Storage: true})
	as("read")
	s.node(t, node.Roles{Processor: true})
	n, _ := s.node(t, node.Roles{Edge: true})
	c := anna(t, connect(t, n))
	if _, err := c.CreateCharacter(t.Context(), &rpgv1.CreateCharacterRequest{Character: &rpgv1.Character{
		Id: "c1", PlayerId: "p1", Fullname: "Brock", Currency: &rpgv1.Currency{Gold: 100},
		Items: []*rpgv1.Item{{Id: "i1", Description: "club"}},
	}}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.FundCharacter(t.Context(), &rpgv1.FundCharacterRequest{Id: "c1", Currency: &rpgv1.Currency{Gold: 5}}); err != nil {
		t.Fatal(err)
	}
	testkit.Eventually(t, "the row is stored", func() error {
		var version int
		return admin.QueryRow(t.Context(), `SELECT rkcy_version FROM character WHERE id = 'c1' AND rkcy_version = 2`).Scan(&version)
	})
	if _, err := c.ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "old"}); err != nil {
		t.Errorf("reading a player that only the database has: %v", err)
	}

	for _, bad := range [][2]string{
		{"read", "UPDATE character SET rkcy_version = 1"}, {"read", "DELETE FROM rkcy_applied_offset"}, {"read", "CREATE TABLE x (n int)"},
		{"storage", "DELETE FROM rkcy_applied_offset"}, {"storage", "DROP TABLE character"}, {"storage", "CREATE TABLE x (n int)"},
		{"storage", "ALTER TABLE character ADD COLUMN x int"}, {"storage", "TRUNCATE character"},
		{"read", "UPDATE rkcy_position SET cut_number = 0"}, {"storage", "DELETE FROM rkcy_position"},
	} {
		conn, err := pgx.Connect(t.Context(), address[bad[0]])
		if err != nil {
			t.Fatal(err)
		}
		_, err = conn.Exec(t.Context(), bad[1])
		if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "42501" {
			t.Errorf("%s: %s: %v", bad[0], bad[1], err)
		}
		_ = conn.Close(context.Background())
	}

	// Authentication and certificate errors name the remedy. A node starts anyway, as if the
	// database were unavailable.
	other, err := devtls.New(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	trusted := address["read"]
	for name, c := range map[string]struct {
		more url.Values
		want []string
	}{
		"plain":     {url.Values{"sslmode": {"disable"}}, []string{"not encrypted", "sslmode=verify-full"}},
		"distrust":  {url.Values{"sslrootcert": {other.CertFile}}, []string{"untrusted authority", "sslrootcert"}},
		"wrong":     {url.Values{"password_file": {file}}, []string{"right password", "password_file"}},
		"anonymous": {url.Values{"user": {"game_storage"}}, []string{"no client certificate was sent", "sslcert"}},
	} {
		at("read", c.more)
		as("read")
		for _, args := range [][]string{
			{"db", "migrate"}, {"db", "migrate", "--check"}, {"db", "grants", "--apply"}, {"db", "draft"}, {"status"},
		} {
			s, code := s, 3
			if args[0] == "status" { // it shows the address, which has no password here
				s.postgres, code = secret, 1
			}
			// The error must not blame the schema.
			if r := s.want(t, code, c.want, args...); strings.Contains(r.out+r.err, secret) || strings.Contains(r.out+r.err, "db migrate") {
				t.Errorf("%s, %v: %s%s", name, args, r.out, r.err)
			}
		}
		if name == "distrust" {
			s.node(t, node.Roles{Storage: true})
		}
	}
	address["read"] = trusted
	as("read")
	s.want(t, 0, []string{"the schema is up to date"}, "db", "migrate", "--check")
}

// useDatabase changes the database address in the platform file.
func (s *servers) useDatabase(t *testing.T, postgres string) {
	t.Helper()
	raw, err := os.ReadFile(s.file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(s.file, []byte(strings.ReplaceAll(string(raw), s.postgres, postgres)), 0o600); err != nil {
		t.Fatal(err)
	}
	s.postgres = postgres
}

package pgclient

import (
	"strings"
	"testing"
)

func TestRemoteDatabaseNeedsSSLMode(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	for _, dsn := range []string{
		"postgres://me:hunter2@db/app", "postgres://10.0.0.4/app?connect_timeout=3", "host=db password=hunter2",
		"postgres://localhost:1,db:2/app", "postgres://localhost/app?host=db", "host=db password='hunter2 sslmode=disable'",
		"postgres://localhost.example/app",
	} {
		_, err := ParseDSN(dsn)
		if err == nil || !strings.Contains(err.Error(), "add sslmode") || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want a refusal without the password", dsn, err)
		}
		if _, err := ParseDSN(WithDefaultSSLMode(dsn)); err != nil {
			t.Errorf("the stored DSN %s: %v", dsn, err)
		}
	}
	for _, dsn := range []string{
		"postgres://localhost/app", "postgres://127.0.0.2/app", "postgres://[::1]/app", "host=/run/postgresql",
		"postgres://db/app?sslmode=disable", "host=db sslmode=prefer", "host=db sslmode=verify-full", "postgres://db/app?ssl=true",
	} {
		if _, err := ParseDSN(dsn); err != nil || WithDefaultSSLMode(dsn) != dsn {
			t.Errorf("%s: %v, stored as %s", dsn, err, WithDefaultSSLMode(dsn))
		}
	}
	if c, err := libpqConnectionOf("postgres://db/app?ssl=true"); err != nil || !strings.Contains(c.conninfo, "sslmode='require'") {
		t.Errorf("pg_dump would get %q, %v", c.conninfo, err)
	}
	t.Setenv("PGSSLMODE", "prefer")
	if _, err := ParseDSN("postgres://db/app"); err != nil {
		t.Errorf("with PGSSLMODE: %v", err)
	}
}

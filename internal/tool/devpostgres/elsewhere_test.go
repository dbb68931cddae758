package devpostgres

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// The PostgreSQL user cannot enter root's home directory, where a developer may well start the
// server. The data then goes to the fallback directory.
func TestUnreachableDataDirUsesFallback(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("not root: PostgreSQL runs as this user, so there is nothing to test")
	}
	closed := filepath.Join(t.TempDir(), "closed")
	if err := os.Mkdir(closed, 0o700); err != nil {
		t.Fatal(err)
	}
	elsewhere, err := os.MkdirTemp("", "rkcy-elsewhere-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(elsewhere) })
	if err := os.Chmod(elsewhere, 0o755); err != nil {
		t.Fatal(err)
	}
	told := ""
	cfg := Config{DataDir: filepath.Join(closed, "postgres"), Progress: func(text string) { told += text }}
	if _, err := Start(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "cannot traverse") {
		t.Fatalf("without a fallback directory: %v", err)
	}
	cfg.Elsewhere = elsewhere
	for _, statement := range []string{"CREATE TABLE kept (n int)", "INSERT INTO kept VALUES (1)"} {
		s, err := Start(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := pgx.Connect(t.Context(), s.DSN())
		if err != nil {
			t.Fatal(err)
		}
		_, err = conn.Exec(t.Context(), statement)
		_ = conn.Close(t.Context())
		if stopped := s.Stop(); err != nil || stopped != nil {
			t.Fatalf("%s: %v, %v", statement, err, stopped)
		}
	}
	if !strings.Contains(told, elsewhere) {
		t.Errorf("the data location was not reported: %q", told)
	}
}

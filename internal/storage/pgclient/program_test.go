package pgclient_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

// install returns a directory with programs that print the given version.
func install(t *testing.T, version string, programs ...string) string {
	t.Helper()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range programs {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\necho '"+name+" (PostgreSQL) "+version+"'\n"),
			0o700); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestFindProgramPrefersOldestSuitableVersion(t *testing.T) {
	client, server, chosen := install(t, "18.1 (Debian 18.1-1)", "pg_fake"), install(t, "16beta2", "pg_fake", "postgres"),
		install(t, "19.0", "pg_fake")
	t.Setenv("PATH", client+string(os.PathListSeparator)+server)
	for _, c := range []struct {
		env   string
		least int
		want  string
	}{{"", 15, server}, {"", 16, server}, {"", 17, client}, {chosen, 15, chosen}, {server, 17, client}} {
		t.Setenv(pgclient.EnvPrograms, c.env)
		if got, _, err := pgclient.FindProgram(t.Context(), "pg_fake", c.least); err != nil || filepath.Dir(got) != c.want {
			t.Errorf("version %d with %s=%s: found %s, want it in %s (%v)", c.least, pgclient.EnvPrograms, c.env, got, c.want, err)
		}
	}
}

func TestFindProgramNamesVersionToInstall(t *testing.T) {
	t.Setenv("PATH", install(t, "15.4", "pg_fake"))
	for program, want := range map[string]string{"pg_fake": "version 15, which is too old", "pg_absent": "pg_absent is not installed"} {
		if _, _, err := pgclient.FindProgram(t.Context(), program, 17); err == nil || !strings.Contains(err.Error(), want) ||
			!strings.Contains(err.Error(), "PostgreSQL 17") {
			t.Errorf("%s: error %v, want %q and the version to install", program, err, want)
		}
	}
}

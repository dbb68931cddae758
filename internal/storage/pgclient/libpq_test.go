package pgclient

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const secret = "hunter2"

func TestLibpqConnectionHasNoSecretsOrDriverParameters(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(secret+" it's\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const want = `connect_timeout='30' dbname='it\'s' host='one,two' options='-c work_mem=8MB -c role=owner' ` +
		`port='1,2' sslmode='prefer' target_session_attrs='primary' user='me' `
	for _, dsn := range []string{
		"postgres://me:" + secret + "?@one:1,two:2/it's?sslmode=prefer&pool_max_conns=3&default_query_exec_mode=exec&" +
			"role=owner&options=-c%20work_mem%3D8MB&sslpassword=" + secret + "&password_file=" + file,
		`host=one,two port=1,2 user=me password='` + secret + ` sslmode=disable' dbname=it\'s sslmode = prefer ` +
			`statement_cache_capacity=0 role=owner options='-c work_mem=8MB' sslpassword=` + secret + " password_file=" + file,
	} {
		got, err := libpqConnectionOf(dsn)
		if err != nil || got.conninfo != want || got.sslPassword != secret || !slices.Contains(got.env, "PGPASSWORD="+secret+" it's") {
			t.Errorf("%s:\ngot  %+v (%v)\nwant %s", dsn, got, err, want)
		}
	}
}

func TestLibpqConnectionTrustsSystemAuthorities(t *testing.T) {
	if got, err := libpqConnectionOf("postgres://me@db/name?sslmode=verify-full"); err != nil ||
		!strings.Contains(got.conninfo, "sslrootcert=") {
		t.Errorf("the connection is %q, want one with sslrootcert (%v)", got.conninfo, err)
	}
}

package scaffold

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/cli"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/tool/importer"
)

// besidePgbench has the kinds of tables that pgbench lacks: one whose path is reserved, with a composite key and a
// unique column; one with an omitted column; and two that cannot be imported.
const besidePgbench = `
CREATE TABLE region (id text PRIMARY KEY, name text NOT NULL, area point);
INSERT INTO region VALUES ('n', 'North', '(0,0)');
CREATE TABLE transactions (day date, n integer, receipt text NOT NULL UNIQUE, region text REFERENCES region, PRIMARY KEY (day, n));
INSERT INTO transactions VALUES ('2026-01-02', 1, 'r1', 'n');
CREATE TABLE shape (id integer PRIMARY KEY, outline polygon NOT NULL);
CREATE TABLE label (id integer PRIMARY KEY, shape integer REFERENCES shape)`

// A project for the database of pgbench serves its tables without any edit.
func TestNewFromDatabase(t *testing.T) {
	if testing.Short() {
		t.Skip("builds and runs a project")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dsn, dir := devpostgres.Test(t).NewDatabase(t), filepath.Join(t.TempDir(), "bench")
	pgbench, _, err := pgclient.FindProgram(t.Context(), "pgbench", 0)
	must(err)
	inProject(t, ".", nil, pgbench, "-i", dsn)
	conn, err := pgx.Connect(t.Context(), dsn)
	must(err)
	defer func() { _ = conn.Close(context.Background()) }()
	_, err = conn.Exec(t.Context(), besidePgbench)
	must(err)

	flags := []string{"--from", dsn, "--dir", dir, "--replace", root(t)}
	err = execute(t, []string{"new", "bench"}, append([]string{"--table", "label"}, flags...))
	if _, made := os.Stat(dir); err == nil || !strings.Contains(err.Error(), "shape is not imported") || !errors.Is(made, os.ErrNotExist) {
		t.Fatalf("with a table that cannot be imported: %v; the directory: %v", err, made)
	}
	must(execute(t, []string{"new", "bench", "--without", "region.area"}, flags))
	env := []string{goFlags(), "RKCY_POSTGRES_DSN=", "RKCY_KAFKA_BOOTSTRAP="}
	if out := inProject(t, dir, env, "gofmt", "-l", "."); out != "" {
		t.Errorf("not formatted: %s", out)
	}
	if out := inProject(t, dir, env, "grep", "-rlF", dsn, "."); out != "./.bench/postgres.dsn\n" {
		t.Errorf("the address of the database is in these files:\n%s", out)
	}
	inProject(t, dir, env, "make", "build")
	at := runProject(t, dir, env, "bench")

	for _, c := range []struct {
		request, body string
		status        int
		want          string
	}{
		{"GET /v1/pgbench_accounts/100000", "", 200, `"bid":1`},
		{"PATCH /v1/pgbench_accounts/7", `{"abalance": 50}`, 200, `"abalance":50`},
		{"POST /v1/pgbench_tellers", `{"tid": "11", "bid": 1}`, 200, `"tid":"11"`},
		{"POST /v1/pgbench_branches", `{"bid": "1"}`, 409, "alreadyexists"},
		{"DELETE /v1/pgbench_tellers/1", "", 200, `"tid":"1"`},
		{"POST /v1/pgbench_history", `{"aid": 7, "delta": 50, "mtime": "2026-01-02T03:04:05Z"}`, 200, `"delta":50`},
		{"POST /v1/pgbench_history", `{"aid": 7, "delta": 50, "mtime": "2026-01-02T03:04:05Z"}`, 200, `"delta":50`},
		{"GET /v1/instances/pgbench_teller?filter=bid=1&page_size=1&consistency=CONSISTENCY_LINEARIZABLE", "", 200, `"tid":"2"`},
		{"GET /v1/instances/pgbench_history", "", 400, "hasnokey"},
		{"GET /v1/region/n", "", 200, "North"},
		{"GET /v1/transactions_rows/2026-01-02/1", "", 200, "r1"},
		{"POST /v1/transactions_rows", `{"id": "2026-01-02/2", "receipt": "r1"}`, 409, "receipt"},
		{"GET /v1/label/1", "", 404, ""},
	} {
		status, body := request(t, at, c.request, c.body)
		if status != c.status || !strings.Contains(strings.ReplaceAll(body, " ", ""), c.want) {
			t.Errorf("%s: got %d %s, want %d and %s", c.request, status, body, c.status, c.want)
		}
	}
	const query = `SELECT concat_ws(' ', (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tid) FROM pgbench_tellers),
		(SELECT string_agg(pgbench_history::text, '') FROM pgbench_history))`
	want := "50 65 " + strings.Repeat(`(,,7,50,"2026-01-02 03:04:05",)`, 2)
	for got, deadline := "", time.Now().Add(2*time.Minute); got != want; time.Sleep(50 * time.Millisecond) {
		must(conn.QueryRow(t.Context(), query).Scan(&got))
		if time.Now().After(deadline) {
			t.Fatalf("the database has %s, want %s", got, want)
		}
	}
	// Other commands find the run, whether or not the environment names its database.
	inProject(t, dir, env, "build/bench", "db", "migrate", "--check")
	if out := inProject(t, dir, append(env, "RKCY_POSTGRES_DSN="+dsn), "build/bench", "db",
		"verify"); strings.Contains(out, "pgbench_history") {
		t.Errorf("verify claims to have checked a table without a key:\n%s", out)
	}
}

// request sends a request such as "GET /path" to an edge. It repeats the request while a load from the database
// times out, as it can on a busy machine.
func request(t *testing.T, at cli.Addresses, line, body string) (status int, response string) {
	t.Helper()
	method, path, _ := strings.Cut(line, " ")
	key := rand.Text()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		r, err := http.NewRequestWithContext(t.Context(), method, "http://"+at.HTTP+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/json")
		if at.APIKey != "" {
			r.Header.Set("X-Api-Key", at.APIKey)
		}
		if method != http.MethodGet {
			r.Header.Set("Idempotency-Key", key)
		}
		got, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := io.ReadAll(got.Body)
		if err = errors.Join(err, got.Body.Close()); err != nil {
			t.Fatal(err)
		}
		slowLoad := got.StatusCode == http.StatusServiceUnavailable && strings.Contains(string(raw), "the database ")
		if !slowLoad || time.Now().After(deadline) {
			return got.StatusCode, string(raw)
		}
	}
}

func TestProjectIsNamedAfterDatabase(t *testing.T) {
	if got, err := projectName(nil, importer.Config{DSN: "postgres://a@127.0.0.1/Shop_Dev"}); got != "shop-dev" || err != nil {
		t.Errorf("got %q, %v; want shop-dev", got, err)
	}
}

package faults

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/dev/devbroker"
	"github.com/rocketcycle/rocketcycle/internal/dev/devpostgres"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// A command in the inbox runs exactly once if its database transaction commits, and never
// otherwise, even while processes are killed.
func TestInbox(t *testing.T) {
	kafka, err := devbroker.StartEmbedded(t.Context(), devbroker.EmbeddedConfig{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)
	a := newArena(t, kafka.Bootstrap(), devpostgres.Test(t).NewDatabase(t))
	db, err := pgxpool.New(t.Context(), a.directDSN)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	roles := []node.Roles{storer, processor, storer}
	running := make([]*process, len(roles))
	for i, r := range roles {
		running[i] = a.launch(fmt.Sprint("process-", i), r)
	}
	// ask inserts a command, waits for its response, and returns the status code and entries.
	ask := func(concern, key, command, payload string) (code string, entries []string) {
		t.Helper()
		var number int64
		must(db.QueryRow(t.Context(), "INSERT INTO rkcy_inbox (concern, key, command, payload) VALUES ($1, $2, $3, "+
			"$4) RETURNING number", concern, key, command, payload).Scan(&number))
		testkit.Eventually(t, "the command has a response", func() error {
			return db.QueryRow(t.Context(), `SELECT code, ARRAY(SELECT jsonb_array_elements_text(result->'paths')) `+
				`FROM rkcy_inbox WHERE number = $1 AND answered IS NOT NULL`, number).Scan(&code, &entries)
		})
		return code, entries
	}
	_, err = db.Exec(t.Context(), "CREATE TABLE sold (op integer, key text)")
	must(err)
	keys := []string{"a", "b", "c"}
	for _, key := range keys {
		for _, concern := range []string{left, right} {
			if code, _ := ask(concern, key, "create", fmt.Sprintf(`{"value": %q, "paths": ["0:1000"]}`,
				base64.StdEncoding.EncodeToString([]byte(key)))); code != "OK" {
				t.Fatalf("create: %s", code)
			}
		}
	}
	for _, c := range []struct{ concern, key, command, payload, want string }{
		{left, "a", commandEnter, `{"paths": ["0:-5000"]}`, "FAILED_PRECONDITION []"},
		{left, "a", "Nothing", `{}`, "UNIMPLEMENTED []"},
		{"nothing", "a", "read", `{}`, "UNIMPLEMENTED []"},
		{left, "a", commandEnter, `{"path": 1}`, "INVALID_ARGUMENT []"},
		{left, "a", "update", `{}`, "INVALID_ARGUMENT []"},
		{left, "d", "delete", `{}`, "NOT_FOUND []"},
		{left, "a", "update", `{"paths": ["0:999"]}`, "OK [0:999]"},
		{left, "a", "read", `{}`, "OK [0:999]"},
	} {
		if code, entries := ask(c.concern, c.key, c.command, c.payload); fmt.Sprint(code, " ", entries) != c.want {
			t.Errorf("%s %s returned %s %v, want %s", c.command, c.payload, code, entries, c.want)
		}
	}

	// Simulate programs that record sales. Each sale is one database transaction that inserts a row
	// into the program's own table, and two commands into the inbox.
	const programs, kills = 4, 4
	rng, undone := source(11), errors.New("undone")
	var all sync.WaitGroup
	var ops, killed atomic.Int64
	for range programs {
		r := rand.New(rand.NewPCG(rng.Uint64(), 0))
		all.Go(func() {
			for killed.Load() < kills {
				op, key := ops.Add(1), keys[r.IntN(len(keys))]
				tx, err := db.Begin(t.Context())
				if err == nil {
					_, err = tx.Exec(t.Context(),
						fmt.Sprintf(`INSERT INTO sold VALUES (%d, '%s'); WITH t AS (SELECT gen_random_uuid() AS id)
INSERT INTO rkcy_inbox (transaction, concern, key, command, payload)
    SELECT id, c, '%[2]s', 'Enter', '{"paths": ["%[1]d:1"]}' FROM t, (VALUES ('left'), ('right')) AS v(c)`,
							op, key))
				}
				if err == nil && r.IntN(4) == 0 {
					err = errors.Join(undone, tx.Rollback(context.WithoutCancel(t.Context())))
				}
				if err == nil {
					err = tx.Commit(t.Context())
				}
				if err != nil && !errors.Is(err, undone) {
					t.Error(err)
					return
				}
				for waits := true; waits && killed.Load() < kills; {
					if err := db.QueryRow(t.Context(), "SELECT count(*) > 20 FROM rkcy_inbox WHERE answered IS NULL").
						Scan(&waits); err != nil {
						t.Error(err)
						return
					}
				}
			}
		})
	}
	answered := func() (n, left int64) {
		t.Helper()
		must(db.QueryRow(t.Context(), "SELECT count(answered), count(*) - count(answered) FROM rkcy_inbox").Scan(&n, &left))
		return n, left
	}
	for killed.Load() < kills {
		before, _ := answered()
		testkit.Eventually(t, "commands are answered", func() error {
			if now, _ := answered(); now < before+20 {
				return fmt.Errorf("%d, before %d", now, before)
			}
			return nil
		})
		i := int(killed.Load()) % len(running)
		running[i].kill()
		running[i] = a.launch(fmt.Sprint("process-", i), roles[i])
		killed.Add(1)
	}
	all.Wait()
	// A program that does not know whether its transaction committed may insert the same commands
	// again.
	_, err = db.Exec(t.Context(),
		`INSERT INTO rkcy_inbox (transaction, concern, key, command, payload)
			SELECT transaction, concern, key, command, payload FROM rkcy_inbox
WHERE transaction = (SELECT transaction FROM rkcy_inbox WHERE command = 'Enter' AND code = 'OK' LIMIT 1) ORDER BY number`)
	must(err)
	testkit.Eventually(t, "everything is answered", func() error {
		if _, left := answered(); left > 0 {
			return fmt.Errorf("%d are left", left)
		}
		return nil
	})
	var bad int
	must(db.QueryRow(t.Context(), "SELECT count(*) FROM rkcy_inbox WHERE command = 'Enter' AND code <> 'OK'").Scan(&bad))
	if bad != 2 {
		t.Errorf("%d commands failed, want 2", bad)
	}
	total := 0
	for _, key := range keys {
		var want []string
		must(db.QueryRow(t.Context(), "SELECT array_agg(op || ':1' ORDER BY op || ':1') FROM sold WHERE key = $1", key).Scan(&want))
		total += len(want)
		for _, concern := range []string{left, right} {
			_, have := ask(concern, key, commandLook, "{}")
			have = have[1:]
			slices.Sort(have)
			if !slices.Equal(slices.Sorted(slices.Values(want)), have) {
				t.Errorf("%s %s has %s, want %s", concern, key, strings.Join(have, " "), strings.Join(want, " "))
			}
		}
	}
	t.Logf("%d sales, %d kills", total, kills)
}

package postgres_test

import (
	"strconv"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Values are unique, and reserved values remain available during a database outage.
func TestSequence(t *testing.T) {
	server := devpostgres.Own(t)
	conn, err := pgx.Connect(t.Context(), server.DSN())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(t.Context(), `CREATE SEQUENCE "Numbers"`); err != nil {
		t.Fatal(err)
	}
	if _, err := postgres.OpenSequence("postgres://%", "x"); txn.CodeOf(err) != errcode.InvalidArgument {
		t.Errorf("an invalid address: %v", err)
	}
	one, err := postgres.OpenSequence(server.DSN(), `"Numbers"`)
	if err != nil {
		t.Fatal(err)
	}
	defer one.Close()
	two, err := postgres.OpenSequence(server.DSN(), `public."Numbers"`)
	if err != nil {
		t.Fatal(err)
	}
	defer two.Close()
	var mu sync.Mutex
	seen := map[string]bool{}
	take := func(s *postgres.Sequence, n int) {
		for range n {
			key, err := s.Next(t.Context())
			mu.Lock()
			if err != nil || seen[key] {
				t.Errorf("%q, %v; seen before: %v", key, err, seen[key])
			}
			seen[key] = true
			mu.Unlock()
		}
	}
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() { take(one, 1500) })
		all.Go(func() { take(two, 1500) })
	}
	all.Wait()
	var other int64
	if err := conn.QueryRow(t.Context(), `SELECT nextval('"Numbers"')`).Scan(&other); err != nil || seen[strconv.FormatInt(other, 10)] {
		t.Errorf("another program gets %d, %v", other, err)
	}
	_ = conn.Close(t.Context())
	if err := server.Shutdown(); err != nil {
		t.Fatal(err)
	}
	left := 0
	for ; err == nil; left++ {
		_, err = one.Next(t.Context())
	}
	if txn.CodeOf(err) != errcode.Unavailable || left < 400 {
		t.Errorf("%d numbers while the database was unavailable, then %v", left, err)
	}
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	take(one, 1)
}

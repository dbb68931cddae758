package faults

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit/pgstandby"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// failOver is the scenario that kills the primary database server during writes and promotes its
// standby, which has all committed rows. The storage workers must find the new primary without
// being reconfigured.
func failOver(t *testing.T) {
	primary, err := devpostgres.Start(t.Context(), devpostgres.Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = primary.Stop() })
	standby, err := pgstandby.Start(t.Context(), primary)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = standby.Stop() })
	dsn := pgstandby.DSNOfEither(primary, standby)
	a := newArena(t, broker(t), dsn, allActive)
	edge := a.launch("edge", edger)
	a.launch("processor", processor).await()
	a.launch("storage", storer).await()
	l := startLoad(t, edge)
	rows(a, 30)
	if err := primary.Kill(); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	l.succeed(50) // operations must succeed while no database is available
	without := time.Since(began)
	if err := standby.Promote(t.Context()); err != nil {
		t.Fatal(err)
	}
	promoted := time.Now()
	rows(a, 15)
	t.Logf("50 operations succeeded in %v without a database; storage resumed %v after the standby had been promoted",
		without.Round(10*time.Millisecond), time.Since(promoted).Round(10*time.Millisecond))
	// A processor that starts now must load its cache misses from the new primary.
	a.launch("late", processor).await()
	l.succeed(50)
	l.stop()
	l.verify(a, 150, edge)
}

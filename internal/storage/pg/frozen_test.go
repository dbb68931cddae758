package pg

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint/failpointtest"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/testkit/storagetest"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// A writer frozen in mid-transaction delays a takeover by only a few seconds, and writes nothing
// when it resumes.
func TestFrozenWriterLosesItsLocks(t *testing.T) {
	defer failpointtest.Reset()
	k := storagetest.NewKind()
	cfg := Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: storagetest.Mappings(k)}
	frozen, next := readyAt(t, cfg), open(t, cfg)
	there, wake := make(chan struct{}), make(chan struct{})
	failpointtest.Set(failpoint.DatabaseBeforeCommit, 1, func() { close(there); <-wake })
	ended := make(chan error, 1)
	go func() {
		ended <- frozen.Apply(t.Context(), update(0, storagetest.First, storagetest.Put(k.Thing("a", map[string]any{"user": "zombie"}), 1)))
	}()
	<-there
	if err := next.Apply(t.Context(), update(0, storagetest.First,
		storagetest.Put(k.Thing("a", map[string]any{"user": "heir"}), 1))); err != nil {
		t.Errorf("the next writer: %v", err)
	}
	close(wake)
	if err := <-ended; err == nil || errors.Is(err, storageapi.ErrPermanent) {
		t.Errorf("the frozen writer's commit gave %v, want a retryable error", err)
	}
	err := frozen.Apply(t.Context(), update(0, storagetest.First, storagetest.Put(k.Thing("a", map[string]any{"user": "zombie"}), 1)))
	if !errors.Is(err, storageapi.ErrStale) {
		t.Errorf("it tried again: %v, want %v", err, storageapi.ErrStale)
	}
	found, err := next.Load(t.Context(), storagetest.First, []string{"a"})
	if err != nil || len(found) != 1 {
		t.Fatalf("%v, %v", found, err)
	}
	want := storagetest.Put(k.Thing("a", map[string]any{"user": "heir"}), 1).GetAfter().GetValue()
	if string(found["a"].GetValue()) != string(want) {
		t.Errorf("the row is %q, want %q", found["a"].GetValue(), want)
	}
}

// The server also detects clients that die during a statement.
func TestServerTimesOutDeadClients(t *testing.T) {
	k := storagetest.NewKind()
	target := readyAt(t, Config{DSN: devpostgres.Test(t).NewDatabase(t), Mappings: storagetest.Mappings(k)})
	tx, err := target.pool.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tx.Rollback(t.Context()) }()
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	if _, err := tx.Exec(t.Context(), setWriterSession, transactionTimeout(ctx)); err != nil {
		t.Fatal(err)
	}
	user := "8000"
	if runtime.GOOS != "linux" {
		user = "0"
	}
	for name, want := range map[string]string{
		"idle_in_transaction_session_timeout": "5s", "tcp_keepalives_idle": "3", "tcp_keepalives_interval": "1",
		"tcp_keepalives_count": "5", "tcp_user_timeout": user,
	} {
		var got string
		if err := tx.QueryRow(t.Context(), "SELECT current_setting($1)", name).Scan(&got); err != nil || got != want {
			t.Errorf("%s is %s, %v; want %s", name, got, err, want)
		}
	}
	for limit, want := range map[time.Duration]string{-time.Hour: "5000ms", 100 * time.Hour: "86405000ms"} {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		if got := transactionTimeout(ctx); got != want {
			t.Errorf("%v: %s, want %s", limit, got, want)
		}
		cancel()
	}
}

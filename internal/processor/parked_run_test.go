package processor

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// readMissing reads n instances one after another. None of them exists, so each needs a load.
func readMissing(tx txn.Tx, n int) error {
	for i := range n {
		if _, err := txn.Call(tx, listStep(txn.CommandRead, fmt.Sprint("missing-", i))).Get(); txn.CodeOf(err) != errcode.NotFound {
			return txn.Errorf(errcode.DataLoss, "read %d has not found the instance missing", i)
		}
	}
	return nil
}

func TestMissesOfParkedRunNeedNoCommits(t *testing.T) {
	t.Parallel()
	const misses = 1000
	r := newRig(t, 2)
	join := txn.NewFunction("test.Join", func(tx txn.Tx, in *list) (*list, error) { return in, readMissing(tx, misses) })
	r.functions[join.Name] = &join
	p, _ := r.startWith(func(*Config) {})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if _, err := r.client.Run(ctx, listSteps(txn.CommandCreate, "a", "b", "c", "d")); err != nil { // it waits for the takeover
		t.Fatal(err)
	}
	if _, err := txn.Do(ctx, r.client, txn.Invoke[*list](join, &list{})); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the status has both transactions", func() bool { return p.Status().Stats.Committed == 2 })
	// The other commits follow the clock, like those of checkpoints and barriers.
	s := p.Status()
	t.Logf("%d commits, %d parked runs", s.Commits, s.Stats.Parked)
	if s.Commits > misses/2 || s.Stats.Parked < misses*9/10 {
		t.Errorf("%d misses have taken %d commits, and the run was parked %d times", misses, s.Commits, s.Stats.Parked)
	}
}

// The function first hangs in a coroutine. The next owners replay it instead, so that its attempts add up.
func TestFunctionThatHangsAfterParkingIsDeadLettered(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	hang := make(chan struct{})
	release := sync.OnceFunc(func() { close(hang) })
	defer release()
	var running, hangs atomic.Int32
	endless := txn.NewFunction("test.Endless", func(tx txn.Tx, _ *list) (*list, error) {
		running.Add(1)
		defer running.Add(-1)
		if err := readMissing(tx, 10); err != nil {
			return nil, err
		}
		hangs.Add(1)
		<-hang
		return txn.Call(tx, listStep("Append", "a")).Get()
	})
	r.functions[endless.Name] = &endless
	p, _ := r.startWith(func(c *Config) { c.HandlerTimeout = 500 * time.Millisecond })
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if _, err := txn.Do(ctx, r.client, txn.Invoke[*list](endless, &list{})); txn.CodeOf(err) != errcode.Internal {
		t.Fatalf("got %v, want INTERNAL", err)
	}
	testkit.Until(t, "the dead letter is counted", func() bool { return p.Status().Stats.DeadLetters == 1 })
	if hangs.Load() > 4 || p.Status().Stats.Parked == 0 {
		t.Errorf("the function has hung %d times, want about 3, and was parked %d times", hangs.Load(), p.Status().Stats.Parked)
	}
	release()
	testkit.Until(t, "all runs have ended", func() bool { return p.Status().Blocked == 0 && running.Load() == 0 })
}

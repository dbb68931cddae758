package stream

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
)

// throttle finds out whether the budget of a stream's caller holds up its updates for too long. It must not look at the real
// updates: a caller could then spend its budget, subscribe to a hidden instance, and be told when that changes. It lets a
// trial update wait in their line instead, whether or not anything has changed.
type throttle struct {
	account budget.Account
	trials  sync.WaitGroup

	mu sync.Mutex
	// began is the start of the trial that is waiting, or zero.
	began time.Time
	// late is true if the last trial was overdue, and the budget has not been seen to recover since.
	late bool
}

// check reports whether updates are overdue, and starts a trial if they may become so. It does not block.
func (t *throttle) check(ctx context.Context) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.began.IsZero():
	case t.account.PauseTime() == 0:
		t.late = false
	default:
		t.began = time.Now()
		t.trials.Go(func() { t.try(ctx) })
	}
	return t.late || Overdue(t.began)
}

func (t *throttle) try(ctx context.Context) {
	turn := t.account.NewTurn()
	_ = turn.BeginUpdate(ctx) // it fails only if the stream has ended
	turn.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.late = Overdue(t.began)
	t.began = time.Time{}
}

package memberships

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// confirm starts a stream whose transaction has found a user in the same role, or in none, in n guilds. It returns the
// channel that receives the stream's error, and the function that closes it.
func (r *rig) confirm(user, role, prefix string, n int) (<-chan error, context.CancelFunc) {
	keyOf := func(i int) string { return fmt.Sprint(user, "/", prefix, i) }
	r.change(func() {
		for i := range n {
			r.roles[keyOf(i)] = role
		}
	})
	ended := make(chan error, 1)
	ctx, cancel := context.WithCancel(r.as(user))
	go func() {
		ended <- r.cache.Serve(ctx, nil, func(ctx context.Context, s *Stream) error {
			for i := range n {
				if err := s.Confirm(ctx, fmt.Sprint(prefix, i), role); err != nil {
					return err
				}
			}
			<-ctx.Done()
			return ctx.Err()
		})
	}()
	synctest.Wait()
	return ended, cancel
}

func TestRemovalThatTransactionSeesFirstEndsStream(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const key = "ann/acme"
		r.change(func() { r.roles[key] = "ADMIN" })
		err := r.cache.Serve(r.as("ann"), nil, func(ctx context.Context, s *Stream) error {
			if err := s.Confirm(ctx, "acme", "ADMIN"); err != nil {
				t.Errorf("the member got %v", err)
			}
			r.change(func() { delete(r.roles, key) })
			return s.Confirm(ctx, "acme", "")
		})
		if !errors.Is(err, ErrRemoved) {
			t.Errorf("got %v, want the end of the stream", err)
		}
	})
}

func TestInventedTenantsAreNotFollowed(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		ended, _ := r.confirm("mallory", "", "invented", 900)
		time.Sleep(time.Minute)
		r.change(func() {
			if r.keys != 0 || len(ended) > 0 {
				t.Errorf("%d memberships were read, and %d streams have ended", r.keys, len(ended))
			}
		})
	})
}

func TestAllStreamsOfAUserShareOneLimit(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		first, closeFirst := r.confirm("mallory", "leader", "a", 200)
		same, closeSame := r.confirm("mallory", "leader", "a", 200)
		other, _ := r.confirm("bob", "leader", "b", 200)
		if len(first)+len(same)+len(other) > 0 {
			t.Fatal("a stream within the limit has ended")
		}
		if more, _ := r.confirm("mallory", "leader", "b", 1); len(more) == 0 || txn.CodeOf(<-more) != errcode.FailedPrecondition {
			t.Error("a user follows 201 memberships")
		}
		closeFirst()
		closeSame()
		synctest.Wait()
		if more, _ := r.confirm("mallory", "leader", "b", 200); len(more) > 0 {
			t.Errorf("closed streams still count: %v", <-more)
		}
	})
}

func TestFollowerPaysForEachRead(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.confirm("mallory", "leader", "a", 200)
		account := r.account("mallory")
		if account.Used() != 1 {
			t.Errorf("the first reads have used %d%% of the budget, want 1%%", account.Used())
		}
		// With 40% of its income going to the memberships, it takes over 33 s instead of 20 to refill an empty budget.
		account.Charge(time.Hour)
		time.Sleep(20*time.Second + time.Millisecond)
		if account.Used() != 40 {
			t.Errorf("%d%% of the budget are used, want 40%%", account.Used())
		}
	})
}

func TestSlowRefreshAffectsThoseWhoFollowTheMost(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		for i := range 50 {
			r.confirm(fmt.Sprint("mallory", i), "leader", "a", 200)
		}
		r.follow("ann")
		r.change(func() { r.capacity = 100 })
		time.Sleep(time.Minute)
		if r.unconfirmed("ann") || !r.unconfirmed("mallory0") {
			t.Error("want only the streams of the attackers to be stale")
		}
	})
}

func TestResponseWithManyTenantsStopsAtTheBudget(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		resolve := r.cache.Resolver(r.as("mallory"))
		var err error
		for i := 0; i < 30_000 && err == nil; i++ {
			_, err = resolve(r.rule, &guarded.Rank{Id: fmt.Sprint("bea/invented", i)})
		}
		if err == nil || budget.WaitOf(txn.AsError(err)) == 0 || r.keys != 20_001 {
			t.Errorf("got %v after %d reads, want a refusal after one more than a budget holds", err, r.keys)
		}
		if _, err := r.role("mallory"); err != nil {
			t.Errorf("the only tenant of an admitted request: %v", err)
		}
	})
}

// A subscription to a missing instance follows nothing, so one to a hidden instance must not meet the limit either.
func TestLimitDoesNotRevealHiddenInstance(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.confirm("mallory", "leader", "a", 199)
		hidden := r.follow("mallory")
		if last, _ := r.confirm("mallory", "leader", "b", 1); len(last) > 0 {
			t.Errorf("the hidden instance has taken the last place: %v", <-last)
		}
		r.confirm("bob", "leader", "a", 200)
		if atLimit := r.follow("bob"); len(atLimit) > 0 {
			t.Errorf("the hidden instance is refused: %v", <-atLimit)
		}
		r.change(func() { r.roles["mallory/north"] = "leader" })
		time.Sleep(time.Second)
		if len(hidden) == 0 {
			t.Error("the stream has not noticed that its user has joined")
		}
	})
}

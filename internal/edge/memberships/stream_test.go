package memberships

import (
	"context"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestStreamSendsOnlyAfterItHasConfirmedTheMembership(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*table)
		want   errcode.Code
	}{
		"removed":     {func(x *table) { x.roles = nil }, errcode.PermissionDenied},
		"demoted":     {func(x *table) { x.roles["ann/north"] = "novice" }, errcode.Unavailable},
		"unreachable": {func(x *table) { x.delay = time.Hour }, errcode.Unavailable},
	} {
		withRig(t, func(t *testing.T, r *rig) {
			sent := 0
			send := func(any) error {
				sent++
				return nil
			}
			err := r.cache.Serve(r.as("ann"), send, func(ctx context.Context, s *Stream) error {
				if _, err := s.Resolve(ctx, r.rule, &guarded.Rank{Id: "bea/north"}); err != nil {
					return err
				}
				if err := s.Send(ctx, nil); err != nil {
					return err
				}
				r.change(func() { c.change(&r.table) })
				return s.Send(ctx, nil)
			})
			if sent != 1 || txn.CodeOf(err) != c.want {
				t.Errorf("%s: %d messages, and then %v; want 1 and %v", name, sent, err, c.want)
			}
		})
	}
}

func TestRoleThatATransactionHasReadNeedsNoOtherRead(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		err := r.cache.Serve(r.as("ann"), func(any) error { return nil }, func(ctx context.Context, s *Stream) error {
			if err := s.Confirm(ctx, "north", "leader"); err != nil {
				return err
			}
			return s.Send(ctx, nil)
		})
		if err != nil || r.calls != 1 {
			t.Errorf("%d reads, %v; want only the one that fills the cache", r.calls, err)
		}
	})
}

// While a machine is suspended, only its wall clock advances.
func TestRoleExpiresWhileTheMachineSleeps(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		if role, err := r.role("ann"); role != "leader" {
			t.Fatal(role, err)
		}
		r.change(func() { r.roles = nil })
		r.cache.mu.Lock()
		asked := &r.cache.entries["ann/north"].asked
		asked.wall = asked.wall.Add(-time.Hour)
		r.cache.mu.Unlock()
		time.Sleep(time.Microsecond)
		if role, err := r.role("ann"); role != "" || err != nil {
			t.Errorf("got %q, %v; want no role", role, err)
		}
	})
}

package memberships

import (
	"context"
	"errors"
	"sync/atomic"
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
		"removed": {func(x *table) { x.roles = nil }, errcode.PermissionDenied},
		"demoted": {func(x *table) { x.roles["ann/north"] = "novice" }, errcode.Unavailable},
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

func TestDataIsWithheldWhileTheRoleIsUnconfirmed(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*table)
		sent      int
		want      errcode.Code
	}{
		"unchanged":          {func(*table) {}, 1, txn.CodeOf(nil)},
		"removed":            {func(x *table) { x.roles = nil }, 0, errcode.PermissionDenied},
		"removed, and added": {func(x *table) { x.version++ }, 0, errcode.Unavailable},
	} {
		withRig(t, func(t *testing.T, r *rig) {
			var sent atomic.Int32
			send := func(any) error {
				sent.Add(1)
				return nil
			}
			err := r.cache.Serve(r.as("ann"), send, func(ctx context.Context, s *Stream) error {
				if _, err := s.Resolve(ctx, r.rule, &guarded.Rank{Id: "bea/north"}); err != nil {
					return err
				}
				r.change(func() { r.delay = time.Hour })
				time.AfterFunc(time.Minute, func() {
					if !s.Unconfirmed() || sent.Load() > 0 || ctx.Err() != nil {
						t.Errorf("%s: in the outage: stale %v, %d messages, %v", name, s.Unconfirmed(), sent.Load(), ctx.Err())
					}
					r.change(func() {
						c.meanwhile(&r.table)
						r.delay = 0
					})
				})
				time.Sleep(time.Millisecond)
				err := s.Send(ctx, nil)
				if err == nil && s.Unconfirmed() {
					t.Errorf("%s: the stream stays stale", name)
				}
				return err
			})
			if int(sent.Load()) != c.sent || txn.CodeOf(err) != c.want {
				t.Errorf("%s: %d messages, and then %v; want %d and %v", name, sent.Load(), err, c.sent, c.want)
			}
		})
	}
}

// The stream of a missing instance depends on no membership, so it would neither become stale nor end.
func TestStreamOfHiddenInstanceSurvivesOutageAndRemoval(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		err := r.cache.Serve(r.as("ann"), func(any) error { return nil }, func(ctx context.Context, s *Stream) error {
			changed := s.StartEmpty()
			if _, err := s.Resolve(ctx, r.rule, &guarded.Rank{Id: "bea/north"}); err != nil {
				return err
			}
			r.change(func() { r.delay = time.Hour })
			time.Sleep(time.Minute)
			if err := s.SendEmpty(ctx, nil); err != nil || s.Unconfirmed() {
				t.Errorf("in the outage: stale %v, %v", s.Unconfirmed(), err)
			}
			r.change(func() { r.roles, r.delay = nil, 0 })
			<-changed
			if err := s.Send(ctx, nil); !errors.Is(err, ErrUnconfirmed) {
				t.Errorf("data for the former role: %v", err)
			}
			s.Begin()
			caller, err := s.Resolve(ctx, r.rule, &guarded.Rank{Id: "bea/north"})
			if caller.Role != "" {
				t.Errorf("the next attempt has the role %s", caller.Role)
			}
			return err
		})
		if err != nil {
			t.Errorf("the stream has ended with %v", err)
		}
	})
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

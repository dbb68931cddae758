package memberships

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/testdata/golden/guarded"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// table is a Source.
type table struct {
	mu    sync.Mutex
	roles map[string]string
	// delay is the time between a read and its results.
	delay time.Duration
	calls int
	// version is added to that of each membership.
	version uint64
	// keys counts the keys that were asked for. If capacity is not 0, a read gets only that many of its first keys.
	keys, capacity int
}

func (x *table) read(ctx context.Context, _ string, keys []string, each func(string, *rkcyv1.Instance)) {
	x.mu.Lock()
	x.calls++
	x.keys += len(keys)
	if x.capacity > 0 {
		keys = keys[:min(len(keys), x.capacity)]
	}
	found, delay := map[string]*rkcyv1.Instance{}, x.delay
	for _, key := range keys {
		value, _ := proto.Marshal(&guarded.Rank{Id: key, Title: x.roles[key]})
		found[key] = &rkcyv1.Instance{Value: value, Version: 1 + x.version}
	}
	x.mu.Unlock()
	select {
	case <-ctx.Done():
	case <-time.After(delay):
		for key, instance := range found {
			each(key, instance)
		}
	}
}

func (x *table) change(f func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	f()
}

// rig is a running Cache, in which ann is a member of the guild north.
type rig struct {
	table
	t       *testing.T
	cache   *Cache
	rule    *access.Rule
	budgets *budget.Ledger
}

func withRig(t *testing.T, test func(*testing.T, *rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		rules, err := access.NewRules(guarded.NewRank(nil))
		if err != nil {
			t.Fatal(err)
		}
		r := &rig{table: table{roles: map[string]string{"ann/north": "leader"}}, t: t, rule: rules.Concern(guarded.RankConcern)}
		r.budgets = budget.NewLedger()
		r.cache = New(rules, r.read)
		go r.cache.Run(t.Context())
		test(t, r)
	})
}

func (r *rig) account(user string) budget.Account {
	return r.budgets.Account(budget.User, user, "north")
}

func (r *rig) as(user string) context.Context {
	return txn.WithCaller(budget.With(r.t.Context(), r.account(user)),
		txn.Caller{ID: "jwt:" + user, Name: user, Tenant: "north", EndUser: true})
}

func (r *rig) role(user string) (string, error) {
	c, err := r.cache.Resolver(r.as(user))(r.rule, &guarded.Rank{Id: "bea/north"})
	return c.Role, err
}

// follow starts a stream, and returns the channel that receives its error.
func (r *rig) follow(user string) <-chan error {
	ended := make(chan error, 1)
	go func() {
		ended <- r.cache.Serve(r.as(user), nil, func(ctx context.Context, s *Stream) error {
			if _, err := s.Resolve(ctx, r.rule, &guarded.Rank{Id: "bea/north"}); err != nil {
				return err
			}
			<-ctx.Done()
			if r.t.Context().Err() == nil && s.Send(ctx, nil) == nil {
				r.t.Error("a stream that has ended can send")
			}
			return ctx.Err()
		})
	}()
	synctest.Wait()
	return ended
}

// unconfirmed reports whether a stream of a user is stale.
func (r *rig) unconfirmed(user string) bool {
	var streams []*Stream
	r.cache.mu.Lock()
	for _, e := range r.cache.entries {
		streams = slices.AppendSeq(streams, maps.Keys(e.streams))
	}
	r.cache.mu.Unlock()
	return slices.ContainsFunc(streams, func(s *Stream) bool { return s.caller.Name == user && s.Unconfirmed() })
}

func TestRemovalAppliesToTheNextResponse(t *testing.T) {
	for name, roleOf := range map[string]func(*rig) string{
		"read": func(r *rig) string {
			role, _ := r.role("ann")
			return role
		},
		"method": func(r *rig) string {
			ctx, cancel := context.WithTimeout(r.as("ann"), time.Minute)
			defer cancel()
			c, _ := r.cache.PatientResolver(ctx)(r.rule, &guarded.Rank{Id: "bea/north"})
			return c.Role
		},
		"list": func(r *rig) string {
			c, _ := r.cache.ResolveList(r.as("ann"), r.rule, r.rule.TenantColumn.Name+` = "north"`)
			return c.Role
		},
	} {
		withRig(t, func(t *testing.T, r *rig) {
			if role := roleOf(r); role != "leader" {
				t.Fatalf("%s: a member has the role %q", name, role)
			}
			r.change(func() { r.roles = nil })
			time.Sleep(time.Microsecond)
			if role := roleOf(r); role != "" {
				t.Errorf("%s: a removed member has the role %q", name, role)
			}
		})
	}
}

func TestRowsOfOneTenantNeedOneRead(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		resolve := r.cache.Resolver(r.as("ann"))
		for range 100 {
			if c, err := resolve(r.rule, &guarded.Rank{Id: "bea/north"}); c.Role != "leader" {
				t.Fatal(c, err)
			}
			time.Sleep(time.Millisecond)
		}
		if r.calls != 1 {
			t.Errorf("%d reads, want 1", r.calls)
		}
	})
}

func TestJoiningTakesEffectAtOnce(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		if role, err := r.role("bob"); role != "" || err != nil {
			t.Fatal(role, err)
		}
		r.change(func() { r.roles["bob/north"] = "novice" })
		time.Sleep(time.Microsecond)
		if role, err := r.role("bob"); role != "novice" {
			t.Error(role, err)
		}
	})
}

// A removal takes effect in time whenever it happens, and however slow the reads become then.
func TestRemovalTakesEffectWithinASecond(t *testing.T) {
	for _, delay := range []time.Duration{0, 300 * time.Millisecond, 800 * time.Millisecond, time.Hour} {
		for phase := time.Millisecond; phase < time.Second; phase += 50 * time.Millisecond {
			withRig(t, func(t *testing.T, r *rig) {
				ended := r.follow("ann")
				time.Sleep(time.Minute + phase)
				if len(ended) > 0 {
					t.Fatalf("the stream of a member has ended: %v", <-ended)
				}
				r.change(func() { r.roles, r.delay = nil, delay })
				time.Sleep(time.Second - time.Microsecond)
				if len(ended) > 0 {
					if err := <-ended; txn.CodeOf(err) != errcode.PermissionDenied {
						t.Errorf("delay %v: the stream ends with %v", delay, err)
					}
				} else if delay < lifetime/2 || !r.unconfirmed("ann") {
					t.Errorf("delay %v: the stream goes on, and is stale: %v", delay, r.unconfirmed("ann"))
				}
				if role, err := r.role("ann"); role != "" || (err != nil) != (delay > readTimeout) {
					t.Errorf("delay %v: a request gets %q, %v", delay, role, err)
				}
			})
		}
	}
}

func TestSlowReadIsNotTrustedForLonger(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(func() { r.delay = 800 * time.Millisecond })
		time.AfterFunc(time.Millisecond, func() { r.change(func() { r.roles, r.delay = nil, 0 }) })
		if role, err := r.role("ann"); role != "leader" {
			t.Fatal(role, err)
		}
		time.Sleep(200 * time.Millisecond)
		if role, err := r.role("ann"); role != "" || err != nil {
			t.Errorf("a second after the removal: %q, %v", role, err)
		}
	})
}

func TestStreamsShareReadsAndIdleUsersAreForgotten(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const streams = 100
		for i := range streams {
			r.follow("streaming" + strconv.Itoa(i))
			_, _ = r.role("idle" + strconv.Itoa(i))
		}
		r.change(func() { r.calls = 0 })
		time.Sleep(time.Second + time.Millisecond)
		r.cache.mu.Lock()
		defer r.cache.mu.Unlock()
		r.change(func() {
			if want := int(time.Second / refreshInterval); r.calls != want || len(r.cache.entries) != streams {
				t.Errorf("%d reads and %d entries, want %d and %d", r.calls, len(r.cache.entries), want, streams)
			}
		})
	})
}

func TestConcurrentRequestsShareARead(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(func() { r.delay = 100 * time.Millisecond })
		var requests sync.WaitGroup
		for range 1000 {
			requests.Go(func() {
				if role, err := r.role("ann"); role != "leader" {
					t.Error(role, err)
				}
			})
		}
		requests.Wait()
		if r.calls != 1 {
			t.Errorf("%d reads, want 1", r.calls)
		}
	})
}

// A request must not depend on a running read that is too old, has begun before its user joined, or is canceled.
func TestSharedReadIsRepeatedIfItDoesNotCount(t *testing.T) {
	for name, c := range map[string]struct {
		before, after string
		wait          time.Duration
		cancel        bool
	}{
		"removed":  {before: "leader", wait: time.Second},
		"joined":   {after: "leader", wait: time.Millisecond},
		"canceled": {before: "leader", after: "leader", wait: time.Millisecond, cancel: true},
	} {
		withRig(t, func(t *testing.T, r *rig) {
			r.change(func() { r.roles["bob/north"], r.delay = c.before, 1500*time.Millisecond })
			first, cancel := context.WithCancel(r.as("bob"))
			defer cancel()
			go r.cache.Resolver(first)(r.rule, &guarded.Rank{Id: "bea/north"})
			time.Sleep(c.wait)
			r.change(func() { r.roles["bob/north"], r.delay = c.after, 0 })
			if c.cancel {
				time.AfterFunc(time.Millisecond, cancel)
			}
			if role, err := r.role("bob"); role != c.after || err != nil {
				t.Errorf("%s: got %q, %v; want %q", name, role, err, c.after)
			}
		})
	}
}

func TestResponseToAWriteOutwaitsASlowRead(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(func() { r.delay = 2 * readTimeout })
		ctx, cancel := context.WithTimeout(r.as("ann"), 3*readTimeout)
		defer cancel()
		if c, err := r.cache.PatientResolver(ctx)(r.rule, &guarded.Rank{Id: "bea/north"}); c.Role != "leader" {
			t.Error(c, err)
		}
	})
}

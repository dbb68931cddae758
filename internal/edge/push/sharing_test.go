package push_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/changefeed"
	"github.com/rocketcycle/rocketcycle/internal/edge/livequery"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// callers is a hub in a synctest bubble, whose watchers follow one function as different callers.
type callers struct {
	t         *testing.T
	log       *fakeLog
	hub       *livequery.Hub
	admission *admission.Table
	// watchers has the latest watcher of each caller, by name.
	watchers map[string]*livequery.Watcher
}

const listBytes = 128 << 20

func withCallers(t *testing.T, test func(t *testing.T, c callers)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := callers{t: t, log: newLog(), watchers: map[string]*livequery.Watcher{}, admission: admission.NewTable(admission.Config{
			Now: time.Now, Capacity: admission.Cost{admission.ListBytes: listBytes},
			Limits: []*platformv1.CallerLimit{{Caller: new("user:*"), BudgetMs: new(int32(100))}},
		})}
		feeds := changefeed.NewSet(c.log, c.log.positions, slog.New(slog.DiscardHandler),
			func(f *changefeed.Feed, batch []logrecord.Record) { c.hub.Take(f, batch) })
		defer feeds.Close()
		c.hub = livequery.New(livequery.Config{Run: c.log.processor.run, Feeds: feeds, Topic: func(concern string) (string, error) {
			at, err := c.log.Changes(concern, "")
			return at.Topic, err
		}})
		defer c.hub.Close()
		c.log.change(t, "k", 1)
		test(t, c)
	})
}

func user(name string) auth.Principal { return auth.Principal{Kind: auth.KindJWT, Name: name} }

func (c callers) budgetOf(p auth.Principal) budget.Account {
	return c.admission.Budget(admission.CallerOf(p, ""))
}

// watch returns a function that returns the first value, and then each next one.
func (c callers) watch(p auth.Principal) (next func() (string, error)) {
	return c.watchKey(p, "k", "Show")
}

// watchKey is like watch for any command of any instance.
func (c callers) watchKey(p auth.Principal, key, command string) (next func() (string, error)) {
	ctx := c.admission.NewContext(auth.WithPrincipal(c.t.Context(), p), admission.CallerOf(p, ""))
	w := c.hub.NewWatcher(ctx)
	c.watchers[p.Name] = w
	step := txn.Step{Concern: "a", Key: key, Command: command, Access: rkcyv1.Access_ACCESS_READ}
	started := false
	return func() (string, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if started {
			if err := w.Wait(ctx, nil); err != nil {
				return "", err
			}
		}
		started = true
		result, err := w.Latest(ctx, step)
		if err != nil {
			return "", err
		}
		return string(result.Value), nil
	}
}

// want checks the next value, and then lets the query come to rest. After its first result, a query starts its feed and runs
// again. A newcomer who joined just before that run would share it, instead of causing a run on its own behalf.
func (c callers) want(next func() (string, error), want string) {
	c.t.Helper()
	if got, err := next(); got != want || err != nil {
		c.t.Fatalf("got %q, %v; want %q", got, err, want)
	}
	synctest.Wait()
}

func TestQueryIsSharedUntilItUsesItsCaller(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		c.log.processor.setAfter(func(ctx context.Context, result *txn.Result, reads *rkcyv1.ReadSet) error {
			caller := access.CallerFrom(ctx)
			switch {
			case result.Version > 1:
				result.Value, reads.Caller = []byte(caller.Name), true
			case access.IsAnonymous(caller):
				result.Value = []byte("for anonymous users")
			case caller.EndUser:
				result.Value = []byte("for users")
			default:
				result.Value = []byte("for staff")
			}
			return nil
		})
		ann, annAgain, bob := c.watch(user("ann")), c.watch(user("ann")), c.watch(user("bob"))
		c.want(ann, "for users")
		c.want(annAgain, "for users")
		c.want(bob, "for users")
		c.want(c.watch(auth.Principal{Kind: auth.KindAnonymous}), "for anonymous users")
		c.want(c.watch(auth.Principal{Kind: auth.KindJWT, Name: "ops", Role: auth.Viewer}), "for staff")
		if n := c.hub.Stats().Queries; n != 3 {
			t.Errorf("got %d queries, want one for each kind of caller", n)
		}
		c.log.processor.takeRuns()
		c.log.change(t, "k", 2)
		c.want(ann, "ann")
		c.want(annAgain, "ann")
		c.want(bob, "bob")
		if n := c.log.processor.takeRuns(); n != 4 {
			t.Errorf("got %d runs, want one for each caller", n)
		}
		c.want(c.watch(user("cat")), "cat")
	})
}

func TestRerunsPauseAtHalfOfTheBudget(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		var payer atomic.Value
		c.log.processor.setAfter(func(ctx context.Context, _ *txn.Result, _ *rkcyv1.ReadSet) error {
			payer.Store(access.CallerFrom(ctx).Name)
			return nil
		})
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		c.log.processor.takeRuns()
		c.budgetOf(user("ann")).Charge(1500 * time.Millisecond) // of 2 s, which refill in 20 s
		began := time.Now()
		c.log.change(t, "k", 2)
		c.want(ann, "\x02")
		if took := time.Since(began); took != 5*time.Second {
			t.Errorf("the rerun has waited for %v, want 5 s", took)
		}

		// One subscriber's budget does not delay the others.
		bob := c.watch(user("bob"))
		c.want(bob, "\x02")
		c.budgetOf(user("ann")).Charge(time.Second)
		began = time.Now()
		c.log.change(t, "k", 3)
		c.want(ann, "\x03")
		if took := time.Since(began); took != 0 || payer.Load() != "bob" {
			t.Errorf("%s has paid for the rerun after %v", payer.Load(), took)
		}
	})
}

func TestNewcomerOverBudgetFailsAlone(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		c.log.processor.setAfter(func(ctx context.Context, _ *txn.Result, _ *rkcyv1.ReadSet) error {
			if access.CallerFrom(ctx).Name == "mallory" {
				return budget.Exhausted(time.Second)
			}
			return nil
		})
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		if _, err := c.watch(user("mallory"))(); err == nil || budget.WaitOf(txn.AsError(err)) == 0 {
			t.Errorf("got %v, want the refusal", err)
		}
		c.log.change(t, "k", 2)
		c.want(ann, "\x02")
	})
}

func TestReadSetsCountTowardMemory(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		c.log.processor.setAfter(func(_ context.Context, result *txn.Result, reads *rkcyv1.ReadSet) error {
			if result.Version > 1 {
				reads.Instances, reads.Versions = make([]uint64, listBytes/100), make([]uint64, listBytes/100)
			}
			return nil
		})
		reserved := func() int {
			synctest.Wait()
			return c.admission.Usage().Reserved[admission.ListBytes]
		}
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		if n := reserved(); n < 100 {
			t.Errorf("the query has reserved %d bytes", n)
		}
		c.log.change(t, "k", 2)
		if _, err := ann(); status.Code(err) != codes.ResourceExhausted || reserved() != 0 {
			t.Errorf("got %v, and %d bytes are reserved; want RESOURCE_EXHAUSTED and none", err, reserved())
		}
	})
}

// fill uses up the memory of a caller.
func (c callers) fill(p auth.Principal) {
	r := c.admission.Empty(admission.CallerOf(p, ""))
	r.Force(admission.ListBytes, listBytes/10)
}

func TestSubscribersWithoutMemoryDelayNoOther(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		for range 50 {
			c.want(c.watch(user("mallory")), "\x01")
		}
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		c.log.processor.takeRuns()
		c.fill(user("mallory"))
		c.log.processor.setAfter(func(_ context.Context, _ *txn.Result, reads *rkcyv1.ReadSet) error {
			for i := range uint64(200) {
				reads.Instances, reads.Versions = append(reads.Instances, i+1), append(reads.Versions, 1)
			}
			return nil
		})
		c.log.change(t, "k", 2)
		c.want(ann, "\x02")
		if n := c.log.processor.takeRuns(); n != 1 {
			t.Errorf("the change has caused %d runs", n)
		}
	})
}

func TestMemoryOfQueryLeavesWithItsSubscriber(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		large := make([]byte, 10<<10)
		c.log.processor.store("k", &rkcyv1.Instance{Version: 1, Value: large})
		c.want(c.watch(user("ann")), string(large))
		mallory := c.watch(user("mallory"))
		c.want(mallory, string(large))
		c.log.processor.takeRuns()
		c.fill(user("mallory"))
		c.watchers["ann"].Close()
		if _, err := mallory(); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("got %v, want the refusal of the memory that Ann no longer pays for", err)
		}
	})
}

func TestRequestThatEdgeRefusesFailsAlone(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		c.log.processor.setAfter(func(ctx context.Context, _ *txn.Result, _ *rkcyv1.ReadSet) error {
			if access.CallerFrom(ctx).Name == "mallory" {
				return txn.Errorf(errcode.InvalidArgument, "with this name, the transaction is too large")
			}
			return nil
		})
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		if _, err := c.watch(user("mallory"))(); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("got %v, want the refusal", err)
		}
		c.log.change(t, "k", 2)
		c.log.processor.takeRuns()
		c.want(ann, "\x02")
	})
}

func TestQueryOfConcernThatEdgeDoesNotKnowYetRunsAgain(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		c.log.processor.takeRuns()
		c.log.processor.setAfter(func(_ context.Context, _ *txn.Result, reads *rkcyv1.ReadSet) error {
			reads.Concerns = []string{"new"}
			return nil
		})
		c.log.change(t, "k", 2)
		c.want(ann, "\x02")
		c.log.processor.takeRuns()
		c.log.processor.store("k", &rkcyv1.Instance{Version: 3, Value: []byte{3}}) // no feed has this change
		c.want(ann, "\x03")
	})
}

func TestMemberJoinsLargeAudienceWithOneRun(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		const members, queries = 2500, 10
		var changes atomic.Uint64
		// Each run reads k, and the memberships of its caller and its sharers, whose keys are their names.
		c.log.processor.setAfter(func(ctx context.Context, result *txn.Result, reads *rkcyv1.ReadSet) error {
			check := &rkcyv1.RoleCheck{Tenant: "acme", Role: "VIEWER", Sharers: map[string]string{}}
			result.Version, reads.Concerns = 1+changes.Load(), []string{"a"}
			versions := map[uint64]uint64{txnstate.InstanceHash("a", "k"): result.Version}
			for _, name := range append(slices.Clip(txnctx.SharersOf(ctx)), access.CallerFrom(ctx).Name) {
				check.Sharers[name] = "VIEWER"
				versions[txnstate.InstanceHash("a", name)] = 1
			}
			reads.Roles, reads.Instances, reads.Versions = []*rkcyv1.RoleCheck{check}, slices.Sorted(maps.Keys(versions)), nil
			for _, instance := range reads.GetInstances() {
				reads.Versions = append(reads.Versions, versions[instance])
			}
			return nil
		})
		step := txn.Step{Function: "Board", Access: rkcyv1.Access_ACCESS_READ}
		var watchers []*livequery.Watcher
		join := func() {
			ctx := auth.WithPrincipal(t.Context(), user(fmt.Sprint("member", len(watchers))))
			watchers = append(watchers, c.hub.NewWatcher(ctx))
			if _, err := watchers[len(watchers)-1].Latest(ctx, step); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		join()
		c.log.processor.takeRuns() // the first one has started the feeds
		for len(watchers) < members {
			join()
		}
		if runs, left := c.log.processor.takeRuns(), c.hub.Stats().Queries; runs != members-1 || left != queries {
			t.Errorf("%d members have joined with %d runs, and have %d queries", members-1, runs, left)
		}
		c.log.change(t, fmt.Sprint("member", members-1), 0)
		if runs := c.log.processor.takeRuns(); runs != 1 {
			t.Errorf("the removal of the last member has caused %d runs, want 1", runs)
		}
		changes.Add(1)
		c.log.change(t, "k", 2)
		if runs := c.log.processor.takeRuns(); runs != queries {
			t.Errorf("a change has caused %d runs, want %d", runs, queries)
		}
		for i, w := range watchers {
			result, err := w.Latest(auth.WithPrincipal(t.Context(), user(fmt.Sprint("member", i))), step)
			if err != nil || result.Version != 2 {
				t.Fatalf("member %d has %v, %v", i, result, err)
			}
		}
	})
}
